"""The state machine of the management group. It applies the committed log, and returns replies and
notices.

Its state is the ``Topology``: the nodes, the execution groups, and the group of each hash slot. The
rules in ``nodes``, ``groups`` and ``slots`` change that object directly. It is small, so this
module finds out what has changed by comparing it with an earlier copy, both for notices and for
rows.
"""

from hashlib import blake2b
from typing import Any, Final, TypeVar, assert_never, cast

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.identity import GroupId, NodeId, SessionId
from flowactor.machine.clients.sessions import Sessions, SessionState
from flowactor.machine.entries import Batch, ClientOperation
from flowactor.machine.operations import OpenSession
from flowactor.machine.replies import Done, Rejected, Reply
from flowactor.placement.groups import (
    advance,
    change_group,
    drop_unfounded_groups,
    follow_plan,
    found_cluster,
    report,
    size,
)
from flowactor.placement.newcomers import end_waits, next_wait_end_ns
from flowactor.placement.node_records import NodeRecords
from flowactor.placement.nodes import (
    admit,
    announce,
    announce_fields,
    conclude_leaving,
    next_removal_ns,
    pin,
    remove,
    remove_dead_nodes,
    set_liveness,
    settle_fields,
    settle_roles,
)
from flowactor.placement.notices import (
    GroupsChanged,
    ManagementApplied,
    ManagementNotice,
    MovesChanged,
    NodesChanged,
    OperationIgnored,
    SettingsChanged,
    SlotsChanged,
)
from flowactor.placement.operations import (
    AdmitNode,
    AdvanceMove,
    AnnounceFields,
    AnnounceMember,
    ChangeSettings,
    ChooseSecret,
    DeclareLiveness,
    FoundCluster,
    ManagementBody,
    ManagementOperation,
    ManagementRequest,
    PinNode,
    RemoveNode,
    ReportGroup,
    SizeMove,
)
from flowactor.placement.replies import ManagementReply
from flowactor.placement.settings import change_settings
from flowactor.placement.slots import balance, next_overdue_ns, overdue_moves
from flowactor.placement.state import (
    MANAGEMENT_GROUP,
    GroupMembers,
    GroupRecord,
    GroupReport,
    NodeRecord,
    SlotMove,
)
from flowactor.placement.tables import NodeRows, read_clock_ns, read_topology, rows_of, rows_of_node
from flowactor.placement.terms import MoveId
from flowactor.placement.tolerance import plans_by_machines
from flowactor.ports import RowReader, RowWrite

K = TypeVar("K", bound=int)
V = TypeVar("V")

DEPARTED_IN_MEMORY_MAX: Final = 32
"""How many of the latest departed nodes stay in memory, because others may still refer to them."""


@frozen
class _EarlierState:
    """The state before an entry, as far as notices need it. Its records are replaced, never
    changed.
    """

    nodes: dict[NodeId, NodeRecord]
    groups: dict[GroupId, GroupRecord]
    reports: dict[GroupId, GroupReport]
    moves: dict[MoveId, SlotMove]
    slots_version: int
    others: tuple[Any, ...]  # the settings, the level, waiting machines, the secret and the fields


class ManagementMachine:
    """Nodes, execution groups, slots and moves after the log applied so far.

    Driven in the same way as ``flowactor.machine.Machine``. The planner runs after each entry that
    changed something, so the state always matches the plan. Two machines that applied the same
    entries are equal, whatever else happened to them.

    Args:
        rows: the rows that earlier calls of ``take_writes`` returned; empty for a new cluster.

    Raises:
        StorageRefused: the rows have a schema that this version does not know.
    """

    def __init__(self, rows: RowReader) -> None:
        self.topology = read_topology(rows)
        """For reading."""
        self._clock_ns = read_clock_ns(rows)
        self._sessions = Sessions(rows)
        is_new_cluster = rows.scan("settings") == []
        # The rows as of the last ``take_writes``, by (table, key).
        self._written = {} if is_new_cluster else self._rows()
        self._stored_nodes: Final = NodeRows(rows)
        self._departed: dict[NodeId, None] = {}  # those in memory, in the order of their departure
        self._archive_departed()
        # These held every node that has ever joined, and a dict does not shrink when items leave.
        for large in (self.topology.nodes, self._written, self._departed):
            _shrink(large)
        self._changed = False  # an entry has been applied since then
        self._replies: list[tuple[SessionId, int, ManagementReply]] = []
        self._notices: list[ManagementNotice] = []

    # -- applying ---------------------------------------------------------------------------------

    def apply(self, index: int, term: int, batch: Batch) -> ManagementApplied:
        """Apply the committed log entry at ``index``, proposed in ``term``. Timeouts that expired
        by its timestamp come first, then its operations in order, then the planner.
        """
        if index <= 0:
            raise AssertionError(f"{index} is not an index of the log")
        overdue_before = overdue_moves(self.topology, self._clock_ns)
        self._clock_ns = max(self._clock_ns, batch.stamp_ns)
        self._changed = True
        self._sessions.expire(self._clock_ns)
        before = self._current_state()
        # Despite its name, this only declares suspect nodes dead. They remain members.
        remove_dead_nodes(self.topology, self._clock_ns)
        for operation in cast("tuple[ManagementOperation, ...]", batch.operations):
            self._perform(operation, term)
        end_waits(self.topology, self._clock_ns)
        # Balancing works around overdue moves, so the mere passing of time can change the plan.
        overdue_changed = overdue_moves(self.topology, self._clock_ns) != overdue_before
        if self._current_state() != before or overdue_changed:
            self._follow_up()
        self._note_changes(before)
        replies = self._replies
        self._replies = []
        notices = self._notices
        self._notices = []
        return ManagementApplied(tuple(replies), tuple(notices))

    def configured(self, index: int, voters: tuple[NodeId, ...]) -> ManagementApplied:  # noqa: ARG002
        """Record a new set of voters of group 0. Its leader reports its members like the leader of
        any group, but the voters count from here on: no node may leave in between.
        """
        known = self.topology.reports.get(MANAGEMENT_GROUP)
        if known is None:
            return ManagementApplied((), ())
        learners = tuple(node for node in known.configuration.learners if node not in voters)
        members = GroupMembers(tuple(sorted(voters)), learners)
        self.topology.reports[MANAGEMENT_GROUP] = evolve(known, configuration=members)
        self._changed = True
        return ManagementApplied((), (GroupsChanged((MANAGEMENT_GROUP,)),))

    def _perform(self, operation: ManagementOperation, term: int) -> None:
        topology = self.topology
        match operation:
            case ManagementRequest():
                self._perform_once(operation)
            case OpenSession(session):
                opened = self._sessions.open(operation, self._clock_ns)
                self._replies.append((session, 0, cast("ManagementReply", opened)))
            case AnnounceMember():
                self._note_ignored(operation, announce(topology, operation, self._clock_ns))
            case AnnounceFields():
                self._note_ignored(operation, announce_fields(topology, operation))
            case DeclareLiveness():
                reason = set_liveness(topology, operation, term, self._clock_ns)
                self._note_ignored(operation, reason)
            case ReportGroup():
                self._note_ignored(operation, report(topology, operation))
            case AdvanceMove():
                self._note_ignored(operation, advance(topology, operation, self._clock_ns))
            case SizeMove():
                self._note_ignored(operation, size(topology, operation, self._clock_ns))
            case FoundCluster():
                self._note_ignored(operation, found_cluster(topology, operation))
            case ChooseSecret(secret):
                if topology.awaits_secret:
                    topology.promise_secret = secret
            case _:
                assert_never(operation)

    def _perform_once(self, request: ManagementRequest) -> None:
        """Apply a client's request, or repeat the stored reply if it was applied before."""
        # Sessions read the session, the sequence and the acknowledgement, never the body,
        # and store any record as the reply.
        session_or_reply = self._sessions.admit(cast("ClientOperation", request), self._clock_ns)
        if isinstance(session_or_reply, SessionState):
            reply = self._request(request.body)
            session_or_reply.remember(request.sequence, cast("Reply", reply))
        else:
            reply = cast("ManagementReply", session_or_reply)
        self._replies.append((request.session, request.sequence, reply))

    def _request(self, body: ManagementBody) -> ManagementReply:
        match body:
            case AdmitNode():
                return admit(self.topology, body)
            case RemoveNode():
                return remove(self.topology, body)
            case PinNode():
                return pin(self.topology, body)
            case ChangeSettings(changes):
                return self._change_settings(changes)
            case _:
                return change_group(self.topology, body, self._clock_ns)

    def _change_settings(self, changes: tuple[tuple[str, int], ...]) -> ManagementReply:
        topology = self.topology
        result = change_settings(topology.settings, changes, topology.feature_level)
        if isinstance(result, str):
            return Rejected("InvalidInput", result)
        before = topology.settings
        topology.settings = result
        # Groups normally keep surplus voters, but here the operator has asked for a size.
        if plans_by_machines(topology) and dict(changes).keys() & {"failures", "group_size_target"}:
            follow_plan(topology, trim=True)
        return Done(changed=result != before)

    def _follow_up(self) -> None:
        """Apply all changes that follow from the state itself. Each step reads the results of the
        earlier ones, so their order is part of the replicated rules.
        """
        drop_unfounded_groups(self.topology)
        follow_plan(self.topology)
        balance(self.topology, self._clock_ns)
        conclude_leaving(self.topology)
        settle_roles(self.topology)
        settle_fields(self.topology)

    # -- notices ----------------------------------------------------------------------------------

    def _note_ignored(self, operation: ManagementOperation, reason: str) -> None:
        if reason:
            self._notices.append(OperationIgnored(type(operation).__name__, reason))

    def _current_state(self) -> _EarlierState:
        topology = self.topology
        return _EarlierState(
            dict(topology.nodes),
            dict(topology.groups),
            dict(topology.reports),
            dict(topology.moves),
            topology.slots_version,
            (
                topology.settings,
                topology.feature_level,
                dict(topology.newcomers),
                topology.promise_secret,
                dict(topology.fields),
            ),
        )

    def _note_changes(self, before: _EarlierState) -> None:
        after = self._current_state()
        if nodes := _differing(before.nodes, after.nodes):
            self._notices.append(NodesChanged(nodes))
        changed = {
            *_differing(before.groups, after.groups),
            *_differing(before.reports, after.reports),
        }
        if changed:
            self._notices.append(GroupsChanged(tuple(sorted(changed))))
        if moves := _differing(before.moves, after.moves):
            self._notices.append(MovesChanged(moves))
        if after.slots_version != before.slots_version:
            self._notices.append(SlotsChanged(after.slots_version))
        if after.others != before.others:
            self._notices.append(SettingsChanged())

    # -- reading ----------------------------------------------------------------------------------

    @property
    def clock_ns(self) -> int:
        """Log time: the highest timestamp applied so far."""
        return self._clock_ns

    def has_backlog(self, now_ns: int) -> bool:  # noqa: ARG002
        """The management group has only a few timers."""
        return False

    @property
    def next_due_ns(self) -> int | None:
        """The log time at which a suspect node is declared dead, a move becomes overdue, or a new
        machine has waited long enough. Stays in the past until the next entry is applied.
        """
        dues = (
            next_removal_ns(self.topology),
            next_overdue_ns(self.topology, self._clock_ns),
            next_wait_end_ns(self.topology),
        )
        return min((due for due in dues if due is not None), default=None)

    # -- rows and digest --------------------------------------------------------------------------

    def take_writes(self) -> list[RowWrite]:
        """Return every row that changed since the last call, once each. From then on, the reader
        given at construction must return these rows.
        """
        if not self._changed:
            return []
        self._changed = False
        self._archive_departed()
        before = self._written
        self._written = self._rows()
        writes = [RowWrite(*key, None) for key in before if key not in self._written]
        writes += [
            RowWrite(*key, values)
            for key, values in self._written.items()
            if before.get(key) != values
        ]
        return [*writes, *self._sessions.take_writes()]

    def _archive_departed(self) -> None:
        """Drop all but the latest departed nodes from memory, if their final rows are stored. The
        first node stays, because it gives the cluster its ``origin``.
        """
        nodes = self.topology.nodes
        first = min(nodes, default=0)
        for node in nodes.values():
            if node.state.is_gone and node.id != first and node.id not in self._departed:
                rows = rows_of_node(node)
                if all(self._written.get((table, key)) == values for table, key, values in rows):
                    self._departed[node.id] = None
        for oldest in list(self._departed)[:-DEPARTED_IN_MEMORY_MAX]:
            del self._departed[oldest]
            for table, key, _ in rows_of_node(nodes[oldest]):
                del self._written[table, key]  # or the next ``take_writes`` would delete the row
            nodes.archive(oldest, self._stored_nodes)

    def _rows(self) -> dict[tuple[str, tuple[Any, ...]], tuple[Any, ...]]:
        rows = rows_of(self.topology, self._clock_ns)
        return {(table, key): values for table, key, values in rows}

    def digest(self) -> bytes:
        """Return 32 bytes that are equal exactly if the states are."""
        everyone = NodeRecords((node.id, node) for node in self.topology.nodes.with_archived())
        rows = rows_of(evolve(self.topology, nodes=everyone), self._clock_ns)
        state = (list(rows), self._sessions.digestible())
        return blake2b(records.encode_plain(state), digest_size=32).digest()


def _differing(before: dict[K, V], after: dict[K, V]) -> tuple[K, ...]:
    """Return the keys whose values differ, in order."""
    keys = sorted({*before, *after})
    return tuple(key for key in keys if before.get(key) != after.get(key))


def _shrink(mapping: dict[Any, Any]) -> None:
    items = list(mapping.items())
    mapping.clear()
    mapping.update(items)
