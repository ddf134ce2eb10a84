"""Decides which worker gets which waiting attempt.

All nodes share the same workers, so only a worker knows how many of its slots are free. A node
therefore does not push work. It sends an offer, which asks the worker to say when it has room:

1. An attempt arrives (``add``). It waits in a queue, and worker A gets an offer.
2. A is busy with work from other nodes, and does not answer. ``widen`` sends offers to more and
   more workers, so a busy or frozen worker delays nothing for long.
3. Worker B reserves a slot and answers. ``take`` gives it the oldest attempt that fits.
4. A answers later. If nothing is waiting by then, the offer is withdrawn, and A frees its slot.

So an offer is not tied to one attempt, and promises nothing. A worker is called a ``Taker`` here.

This module does no I/O and reads no clock. Times are the seconds of the node's event loop.

The first offer goes to the suitable worker that this node has loaded least. A node has at most as
many open offers at a worker as that worker has slots, so a backlog stays on the node. Offers for
several slots are withdrawn when their queue is empty, because collecting those slots holds up all
later offers.
"""

from collections import Counter, OrderedDict
from collections.abc import Callable, Iterable
from hashlib import blake2b
from typing import Final, Generic, NamedTuple, TypeVar

from attrs import define, field

from flowactor.codec.changes.field_gaps import FieldGap
from flowactor.limits import LEVEL, WORKER_OFFER_SECONDS
from flowactor.protocol.workers import Join, Nothing, Offer
from flowactor.security import Account, Role

A = TypeVar("A")

_WIDENING: Final = 4
"""The factor by which ``widen`` increases the number of offers."""


class StepKind(NamedTuple):
    """The properties of an attempt that decide whether a worker can execute it.

    ``label`` is the step's ``on=``, and ``slots`` is how much of a worker's capacity it takes.
    ``gaps`` has the fields that have made other workers unsuitable (see ``worker_classes``).
    """

    label: str
    step: str
    slots: int
    workflow_type: str
    gaps: frozenset[FieldGap] = frozenset()


@define(eq=False)
class StepQueue(Generic[A]):
    """The waiting attempts of one kind.

    Attributes:
        waiting: the attempts, oldest first, each with the time since when it has been waiting.
        takers: the connected workers that can execute them.
        offers: how many offers are open for them.
    """

    kind: StepKind
    takers: "list[Taker[A]]"
    waiting: OrderedDict[A, float] = field(factory=OrderedDict)
    offers: int = 0

    @property
    def since(self) -> float:
        """The time at which the oldest attempt began to wait. There must be one."""
        return next(iter(self.waiting.values()))


class Taker(Generic[A]):
    """A connected worker, as far as offers are concerned.

    Attributes:
        load: the slots of the open offers and running attempts that this node has given it.
            This module counts the offers, and ``RemoteAttempt`` counts the attempts.
        number: the highest number that an offer or attempt on its connection has had.
        level: the highest level that its version supports.
        identity: a digest of its account's name and its own, which is the same on every node.
        is_draining: it gets no more offers, because it or this node is stopping.
        queues: the queues whose attempts it can execute.
        offers: the queue of each open offer, by the offer's number.
        offered: how many open offers it has for each queue.
        gaps: what it has reported about its classes so far, by the name of the step.
    """

    def __init__(self, join: Join, account: Account, send: Callable[[object], None]) -> None:
        self.join: Final = join
        self.account: Final = account
        names = ascii((account.name, join.name)).encode()
        self.identity: Final = blake2b(names, digest_size=8).hexdigest()
        self.send: Final = send
        self.is_draining = False
        self.level = LEVEL
        self.load = self.number = 0
        self.queues: Final[list[StepQueue[A]]] = []
        self.offers: Final[dict[int, StepQueue[A]]] = {}
        self.offered: Final[Counter[StepQueue[A]]] = Counter()
        self.gaps: Final[dict[str, set[FieldGap]]] = {}
        self._steps: Final = frozenset(join.steps)

    def suits(self, kind: StepKind) -> bool:
        """True if the worker has the step and its fields, and the right to see it."""
        has_step = (kind.label, kind.step) in self._steps
        has_fields = kind.gaps.isdisjoint(self.gaps.get(kind.step, ()))
        return has_step and has_fields and self.account.may(Role.WORKER, kind.workflow_type)

    def slots_for(self, kind: StepKind) -> int:
        """A step that needs more slots than the worker has takes all of them."""
        return min(kind.slots, self.join.slots)

    def has_room_for(self, queue: StepQueue[A]) -> bool:
        """True if one more offer may be sent, and could be of use."""
        has_room = len(self.offers) < self.join.slots and not self.is_draining
        return has_room and self.offered[queue] < len(queue.waiting)


class Offers(Generic[A]):
    """The queues of one node and its open offers. ``A`` is the type of an attempt."""

    def __init__(self) -> None:
        self.queues: Final[dict[StepKind, StepQueue[A]]] = {}
        self._takers: Final[list[Taker[A]]] = []

    def join(self, taker: Taker[A], now: float) -> None:
        """Add a worker, and send it offers for the waiting attempts."""
        self._takers.append(taker)
        for queue in self.queues.values():
            if taker.suits(queue.kind):
                queue.takers.append(taker)
                taker.queues.append(queue)
        self.refill(taker, now)

    def leave(self, taker: Taker[A]) -> None:
        """Remove a worker and its offers."""
        self.withdraw_all(taker)
        self._takers.remove(taker)
        for queue in taker.queues:
            queue.takers.remove(taker)

    def note_gaps(self, taker: Taker[A], step: str, gaps: Iterable[FieldGap]) -> None:
        """Stop offering a worker the attempts that need these fields."""
        taker.gaps.setdefault(step, set()).update(gaps)
        for queue in [queue for queue in taker.queues if not taker.suits(queue.kind)]:
            self._withdraw_for(taker, queue)
            taker.queues.remove(queue)
            queue.takers.remove(taker)

    def withdraw_all(self, taker: Taker[A]) -> None:
        """Withdraw the open offers of a worker."""
        for number in list(taker.offers):
            self._withdraw(taker, number)

    def add(self, attempt: A, kind: StepKind, now: float) -> None:
        """Let an attempt wait, and send an offer to the least loaded worker."""
        queue = self.queues.get(kind) or self._new_queue(kind)
        queue.waiting[attempt] = now
        best = None
        best_share = 0.0
        for taker in queue.takers:
            share = _share(taker)
            if (best is None or share < best_share) and taker.has_room_for(queue):
                best = taker
                best_share = share
                if share == 0:
                    break  # no worker can be less loaded
        if best is not None:
            self._offer(best, queue)
            queue.takers.remove(best)
            queue.takers.append(best)  # equally loaded workers take turns

    def discard(self, attempt: A, kind: StepKind) -> None:
        """Remove an attempt if it is waiting."""
        queue = self.queues.get(kind)
        if queue is None or queue.waiting.pop(attempt, None) is None:
            return
        if kind.slots > 1 and queue.offers and not queue.waiting:
            # A worker that collects slots for such an offer holds up all offers behind it.
            for taker in queue.takers:
                self._withdraw_for(taker, queue)

    def take(self, taker: Taker[A], number: int) -> A | None:
        """A worker has room for an offer. Return the oldest attempt that fits, which no longer
        waits. The caller must then call ``refill``.
        """
        offered = taker.offers.get(number)
        if offered is None:
            return None  # it was withdrawn
        room = taker.slots_for(offered.kind)
        fitting = [q for q in taker.queues if q.waiting and taker.slots_for(q.kind) <= room]
        if not fitting:
            self._withdraw(taker, number)
            return None
        self._close(taker, number)
        queue = fitting[0] if len(fitting) == 1 else min(fitting, key=_since)
        attempt = next(iter(queue.waiting))
        self.discard(attempt, queue.kind)
        return attempt

    def refill(self, taker: Taker[A], now: float) -> None:
        """Send offers to a worker that is likely to have room, for the oldest attempts first.

        A queue gets more offers than it has attempts only once it has waited too long.
        """
        while True:
            needing_offers = [
                queue
                for queue in taker.queues
                if queue.waiting
                and taker.has_room_for(queue)
                and (queue.offers < len(queue.waiting) or _is_late(queue, now))
            ]
            if not needing_offers:
                return
            self._offer(taker, min(needing_offers, key=_since))

    def widen(self, now: float) -> bool:
        """Ask more workers for the attempts that have waited for a while. Return False if calling
        this again is useless until an attempt or a worker arrives, or a worker answers.
        """
        is_useful = False
        for queue in sorted((q for q in self.queues.values() if q.waiting), key=_since):
            takers = sorted((t for t in queue.takers if t.has_room_for(queue)), key=_share)
            is_useful |= bool(takers)
            if _is_late(queue, now):
                wanted = max(_WIDENING * queue.offers, len(queue.waiting))
                for taker in takers[: wanted - queue.offers]:
                    self._offer(taker, queue)
        return is_useful

    def _new_queue(self, kind: StepKind) -> StepQueue[A]:
        queue = self.queues[kind] = StepQueue(kind, [t for t in self._takers if t.suits(kind)])
        for taker in queue.takers:
            taker.queues.append(queue)
        return queue

    def _offer(self, taker: Taker[A], queue: StepQueue[A]) -> None:
        slots = taker.slots_for(queue.kind)
        taker.number += 1
        taker.offers[taker.number] = queue
        taker.offered[queue] += 1
        taker.load += slots
        queue.offers += 1
        taker.send(Offer(taker.number, slots))

    def _withdraw_for(self, taker: Taker[A], queue: StepQueue[A]) -> None:
        for number in [number for number, of in taker.offers.items() if of is queue]:
            self._withdraw(taker, number)

    def _withdraw(self, taker: Taker[A], number: int) -> None:
        self._close(taker, number)
        taker.send(Nothing(number))

    def _close(self, taker: Taker[A], number: int) -> None:
        """Undo the bookkeeping of ``_offer``, without telling the worker."""
        queue = taker.offers.pop(number)
        taker.offered[queue] -= 1
        taker.load -= taker.slots_for(queue.kind)
        queue.offers -= 1


def _share(taker: Taker[A]) -> float:
    """The fraction of a worker's slots that this node has asked for or is using."""
    return taker.load / taker.join.slots


def _since(queue: StepQueue[A]) -> float:
    return queue.since


def _is_late(queue: StepQueue[A], now: float) -> bool:
    return now - queue.since >= WORKER_OFFER_SECONDS
