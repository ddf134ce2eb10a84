"""Records the queues and schedules that apps declare, and passes them on to their actors. Since
level 4.

A *declaration* holds the settings from an ``fa.App``. During a rolling deploy, nodes disagree about
them. ``deploys`` decides which one is in force, and ``old_deploys`` does so below level 13. Only
voters count, because the report of a learner may arrive after the learner has left the group.

Every group knows all declarations, so it can refuse a start that names an unknown queue and can
choose the queue's shard. The group that serves an actor forwards the declaration to that actor.
A new group cannot learn them all from the running apps, because a queue continues to exist after
the apps have dropped it. So since level 11, every move of hash slots brings the declarations along.

Since level 13, the arguments of a schedule are encrypted if the nodes have keys. Equal schedules
then have different bytes. ``Reseal`` replaces their stored form, without any signal.

The actors get these signals, whose handlers are in ``library``:

- ``follow``: these settings are in force. It may be repeated, because the actor compares them with
  the previous ones before it undoes an operator's change.
- ``recall``: these were the previous settings, which older levels did not make the actor keep.
- ``suspend``: a deploy has removed the schedule. A removed queue gets no signal, and keeps working.
- ``replan``, ``restored``: see ``revive_schedules`` and ``note_restore``.
- ``hear``: a batch of events for a queue, such as runs that have joined or left it. Since
  level 13, ``direct`` usually handles these events without a signal.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from hashlib import blake2b
from typing import Any, Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.old_wording import worded
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.bytes_kinds import NotPayload, Payload
from flowactor.codec.record_layouts import record
from flowactor.identity import QUEUE_TYPE, SCHEDULE_TYPE, NodeId, RunId, actor_of, shard_id
from flowactor.levels import DUE_ORDER, FOLLOWED_DEPLOYS, LATE_STARTS
from flowactor.limits import QUEUE_KEY_BYTES_MAX, QUEUE_NEWS_MAX, QUEUE_PRIORITY_MAX
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.actors.rows import reminder_key
from flowactor.machine.events import SignalReceived
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.kinds import Address, TellQueue
from flowactor.machine.migration.slots import SlotPlacements
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.queues import deploys, old_deploys
from flowactor.machine.queues.declared import (
    LAST_RELEASE,
    Declaration,
    DeclareApp,
    Shard,
    shards_of,
)
from flowactor.machine.queues.state import News
from flowactor.machine.queues.turns import TURNS, in_turn
from flowactor.machine.replies import Done, Rejected
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.start_policy import QueuePlace
from flowactor.machine.state import RunState

DECLARATIONS: Final = declare_table(
    "declarations", (("actor", "TEXT"),), (("declaration", "BLOB"),), order=50
)
APPS: Final = declare_table("apps", (("node", "INTEGER"),), (("app", "BLOB"),))

_NO_ARGUMENTS: Final = records.encode_plain(())
_REMOVALS: Final = ("suspend", "withdraw", "retire")
"""The signals that take no arguments."""


@record(763)
@frozen
class Declare:
    """A node reports the declarations of its app."""

    declarations: tuple[Declaration, ...]


@record(2641)
@frozen
class Reseal:
    """A node has encrypted declarations with another key. Since level 13.

    Each change has the actor, the ``digest`` of the declaration that was read, and its arguments
    and revision in their new form. A declaration that has been replaced since then stays as it is.
    """

    changes: tuple[tuple[str, NotPayload, Payload, str], ...]

    @staticmethod
    def digest(declaration: Declaration) -> bytes:
        """Identify the stored arguments of a declaration."""
        return blake2b(declaration.arguments, digest_size=16).digest()


class Declarations:
    """The declarations that a group knows.

    Attributes:
        known: for each actor, the declaration in force, even if it is withdrawn. Read-only.
        apps: the latest report of each node. Read-only.
    """

    def __init__(
        self,
        rows: ChainedRows,
        slots: SlotPlacements,
        live: LiveState,
        actors: KeyedActors,
        owners: Ownership,
    ) -> None:
        self._rows: Final = rows
        self._slots: Final = slots
        self._live: Final = live
        self._actors: Final = actors
        self._owners: Final = owners
        # The queue events of the current log entry by shard, until ``direct`` handles them or
        # ``flush`` sends them.
        self.events: Final[dict[str, list[News]]] = {}
        self.known: Final[dict[str, Declaration]] = {
            actor: records.decode(data) for actor, data in rows.scan(DECLARATIONS.name)
        }
        self.apps: Final[dict[NodeId, DeclareApp]] = {
            node: records.decode(data) for node, data in rows.scan(APPS.name)
        }

    def new_among(self, declarations: Iterable[Declaration]) -> tuple[Declaration, ...]:
        """The declarations that are unknown or have a higher release than the known one."""
        return tuple(
            each
            for each in declarations
            if each.actor not in self.known or self.known[each.actor].release < each.release
        )

    def declare(self, operation: Declare) -> None:
        for declaration in self.new_among(operation.declarations):
            self._store(declaration)
            self._tell(shards_of(declaration), "declare")

    def declare_app(self, app: DeclareApp) -> None:
        """Record what a node runs. A late report of an earlier process is ignored. A learner can
        add queues and schedules, and changes the existing ones once it is a voter.
        """
        node = self._live.nodes.get(app.node)
        if node is None or node.incarnation != app.incarnation:
            return
        if app.name and not app.is_blank:
            self._claim(app)
        self._set_app(app.node, None if app.is_empty else app)
        is_voter = app.node in self._owners.voters
        for each in self.new_among(app.declarations):
            if each.actor not in self.known or (is_voter and not self._follows_deploys):
                self._apply(each, "follow" if each.app else "declare")
        self.follow_apps()

    def _claim(self, app: DeclareApp) -> None:
        """Give an app the declarations of its node's previous report, and its own that belong to no
        app. So even a deploy that upgrades flowactor or renames the app can remove a schedule.
        """
        previous = self.apps.get(app.node)
        claims = [(each.actor, "") for each in app.declarations]
        if previous is not None:
            claims += [(each.actor, previous.name) for each in previous.declarations]
        for actor, former_app in claims:
            known = self.known.get(actor)
            if known is None or known.app != former_app or known.release == LAST_RELEASE:
                continue
            if not known.app:
                self._tell(shards_of(known), "recall")
            if known.app != app.name:
                self._store(evolve(known, app=app.name))

    @property
    def _follows_deploys(self) -> bool:
        return self._live.level >= FOLLOWED_DEPLOYS

    def reseal(self, operation: Reseal) -> None:
        for actor, digest, arguments, revision in operation.changes:
            known = self.known.get(actor)
            if known is not None and Reseal.digest(known) == digest:
                self._store(evolve(known, arguments=arguments, revision=revision))

    def adopt(self, declaration: Declaration) -> None:
        """Take over a declaration from the source of a move.

        Until an app of level 13 has declared it, a group without hash slots may know an edit that
        the other groups have ignored, so the source's declaration replaces it. Otherwise the group
        has followed the same deploys as the source, and only fills gaps.
        """
        known = self.known.get(declaration.actor)
        if known is None or (
            not known.app and not self._slots.served() and known.release <= declaration.release
        ):
            self._store(declaration)
            if not declaration.withdrawn:
                self._tell(shards_of(declaration), "follow" if declaration.app else "declare")

    def configure(self, voters: Sequence[NodeId]) -> None:
        """Forget the apps of nodes that may have left. Remaining learners report again."""
        for node in sorted(self.apps.keys() - set(voters)):
            self._set_app(node, None)
        self.follow_apps()

    def forget_app(self, node: NodeId) -> None:
        """Forget the app of a node that has left the cluster."""
        self._set_app(node, None)

    def follow_apps(self) -> None:
        """Replace and remove the declarations that the apps of the voters no longer have."""
        apps = self.voters_apps()
        # Decide nothing until each restarted node has reported the app that it runs now.
        if not apps or any(map(self._is_outdated, apps)):
            return
        if not self._follows_deploys:
            for declaration, signal in old_deploys.changes(self.known, apps, self._serving_apps()):
                self._apply(declaration, signal)
            return
        reported, serving = _by_actor(apps), _by_actor(self._serving_apps())
        names = [app.name for app in apps]
        for actor, known in sorted(self.known.items()):
            if known.release == LAST_RELEASE:
                continue
            is_active_schedule = actor_of(actor)[0] == SCHEDULE_TYPE and not known.withdrawn
            if wanted := deploys.preferred(known, serving[actor], reported[actor]):
                self._apply(wanted, "follow")
            elif is_active_schedule and deploys.is_removed(known, reported[actor], names):
                self._apply(evolve(known, withdrawn=True), "suspend")

    def _apply(self, declaration: Declaration, signal: str) -> None:
        """Store a declaration, and send a signal to its actors."""
        before = self.known.get(declaration.actor, declaration)
        self._store(declaration)
        # If the number of shards has shrunk, the surplus shards are told too.
        shards = (
            declaration.shards if signal == "declare" else max(before.shards, declaration.shards)
        )
        self._tell(shards_of(evolve(declaration, shards=shards)), signal)

    def _serving_apps(self) -> list[DeclareApp]:
        """The apps of the nodes that take runs."""
        nodes = ((self._live.nodes[app.node], app) for app in self.voters_apps())
        return [app for node, app in nodes if node.alive and not node.draining]

    def voters_apps(self) -> list[DeclareApp]:
        """The voters' apps that have a say. ``apps`` may also have a node that has left."""
        apps = (self.apps.get(node) for node in self._owners.voters)
        return [app for app in apps if app is not None and not app.is_blank]

    def _is_outdated(self, app: DeclareApp) -> bool:
        """Whether its node has yet to report again, after its restart or the rise to level 13."""
        node = self._live.nodes[app.node]
        is_of_old_level = self._follows_deploys and not app.name
        return node.alive and (node.incarnation != app.incarnation or is_of_old_level)

    def _store(self, declaration: Declaration) -> None:
        self.known[declaration.actor] = declaration
        self._rows.put(DECLARATIONS.name, (declaration.actor,), (records.encode(declaration),))

    def _set_app(self, node: NodeId, app: DeclareApp | None) -> None:
        self.apps.pop(node, None)
        if app is not None:
            self.apps[node] = app
        self._rows.put(APPS.name, (node,), None if app is None else (records.encode(app),))

    def away(self) -> list[Shard]:
        """The shards that this group does not serve. During a migration neither group sends them
        declarations, so the caller gives this list to ``pass_on`` afterwards.
        """
        shards = (shard for _, each in sorted(self.known.items()) for shard in shards_of(each))
        return [(actor, arguments) for actor, arguments in shards if self._slots.elsewhere(actor)]

    def pass_on(self, shards: Sequence[Shard]) -> None:
        """Send declarations to the actors that have moved to this group."""
        running = old_deploys.running_declarations(self._serving_apps())
        by_shard = {actor: each for each in self.known.values() for actor, _ in shards_of(each)}
        for shard in shards:
            actor, _ = shard
            if self._slots.elsewhere(actor):
                continue
            if (known := by_shard.get(actor)) and known.app:
                self._tell([(actor, known.arguments)], "suspend" if known.withdrawn else "follow")
            else:
                self._tell([shard], old_deploys.signal_after_move(shard, self.known, running))
        if self._follows_deploys:
            self.follow_apps()  # the nodes here may have dropped what the move has brought along

    def _tell(self, shards: Sequence[Shard], signal: str) -> None:
        """Send a signal to those shards that this group serves."""
        for actor, arguments in shards:
            if self._slots.elsewhere(actor) is None:
                self._signal(actor, signal, _NO_ARGUMENTS if signal in _REMOVALS else arguments)

    def revive_schedules(self) -> None:
        """Make each schedule without a reminder plan its next time. Below level 13, an error such
        as a missing time zone could leave it without one.
        """
        for run_id, actor in self._schedules():
            if not self._actors.rows.get(run_id, reminder_key("go_on", "")):
                self._signal(actor, "replan", _NO_ARGUMENTS)

    def note_restore(self) -> None:
        """Tell each schedule that the lost cluster may have started its missed times."""
        if self._live.level >= LATE_STARTS:
            for _, actor in self._schedules():
                self._signal(actor, "restored", _NO_ARGUMENTS)

    def _schedules(self) -> list[tuple[RunId, str]]:
        """The run id and the actor id of each schedule in this group."""
        stored = self._actors.watch.stored_schedules()
        return [(run_id, f"{SCHEDULE_TYPE}/{name}") for run_id, name in stored]

    def served_queues(self) -> Iterator[tuple[str, RunId]]:
        """The name of the queue and the run id, for each shard in this group."""
        for declaration in self.known.values():
            kind, name = actor_of(declaration.actor)
            if kind != QUEUE_TYPE:
                continue
            for actor, _ in shards_of(declaration):
                if not self._slots.elsewhere(actor) and (run := self._live.find(actor, "")):
                    yield name, run.run_id

    def refusal(self, place: QueuePlace) -> Rejected | None:
        """The reason why no run can wait at this place, if any. An event that the queue could not
        store would make it lose the other events of the same batch.
        """
        if (
            len(place.key.encode()) > QUEUE_KEY_BYTES_MAX
            or abs(place.priority) > QUEUE_PRIORITY_MAX
        ):
            return Rejected("InvalidInput", "the key or the priority is too large for a queue")
        if f"{QUEUE_TYPE}/{place.queue}" not in self.known:
            names = [name for kind, name in map(actor_of, sorted(self.known)) if kind == QUEUE_TYPE]
            return Rejected(
                "NotFound",
                f"no node has declared a queue {place.queue!r}: add it to fa.App(queues=[...]);"
                f" {worded('the declared queues are', self._live.level)}:"
                f" {', '.join(names) or 'none'}",
            )
        return None

    def shard_for(self, place: QueuePlace, run_id: RunId) -> str:
        """Return the id of the shard that admits a run. Runs with the same key share a shard."""
        queue = self.known[f"{QUEUE_TYPE}/{place.queue}"]
        digest = blake2b((place.key or run_id).encode(), digest_size=8).digest()
        return shard_id(queue.actor, int.from_bytes(digest) % queue.shards)

    def note(self, actor: str, run: Address, message: TellQueue) -> Done | Rejected:
        """Buffer a queue event for ``flush``. Events are accepted even if the inbox is full,
        because losing one would leak a queue slot.
        """
        if not actor.startswith(f"{QUEUE_TYPE}/"):
            reason = f"{actor!r} {worded('is not a queue', self._live.level)}"
            return Rejected("InvalidInput", reason)
        if message.what == "expected" and self._live.level < DUE_ORDER:
            return Rejected("Overloaded", f"the group of {actor!r} is being upgraded")
        if not message.turn:
            self._buffer(actor, run, message)
            return Done()
        # The event is about a child with a reserved turn. ``in_turn`` holds it back until the
        # earlier children have arrived, and returns the events that may now be delivered.
        queue = self._live.find(actor, "") or self._actors.create(actor, "")
        for event in in_turn(self._live.records.table(TURNS), queue.run_id, run, message):
            self._buffer(actor, event.sender, event.message)
        return Done()

    def _buffer(self, actor: str, run: Address, message: TellQueue) -> None:
        """Add an event as (what, workflow id, id of the run or step, ticket, key, priority).

        The queue's ``hear`` handler unpacks this layout, and inboxes store it, so it must not
        change. The ticket tells apart the times that one run or step has joined.
        """
        item: News = (
            message.what,
            run.workflow_id,
            f"{run.run_id} {message.step}" if message.step else run.run_id,
            message.ticket,
            message.key,
            message.priority,
        )
        # A "waits" event is about the run that holds a slot, and has its child in place of a key.
        # A "missing" event is about a run that cannot send it.
        if message.parent:
            workflow_id, run_id = message.parent
            item = (message.what, workflow_id, run_id, message.ticket, message.child, 0)
        self.events.setdefault(actor, []).append(item)

    def flush(self) -> None:
        """Send each queue the events of this log entry, batched into as few signals as possible."""
        for actor, events in self.events.items():
            for data in encoded_news(events, self._live.clock_ns, self._live.level):
                self._signal(actor, "hear", data)
        self.events.clear()

    def _signal(self, actor: str, name: str, arguments: bytes) -> None:
        """Put a signal into an actor's inbox, after creating or waking the actor if necessary."""
        run = self._live.find(actor, "") or self._actors.create(actor, "")
        # An idle actor is not in memory, and is found only as a summary.
        if not isinstance(run, RunState):
            run = self._actors.wake(run.run_id)
        self._live.enqueue(run, SignalReceived(name, arguments))


def in_portions(news: Sequence[News]) -> list[list[News]]:
    """Split the events of one log entry into those that a queue hears at once."""
    return [list(news[at : at + QUEUE_NEWS_MAX]) for at in range(0, len(news), QUEUE_NEWS_MAX)]


def encoded_news(news: Sequence[News], now_ns: int, level: int) -> Iterator[bytes]:
    """The arguments of the signals ``hear`` for the events of one log entry."""
    times = [now_ns] if level >= DUE_ORDER else []
    for portion in in_portions(news):
        arguments = [[list(item) for item in portion], *times]
        yield payloads.encode_payload(arguments, Any, "news", level=level, described=False)


def _by_actor(apps: Iterable[DeclareApp]) -> defaultdict[str, list[Declaration]]:
    found = defaultdict[str, list[Declaration]](list)
    for app in apps:
        for each in app.declarations:
            found[each.actor].append(each)
    return found
