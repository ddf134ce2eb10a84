"""Delivers the messages that runs send to other runs, while this node leads the senders' group.

The sender and the receiver may be in different Raft groups, so no single log entry can change both.
A message first goes into the ``GroupOutbox`` of the sender's group. The ``Courier`` then delivers
it in a round:

1. It proposes ``Deliver`` in the target group, which applies the messages and answers.
2. It proposes ``Settle`` with those answers in its own group, which updates the outbox.

If the leader fails in between, the next leader repeats step 1, and the target group recognizes the
duplicates (``machine.messages``). There is at most one round in progress for each target group, and
messages that are sent in the meantime share the next one. A round is a generator that yields the
promises it waits for, so the simulator can also drive it without Trio.

``RoutedGroups`` connects the courier to other groups through the node's router, like a client.
"""

from collections import Counter
from collections.abc import Callable, Generator, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, Protocol

import trio

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.nursery import Tasks
from flowactor.concurrency import MailboxClosed, Promise
from flowactor.errors import FlowactorError, Unavailable
from flowactor.identity import GroupId, NodeId, SessionId, Slot
from flowactor.limits import DELIVER_SECONDS
from flowactor.machine.messages.deliveries import Route
from flowactor.machine.messages.operations import Deliver, Delivered, Delivery, Settle
from flowactor.machine.notices import MessageSent, Notice
from flowactor.machine.owners.new_fields import NodeFields
from flowactor.machine.replies import Rejected
from flowactor.placement.state import Topology
from flowactor.protocol.peers import Peers
from flowactor.protocol.requests import Answer, Request
from flowactor.protocol.validation import Serve

Watch = Callable[[Promise[Any], Callable[[Promise[Any]], None]], None]
"""Calls a function once the promise is settled."""


_Round = Generator[Promise[Any], None, Any]


class OtherGroups(Protocol):
    """The other execution groups, as this node knows them."""

    def group_of(self, slot: Slot) -> GroupId:
        """Return the group that probably serves a hash slot, or 0 if none is known."""

    def deliver(self, group: GroupId, operation: Deliver) -> Promise[Delivered]:
        """Have a group apply the operation. The promise is settled within ``DELIVER_SECONDS``."""


class Courier:
    """Delivers the messages in one group's outbox.

    Args:
        incarnation: unique among all replicas that the cluster ever has.
        others: None if there is only this group.
    """

    def __init__(
        self,
        group: ExecutionGroup,
        incarnation: str,
        watch: Watch,
        others: OtherGroups | None = None,
    ) -> None:
        self._group: Final = group
        self._incarnation: Final = incarnation
        self._watch: Final = watch
        self._others: Final = others
        # For each target group: whose messages go next, and which senders are backing off.
        self._routes: Final[dict[GroupId, Route]] = {}
        self._in_progress: Final[set[GroupId]] = set()
        self._operations = 0

    @property
    def is_busy(self) -> bool:
        """True if the courier needs ticks."""
        return self._group.is_leader and bool(self._group.machine.outbox.lanes)

    def notify(self, notices: Sequence[Notice]) -> None:
        """Send new messages at once."""
        if self.is_busy and any(isinstance(notice, MessageSent) for notice in notices):
            self._begin_rounds(only_messages=True)

    def tick(self) -> None:
        """Retry failed deliveries, and send acknowledgements that were not sent with a message.

        An *acknowledgement* tells the target which of its answers the outbox has recorded.
        """
        if self.is_busy:
            self._begin_rounds(only_messages=False)

    def _begin_rounds(self, *, only_messages: bool) -> None:
        """Begin a round for each target group that has deliveries and no round in progress. With
        ``only_messages``, skip the groups that would get nothing but acknowledgements.
        """
        outbox = self._group.machine.outbox
        if only_messages and not outbox.unanswered:
            return
        by_group: dict[GroupId, list[Slot]] = {}
        # A lane has the messages from one run to one workflow id. Lanes are grouped by hash slot.
        for slot in outbox.lanes:
            target = self._others.group_of(slot) if self._others else self._group.group
            if target and target not in self._in_progress:
                by_group.setdefault(target, []).append(slot)
        for target, slots in by_group.items():
            route = self._routes.setdefault(target, Route())
            deliveries = route.deliveries(outbox, slots, self._group.clock.now_ns())
            if any(delivery.messages or not only_messages for delivery in deliveries):
                self._in_progress.add(target)
                self._advance(target, self._round(target, route, deliveries))

    def _advance(self, target: GroupId, steps: _Round, *, has_waited: bool = False) -> None:
        """Resume a round until it yields its next promise or ends."""
        try:
            promise = next(steps)
        except StopIteration as end:
            self._in_progress.discard(target)
            # Send the messages that have queued up meanwhile. After a failure, a tick does that.
            was_answered = end.value
            if has_waited and was_answered and self.is_busy:
                self._begin_rounds(only_messages=True)
        except (FlowactorError, MailboxClosed):
            self._in_progress.discard(target)  # the next tick tries again
        else:
            self._watch(promise, lambda _: self._advance(target, steps, has_waited=True))

    def _round(self, target: GroupId, route: Route, deliveries: tuple[Delivery, ...]) -> _Round:
        """Run one round. The result says whether the target group has answered."""
        delivered: Delivered | None = None
        with suppress(FlowactorError):
            delivered = yield from self._submit(target, Deliver(self._session(), deliveries))
        answered = () if delivered is None else delivered.settlements
        # ``progress`` returns the answers that change the outbox, and makes other lanes back off.
        if settlements := route.progress(deliveries, answered, self._group.clock.now_ns()):
            yield from self._submit(self._group.group, Settle(self._session(), settlements))
        # Deliveries carry a time stamp from the target group. Before using a newer one, make sure
        # that this replica is up to date, or it could put a fresh stamp on messages that were
        # settled long ago.
        if delivered is not None and route.is_news(delivered.stamp):
            yield from _result(self._group.ask_barrier())
            route.use(delivered.stamp)
        return delivered is not None

    def _submit(self, target: GroupId, operation: Deliver | Settle) -> _Round:
        if self._others and target != self._group.group and isinstance(operation, Deliver):
            return (yield from _result(self._others.deliver(target, operation)))
        pending = self._group.ask(operation, DELIVER_SECONDS)
        yield pending.promise
        self._group.leave(operation, pending)
        return pending.promise.result()

    def _session(self) -> SessionId:
        """A unique id by which the reply to one operation finds its way back."""
        self._operations += 1
        return SessionId(f"courier {self._incarnation} {self._operations}")


def _result(promise: Promise[Any]) -> _Round:
    yield promise
    return promise.result()


class RoutedGroups:
    """Implements ``OtherGroups`` under Trio. All waiting is done in ``tasks``.

    After a failure it asks the members of the group in turn, because the node that the router chose
    may be cut off from the others.
    """

    def __init__(
        self,
        tasks: Tasks,
        topology: Callable[[], Topology],
        serve: Callable[[], Serve],
        peers: Peers,
        refusal_for: Callable[[str], Rejected | None] = lambda _: None,
    ) -> None:
        self._tasks: Final = tasks
        self._topology: Final = topology
        self._serve: Final = serve
        self._peers: Final = peers
        # Returns the refusal for a workflow id whose group is stopped, or None.
        self.refusal_for: Final = refusal_for
        self._failures: Final[Counter[int]] = Counter()

    def group_of(self, slot: Slot) -> GroupId:
        """Return the group that serves a hash slot by this node's topology, or 0 if unknown."""
        slots = self._topology().slots
        return slots[slot] if slots else GroupId(0)

    def fields(self) -> Mapping[NodeId, NodeFields]:
        """The fields of the nodes of all groups, by this node's topology."""
        return self._topology().fields

    def deliver(self, group: GroupId, operation: Deliver) -> Promise[Delivered]:
        """Send the operation in a task. The promise is settled within ``DELIVER_SECONDS``."""
        promise: Promise[Delivered] = Promise()
        request = Request.without_session(
            operation, timeout_ms=int(DELIVER_SECONDS * 1000), group=group
        )
        self._tasks.start_soon(self._ask, request, promise, name=f"deliver to group {group}")
        return promise

    async def request(self, request: Request) -> Answer:
        """Pass any request to the router."""
        return await self._serve()(request)

    async def _ask(self, request: Request, promise: Promise[Delivered]) -> None:
        with trio.move_on_after(DELIVER_SECONDS), suppress(FlowactorError):
            answer = await self._answer(request)
            if isinstance(answer, Delivered):
                promise.set(answer)
                return
        self._failures[request.group] += 1
        promise.fail(Unavailable(f"group {request.group} is not accepting messages"))

    async def _answer(self, request: Request) -> Answer:
        """Ask the router or a connected member of the group. Each failure selects the next."""
        group = self._topology().groups.get(GroupId(request.group))
        choices = [None, *filter(self._peers.connected, () if group is None else group.members)]
        peer = choices[self._failures[request.group] % len(choices)]
        return await (self._serve()(request) if peer is None else self._peers.relay(peer, request))

    def watch(self, promise: Promise[Any], done: Callable[[Promise[Any]], None]) -> None:
        """Call ``done`` from a task once the promise is settled, even if it has failed."""
        self._tasks.start_soon(_watch, promise, done, name="courier")


async def _watch(promise: Promise[Any], done: Callable[[Promise[Any]], None]) -> None:
    with suppress(FlowactorError):
        await promise.wait()
    done(promise)
