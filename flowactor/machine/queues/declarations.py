"""Records the queues and schedules that apps declare, and passes them on to their actors. Since
level 4.

A *declaration* holds the settings from an ``fa.App``. During a rolling deploy, nodes disagree about
them, so each declaration carries the app's ``release`` number.

Every group knows all declarations, so it can refuse a start that names an unknown queue and can
choose the queue's shard. The group that serves an actor forwards the declaration to that actor.
A new group cannot learn them all from the running apps, because a queue continues to exist after
the apps have dropped it. So since level 11, every move of hash slots brings the declarations along.

A declaration replaces one of a lower release immediately. Since level 6, a lower release applies
again once no live node runs the higher one, which is what happens in a rollback of the app. Only
voters count, because the report of a learner may arrive after the learner has left the group.

Since level 10, a schedule with a *revision*, which is a hash of its settings, also changes within a
release. It is replaced once no node that takes runs has the known revision, and deleted once no
voter declares it. So it changes once, at the end of a rolling deploy or a rollback.

Since level 13, the arguments of a schedule are encrypted if the nodes have keys. Equal schedules
then have different bytes. ``Reseal`` replaces their stored form, without any signal.

The actors get these signals, whose handlers are in ``library``:

- ``declare``: use these settings if their release is higher.
- ``redeclare``: use these settings even if their release is lower.
- ``withdraw``: no app declares the actor any more. It is only marked, not deleted.
- ``revise``, ``retire``: replace or delete a schedule that has a revision.
- ``confirm``: repeats the settings of such a schedule after it has moved to this group.
- ``hear``: a batch of events for a queue, such as runs that have joined or left it.
"""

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
from flowactor.codec.sealing import is_sealed
from flowactor.identity import QUEUE_TYPE, NodeId, RunId, actor_of, shard_id
from flowactor.levels import DUE_ORDER
from flowactor.limits import QUEUE_KEY_BYTES_MAX, QUEUE_NEWS_MAX, QUEUE_PRIORITY_MAX
from flowactor.machine.actors.lifecycle import KeyedActors
from flowactor.machine.events import SignalReceived
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.kinds import Address, TellQueue
from flowactor.machine.migration.slots import SlotPlacements
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.queues.declared import Declaration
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

LAST_RELEASE: Final = 2**62
"""A simulation pauses its schedules with this release in order to end. It is never rolled back."""
_NO_ARGUMENTS: Final = records.encode_plain(())


@record(763)
@frozen
class Declare:
    """A node reports the declarations of its app."""

    declarations: tuple[Declaration, ...]


@record(1132)
@frozen
class DeclareApp:
    """A process reports the release and all declarations of its app. Since level 6."""

    node: NodeId
    incarnation: str
    release: int
    declarations: tuple[Declaration, ...]

    @property
    def is_empty(self) -> bool:
        """Whether this is the same as no report."""
        return not self.release and not self.declarations


@record(2641)
@frozen
class Reseal:
    """A node has encrypted declarations with another key. Since level 13.

    Each change has the actor, the ``digest`` of the declaration that was read, and its arguments in
    their new form. A declaration that has been replaced since then stays as it is.
    """

    changes: tuple[tuple[str, NotPayload, Payload], ...]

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
        # The queue events of the current log entry by shard, until ``flush`` sends them.
        self.events: Final[dict[str, list[tuple[object, ...]]]] = {}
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
            self._tell(_shards(declaration), "declare")

    def declare_app(self, app: DeclareApp) -> None:
        """Record what a node runs. A late report of an earlier process is ignored. A learner can
        add queues and schedules, and changes the existing ones once it is a voter.
        """
        node = self._live.nodes.get(app.node)
        if node is not None and node.incarnation == app.incarnation:
            self._set_app(app.node, None if app.is_empty else app)
            is_voter = app.node in self._owners.voters
            wanted = [each for each in app.declarations if is_voter or each.actor not in self.known]
            self.declare(Declare(tuple(wanted)))
            self.follow_apps()

    def reseal(self, operation: Reseal) -> None:
        for actor, digest, arguments in operation.changes:
            known = self.known.get(actor)
            if known is not None and Reseal.digest(known) == digest:
                self._store(evolve(known, arguments=arguments))

    def adopt(self, declaration: Declaration) -> None:
        """Take over a declaration from the source of a move.

        A group without hash slots knows only what the apps declare now. That may be an edit without
        a new release, which the other groups have ignored, so the source's declaration replaces it.
        A group that serves slots has followed the same deploys as the source, and only fills gaps.
        """
        known = self.known.get(declaration.actor)
        if known is None or (not self._slots.served() and known.release <= declaration.release):
            self._store(declaration)
            if not declaration.withdrawn:
                self._tell(_shards(declaration), "declare")

    def configure(self, voters: Sequence[NodeId]) -> None:
        """Forget the apps of nodes that may have left. Remaining learners report again."""
        for node in sorted(self.apps.keys() - set(voters)):
            self._set_app(node, None)
        self.follow_apps()

    def forget_app(self, node: NodeId) -> None:
        """Forget the app of a node that has left the cluster."""
        self._set_app(node, None)

    def follow_apps(self) -> None:
        """Give each queue and schedule the highest release among the live nodes that declare it.

        For each actor, ``known`` is the declaration in force. ``wanted`` is the best one on a node
        that takes runs, or None. ``declared`` also includes the apps of lost and draining voters,
        so a queue is not withdrawn just because its nodes are down.
        """
        apps = self.voters_apps()
        # Decide nothing until each restarted node has reported the app that it runs now.
        if not apps or any(map(self._is_outdated, apps)):
            return
        running = self._running()
        declared = {each.actor for app in apps for each in app.declarations}
        newest_release = max(app.release for app in apps)
        for actor, known in sorted(self.known.items()):
            wanted = running.get(actor)
            if known.revision and actor not in declared:
                # A deploy has removed a schedule that has a revision.
                if not known.withdrawn:
                    self._store(evolve(known, withdrawn=True))
                    self._tell([(actor, _NO_ARGUMENTS)], "retire")
            elif wanted is not None and self._is_revised(known, wanted):
                self._store(wanted)
                self._tell(_shards(wanted), "revise")
            elif wanted is not None and known.release != LAST_RELEASE:
                # This covers an upgrade, a rollback, and a withdrawn declaration that is back.
                if known.withdrawn or wanted.release != known.release:
                    self._store(wanted)
                    # If the number of shards has shrunk, the surplus shards are told too.
                    shards = max(wanted.shards, known.shards)
                    self._tell(_shards(evolve(wanted, shards=shards)), "redeclare")
            elif actor not in declared and known.release < newest_release and not known.withdrawn:
                # A later release no longer has this queue or schedule.
                self._store(evolve(known, withdrawn=True))
                self._tell([(shard, _NO_ARGUMENTS) for shard, _ in _shards(known)], "withdraw")

    def _is_revised(self, known: Declaration, wanted: Declaration) -> bool:
        """True if a schedule should change to ``wanted``, because no serving node still has the
        known revision, or because it was deleted and is declared again.
        """
        if not (known.revision or wanted.revision) or known.release == LAST_RELEASE:
            return False
        return known.withdrawn or not any(
            (each.actor, each.revision) == (known.actor, known.revision)
            for app in self._serving_apps()
            for each in app.declarations
        )

    def _serving_apps(self) -> list[DeclareApp]:
        """The apps of the nodes that take runs."""
        nodes = ((self._live.nodes[app.node], app) for app in self.voters_apps())
        return [app for node, app in nodes if node.alive and not node.draining]

    def voters_apps(self) -> list[DeclareApp]:
        """The reported apps of the voters. ``apps`` may also have a node that has left."""
        return [self.apps[node] for node in self._owners.voters if node in self.apps]

    def _is_outdated(self, app: DeclareApp) -> bool:
        """Whether its node has just restarted, and has not yet said which release it runs now."""
        node = self._live.nodes[app.node]
        return node.alive and node.incarnation != app.incarnation

    def _running(self) -> dict[str, Declaration]:
        """For each actor, the declaration with the highest release on a node that takes runs."""
        # Later items overwrite earlier ones, so the highest release wins, then the lowest node id.
        apps = sorted(self._serving_apps(), key=lambda app: (app.release, -app.node))
        return {each.actor: each for app in apps for each in app.declarations}

    def _store(self, declaration: Declaration) -> None:
        self.known[declaration.actor] = declaration
        self._rows.put(DECLARATIONS.name, (declaration.actor,), (records.encode(declaration),))

    def _set_app(self, node: NodeId, app: DeclareApp | None) -> None:
        self.apps.pop(node, None)
        if app is not None:
            self.apps[node] = app
        self._rows.put(APPS.name, (node,), None if app is None else (records.encode(app),))

    def away(self) -> list[tuple[str, bytes]]:
        """The shards that this group does not serve. During a migration neither group sends them
        declarations, so the caller gives this list to ``pass_on`` afterwards.
        """
        shards = (shard for _, each in sorted(self.known.items()) for shard in _shards(each))
        return [(actor, arguments) for actor, arguments in shards if self._slots.elsewhere(actor)]

    def pass_on(self, shards: Sequence[tuple[str, bytes]]) -> None:
        """Send declarations to the actors that have moved to this group. They ignore the release
        that they have, and take a lower one only if it is what the nodes here run.
        """
        wanted = self._running()
        running = {shard for each in wanted.values() for shard in _shards(each)}
        for shard in shards:
            actor, _ = shard
            known = self.known.get(actor)
            if known is None or not known.revision:
                # A shard is (actor id, arguments), so this also compares the settings.
                is_running = shard in running or _is_same_release(known, wanted.get(actor))
                self._tell([shard], "redeclare" if is_running else "declare")
            elif known.withdrawn:
                self._tell([(known.actor, _NO_ARGUMENTS)], "retire")
            else:
                self._tell([shard], "confirm")

    def _tell(self, shards: Sequence[tuple[str, bytes]], signal: str) -> None:
        """Send a signal to those shards that this group serves."""
        for actor, arguments in shards:
            if self._slots.elsewhere(actor) is None:
                self._signal(actor, signal, arguments)

    def served_queues(self) -> Iterator[tuple[str, RunId]]:
        """The name of the queue and the run id, for each shard in this group."""
        for declaration in self.known.values():
            kind, name = actor_of(declaration.actor)
            if kind != QUEUE_TYPE:
                continue
            for actor, _ in _shards(declaration):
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
        change. The *ticket* tells apart the times that one run or step has joined.
        """
        item = (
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
        times = [self._live.clock_ns] if self._live.level >= DUE_ORDER else []
        for actor, events in self.events.items():
            for first in range(0, len(events), QUEUE_NEWS_MAX):
                part = [list(item) for item in events[first : first + QUEUE_NEWS_MAX]]
                data = payloads.encode_payload(
                    [part, *times], Any, "news", level=self._live.level, described=False
                )
                self._signal(actor, "hear", data)
        self.events.clear()

    def _signal(self, actor: str, name: str, arguments: bytes) -> None:
        """Put a signal into an actor's inbox, after creating or waking the actor if necessary."""
        run = self._live.find(actor, "") or self._actors.create(actor, "")
        # An idle actor is not in memory, and is found only as a summary.
        if not isinstance(run, RunState):
            run = self._actors.wake(run.run_id)
        self._live.enqueue(run, SignalReceived(name, arguments))


def _is_same_release(known: Declaration | None, wanted: Declaration | None) -> bool:
    """True if their settings cannot be compared because of encryption, and their releases agree."""
    if known is None or wanted is None:
        return False
    is_encrypted = is_sealed(known.arguments) or is_sealed(wanted.arguments)
    return is_encrypted and known.release == wanted.release


def _shards(each: Declaration) -> list[tuple[str, bytes]]:
    """The actor id of each shard of a declaration, with the arguments to send to it."""
    return [(shard_id(each.actor, shard), each.arguments) for shard in range(each.shards)]
