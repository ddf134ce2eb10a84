"""Decides what a node or the leader of a group must do next, so that groups match the topology.

Each function compares the management state, as applied on this node, with what the node itself
knows, and returns the next steps. Nothing is remembered between calls, so after a crash, a lost
leadership or a lost step the next call continues. A step may be carried out twice, or by two nodes
that both believe to lead. That is harmless, because the group's log orders the steps, and the
management group *fences* them: it ignores an operation whose term, index, epoch or phase is
outdated.

The arguments must describe committed state. On a leader, they must be as of an index in its own
term, so that they include everything committed before it was elected.

A group reports its number of runs when a large number changes by more than half, and once it has
been stable for ``SETTLED_SECONDS``. The number is therefore exact for a quiet group, and reports
stay rare. Fencing reports by term alone would not be enough: a new leader may not know yet that its
predecessor's configuration is committed.

``CloseReplica`` deletes everything except the group's term, vote and end of log. A node that still
has these reopens the group as a joining node, whatever ``as_founder`` says, because its view of
group 0 may be outdated after a restart.
"""

from collections.abc import Callable, Mapping
from typing import Final

from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.identity import GroupId, NodeId, Slot
from flowactor.levels import MACHINES
from flowactor.machine.migration.moves import MigrationPhase
from flowactor.machine.migration.operations import (
    ActivateSlots,
    ExpectSlots,
    ForgetSlots,
    FreezeSlots,
    MoveOperation,
    ReleaseMove,
)
from flowactor.machine.operations import FinishSteps, ForgetNodes
from flowactor.placement.operations import (
    AdvanceMove,
    DeclareLiveness,
    ManagementOperation,
    ReportGroup,
    SizeMove,
)
from flowactor.placement.slots import has_its_turn
from flowactor.placement.state import (
    MANAGEMENT_GROUP,
    GroupMembers,
    GroupRecord,
    Liveness,
    SlotMove,
    Topology,
)
from flowactor.placement.terms import MoveId, MovePhase
from flowactor.placement.voter_selection import desired_management_configuration, next_membership

_REPORTED_SIZE_MIN: Final = 1000

# -- input ----------------------------------------------------------------------------------------


@frozen
class LocalGroup:
    """The leader's view of its group.

    Attributes:
        node: the leader.
        term: the term in which it leads.
        index: its applied index; at least one entry of its own term.
        configuration: the newest committed one.
        configuration_index: index of the entry with that configuration.
        changing: a configuration is uncommitted or joint, so no other change may start.
        reachable: itself, the members whose replicas it has heard from within a lease, and the
            other nodes that have a connection.
        caught_up: members that have all entries, except for those in flight.
        stages: the group's own progress in each of the moves in the management state that concern
            the group.
        runs, bytes: the size of the group's contents.
        settled: these sizes have been stable for a while.
        freezable: returns how many of these slots, from the first on, may be frozen together.
        former_nodes: the nodes that the group knows, that do not vote, and that it could forget.
        moving_slots: the slots of each unfinished move, according to the group itself.
        owners: the incarnation of each voter that is alive, and has not given up its runs.
    """

    node: NodeId
    group: GroupId
    term: int
    index: int
    configuration: GroupMembers
    configuration_index: int
    changing: bool = False
    reachable: frozenset[NodeId] = frozenset()
    caught_up: frozenset[NodeId] = frozenset()
    stages: Mapping[MoveId, MigrationPhase] = field(factory=dict)
    runs: int = 0
    bytes: int = 0
    settled: bool = False
    freezable: Callable[[tuple[Slot, ...]], int] = len
    former_nodes: frozenset[NodeId] = frozenset()
    moving_slots: Mapping[int, tuple[Slot, ...]] = field(factory=dict)
    owners: Mapping[NodeId, str] = field(factory=dict)


# -- steps ----------------------------------------------------------------------------------------


@frozen
class OpenReplica:
    """Create a replica of a group on this node, if it has none.

    Attributes:
        founders: the voters of the founding configuration, at index 0 of the log.
        as_founder: this node is a founder and may act as one. Otherwise, or if it closed a replica
            of the group before, it has no configuration until a leader sends one.
        all_slots: the group was founded with all slots, rather than with none.
    """

    group: GroupId
    founders: tuple[NodeId, ...]
    as_founder: bool
    all_slots: bool


@frozen
class CloseReplica:
    """Stop the replica on this node and delete it, except for the group's term and vote and the end
    of its log. A node that joins the group again must not vote twice in a term, must not vote for a
    candidate that lacks entries it has acknowledged, and must not act as a founder.
    """

    group: GroupId


@frozen
class ChangeMembership:
    """Propose this configuration, which is one safe step towards the desired members."""

    group: GroupId
    membership: GroupMembers


@frozen
class HandOverLeadership:
    """Transfer leadership, as this node is about to leave the group."""

    group: GroupId
    to: NodeId


@frozen
class AdvanceMigration:
    """Propose ``operation`` to the group's own log. Without one, ask the target's leader for its
    progress and send it the next page.
    """

    move: SlotMove
    operation: MoveOperation | None


@frozen
class ProposeOperation:
    """Propose this to the management group. If it is lost, a later call returns it again."""

    operation: ManagementOperation


@frozen
class ProposeToGroup:
    """Propose this to the group's own log. If it is lost, a later call returns it again."""

    operation: ForgetNodes | FinishSteps


NodeStep = OpenReplica | CloseReplica
GroupStep = (
    ChangeMembership | HandOverLeadership | AdvanceMigration | ProposeOperation | ProposeToGroup
)


# -- a node ---------------------------------------------------------------------------------------


ConfiguredAt = Callable[[GroupId], tuple[int, int] | None]
"""Returns the term and index of the entry in a replica's own log with its newest configuration,
committed or not. A later term is allowed. None if the replica does not run.
"""


def steps_for_node(
    topology: Topology, node: NodeId, replicas: frozenset[GroupId], configured: ConfiguredAt
) -> tuple[NodeStep, ...]:
    """Return the replicas to open and to close on this node. All steps are independent.

    Args:
        topology: as applied on this node; it may be outdated by far.
        node: this node.
        replicas: the execution groups with a replica here, running or not.
        configured: the newest configuration of each running replica.
    """
    opened: list[NodeStep] = [
        OpenReplica(group.id, group.founders, _is_founder(topology, group, node), group.first)
        for group in topology.groups_in_order()
        if group.id not in replicas
        and (node in group.members or _is_needed_founder(topology, group, node))
    ]
    closed = [
        CloseReplica(group)
        for group in sorted(replicas)
        if _may_close(topology, node, group, configured)
    ]
    return (*opened, *closed)


def _is_needed_founder(topology: Topology, group: GroupRecord, node: NodeId) -> bool:
    """Return True if the group has no leader yet and needs this founder, even one that is to
    leave.
    """
    return group.id not in topology.reports and node in group.founders


def _is_founder(topology: Topology, group: GroupRecord, node: NodeId) -> bool:
    """Return True if the node may open its replica as one of the group's initial voters. A founder
    loses that right once it is taken out of the plan (``dismissed``), unless it is needed for the
    first election.
    """
    never_dismissed = node in group.founders and node not in group.dismissed
    return never_dismissed or _is_needed_founder(topology, group, node)


def _may_close(topology: Topology, node: NodeId, key: GroupId, configured: ConfiguredAt) -> bool:
    """Return True if the replica may be deleted.

    Either the group has ended, or its leader, knowing that this node must leave, has reported a
    committed configuration without it. That report must be newer than the replica's own newest
    configuration: a node that lags behind may read of an old removal after it became a member again
    and acknowledged entries that others rely on. A node that gets a vote has the entry that made it
    a learner, so its own log tells.
    """
    group = topology.groups.get(key)
    if group is None:
        return topology.has_ended(key)
    report = topology.reports.get(key)
    if node in group.members or report is None:
        return False
    if report.version != group.version or node in report.configuration.members:
        return False  # the leader has not seen the latest plan, or has not carried it out
    newest = configured(key)
    # Terms are compared first: an entry that a later leader lacks was never committed.
    return newest is not None and (report.term, report.index) >= newest


# -- the leader of an execution group -------------------------------------------------------------


def steps_for_group_leader(topology: Topology, local: LocalGroup) -> tuple[GroupStep, ...]:
    """Return at most one membership step, one step for each move, one for departed nodes, and one
    report. All are independent.
    """
    group = topology.groups.get(local.group)
    if group is None:
        return ()
    steps: list[GroupStep] = []
    steps += _membership_steps(topology, GroupMembers(group.members), local)
    for move in topology.moves_of(group.id):
        stage = local.stages.get(move.id, MigrationPhase.NONE)
        is_source = move.source == group.id
        operations = _SOURCE if is_source else _TARGET
        next_operation = operations.get((move.phase, stage))
        if next_operation is not None:
            steps.append(AdvanceMigration(move, next_operation(move)))
        elif (move.phase, stage) in _COMPLETED[is_source]:
            steps.append(ProposeOperation(_completion(move, local)))
        elif move.phase is MovePhase.SIZE and is_source and has_its_turn(topology, move):
            steps.append(ProposeOperation(SizeMove(move.id, local.freezable(move.slots))))
    if departed := sorted(filter(topology.has_departed, local.former_nodes)):
        steps.append(ProposeToGroup(ForgetNodes(tuple(departed))))
    return (*steps, *_report_steps(topology, local, group))


def _completion(move: SlotMove, local: LocalGroup) -> AdvanceMove:
    """Report that a phase is complete, and name the frozen slots if those are not all."""
    slots = local.moving_slots.get(move.id, move.slots)
    is_narrowed = move.phase is MovePhase.FREEZE and slots != move.slots
    return AdvanceMove(move.id, move.phase, slots if is_narrowed else ())


def _freeze(move: SlotMove) -> MoveOperation:
    return FreezeSlots(move.id, move.slots, move.source, move.target)


def _expect(move: SlotMove) -> MoveOperation:
    return ExpectSlots(move.id, move.slots, move.source, move.target)


def _send(_: SlotMove) -> None:
    # Sending a page needs no operation in the source's own log.
    return None


def _activate(move: SlotMove) -> MoveOperation:
    return ActivateSlots(move.id)


def _forget(move: SlotMove) -> MoveOperation:
    return ForgetSlots(move.id)


def _release(move: SlotMove) -> MoveOperation:
    return ReleaseMove(move.id, move.slots)


_NextOperation = Callable[[SlotMove], MoveOperation | None]
# These tables map (the phase that group 0 has ordered, this group's own progress) to the next
# operation. In a successful move, the source freezes the slots, the target expects them, the source
# sends their rows in pages, the target activates them, and the source forgets them. After an abort,
# the source serves them again (THAW) and the target deletes its copy (DISCARD). With a pair that is
# neither here nor in ``_COMPLETED``, the group waits.
#
# A source's own progress is WAITING or FINISHING while steps are running, and LEAVING once the
# slots are frozen. A target is ARRIVING until it has all pages, and then ARRIVED. Either is
# FORGETTING while it deletes rows, and OVER when it has finished its part.
_SOURCE: Final[Mapping[tuple[MovePhase, MigrationPhase], _NextOperation]] = {
    (MovePhase.FREEZE, MigrationPhase.NONE): _freeze,
    (MovePhase.FREEZE, MigrationPhase.WAITING): _freeze,
    (MovePhase.FREEZE, MigrationPhase.FINISHING): _freeze,
    (MovePhase.COPY, MigrationPhase.LEAVING): _send,
    (MovePhase.FORGET, MigrationPhase.LEAVING): _forget,
    (MovePhase.FORGET, MigrationPhase.FORGETTING): _forget,
    (MovePhase.THAW, MigrationPhase.NONE): _release,
    (MovePhase.THAW, MigrationPhase.WAITING): _release,
    (MovePhase.THAW, MigrationPhase.FINISHING): _release,
    (MovePhase.THAW, MigrationPhase.LEAVING): _release,
}
_TARGET: Final[Mapping[tuple[MovePhase, MigrationPhase], _NextOperation]] = {
    (MovePhase.COPY, MigrationPhase.NONE): _expect,
    (MovePhase.ACTIVATE, MigrationPhase.ARRIVED): _activate,
    (MovePhase.DISCARD, MigrationPhase.NONE): _release,
    (MovePhase.DISCARD, MigrationPhase.ARRIVING): _release,
    (MovePhase.DISCARD, MigrationPhase.ARRIVED): _release,
    (MovePhase.DISCARD, MigrationPhase.FORGETTING): _forget,
}
_COMPLETED: Final = {
    True: frozenset(
        {
            (MovePhase.FREEZE, MigrationPhase.LEAVING),
            (MovePhase.FORGET, MigrationPhase.OVER),
            (MovePhase.THAW, MigrationPhase.OVER),
        }
    ),
    False: frozenset(
        {
            (MovePhase.COPY, MigrationPhase.ARRIVED),
            (MovePhase.ACTIVATE, MigrationPhase.OVER),
            (MovePhase.DISCARD, MigrationPhase.OVER),
        }
    ),
}
"""The phases that a group can report as complete, by whether it is the source of the move."""


def _membership_steps(
    topology: Topology, desired: GroupMembers, local: LocalGroup
) -> list[GroupStep]:
    """Return the next step towards the desired members, if one is possible now."""
    if local.changing:
        return []
    actual = local.configuration
    # A node that leaves the cluster learns from the management group when it may stop.
    patient = local.group == MANAGEMENT_GROUP
    step = next_membership(
        desired, actual, local.reachable, local.caught_up, patient=patient, topology=topology
    )
    if step is None:
        return []
    # ``MACHINES`` is the feature level from which groups are placed by machine.
    is_by_machine = topology.feature_level >= MACHINES
    # If the step would replace all voters, first let the old and the new ones vote together.
    if is_by_machine and set(actual.voters).isdisjoint(step.voters):
        # The leader can hand over only to a voter. The combined set keeps its majority in any
        # failure that both the old and the new set would survive.
        step = GroupMembers(
            tuple(sorted(actual.voters + step.voters)),
            tuple(node for node in actual.learners if node not in step.voters),
        )
    # A successor must be a reachable voter both before and after the step. If there is none, the
    # leader proposes its own removal. Older levels always wait for a successor.
    has_successor = not is_by_machine or local.reachable.intersection(actual.voters, step.voters)
    removes_leader = local.node in actual.voters and local.node not in step.voters
    if removes_leader and has_successor:
        # Transfer leadership first, so that no member waits for an election.
        successors = set(desired.voters).intersection(
            actual.voters, local.caught_up, local.reachable
        )
        if not successors:
            return []  # wait until one has caught up
        return [HandOverLeadership(local.group, min(successors))]
    return _requests_to_finish(topology, local, step) or [ChangeMembership(local.group, step)]


def _requests_to_finish(
    topology: Topology, local: LocalGroup, step: GroupMembers
) -> list[GroupStep]:
    """Ask the voters that a step would remove to give up their runs first (``cluster.departure``).
    A step that removes a silent voter does not wait, because it restores the group's redundancy.
    """
    removed = sorted(set(local.configuration.voters).difference(step.voters))
    for node in removed:
        record = topology.nodes.get(node)
        if node not in local.reachable or record is None or record.liveness is not Liveness.ALIVE:
            return []
    return [
        ProposeToGroup(FinishSteps(node, local.owners[node]))
        for node in removed
        if node in local.owners
    ]


def _report_steps(
    topology: Topology, local: LocalGroup, group: GroupRecord | None
) -> list[GroupStep]:
    """Return a report for the management group if the last one is outdated. ``group`` is None when
    the management group reports on itself.
    """
    if local.changing:
        return []  # the change may bring back a node, which must not close its replica now
    known = topology.reports.get(local.group)
    version = 0 if group is None else group.version
    if known is not None and (
        known.term == local.term
        and known.configuration_index == local.configuration_index
        and known.version == version
        and not _is_significant(known.runs, local.runs, local.settled)
        and not _is_significant(known.bytes, local.bytes, local.settled)
    ):
        return []
    report = ReportGroup(
        local.group,
        local.term,
        local.index,
        local.configuration_index,
        version,
        local.configuration.voters,
        local.configuration.learners,
        local.runs,
        local.bytes,
    )
    return [ProposeOperation(report)]


def _is_significant(known: int, actual: int, settled: bool) -> bool:
    """Return True if a size must be reported: it is large and changed by half, or it has settled.
    Sizes change all the time, and each report is a log entry on every node.
    """
    return actual != known and (settled or abs(actual - known) * 2 > max(known, _REPORTED_SIZE_MIN))


# -- the leader of the management group -----------------------------------------------------------


def steps_for_management_leader(
    topology: Topology, local: LocalGroup, silent: frozenset[NodeId]
) -> tuple[GroupStep, ...]:
    """Return at most one membership step, changes of the liveness of nodes, and one report.

    Args:
        topology: as applied by the leader.
        local: the management group.
        silent: other nodes that it has not heard from for a lease, by its own clock, while it led.
    """
    steps = _membership_steps(topology, desired_management_configuration(topology), local)
    for node in topology.nodes_in_order():
        alive = node.liveness is Liveness.ALIVE
        # The topology says that it is alive although it is silent, or the other way round.
        is_outdated = (node.id in silent) if alive else (node.id in local.reachable)
        if is_outdated and not node.state.is_gone:
            declared = DeclareLiveness(node.id, local.term, node.liveness_epoch, not alive)
            steps.append(ProposeOperation(declared))
    return (*steps, *_report_steps(topology, local, group=None))
