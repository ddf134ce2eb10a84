"""Mutants of clusters that change or rest: members, levels, idle groups, and slots that move."""

from collections.abc import Collection
from typing import Any

from attrs import evolve

from flowactor.cluster.controller import NodeController
from flowactor.cluster.departure import Departure
from flowactor.cluster.group.actor import ExecutionGroup, GroupActor
from flowactor.cluster.group.ticking import Ticking
from flowactor.cluster.peers import failure_detector
from flowactor.cluster.runs.catching_up import CatchUp
from flowactor.cluster.runs.owner_leases import OwnerLeases
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.identity import NodeId
from flowactor.machine.level import Level
from flowactor.machine.migration import busy_slots, delays
from flowactor.machine.migration.moves import SlotMigrations
from flowactor.machine.migration.slots import SlotPlacement, SlotState
from flowactor.machine.owners import stopped_bodies
from flowactor.machine.owners.handover import Handovers
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.replies import Rejected
from flowactor.machine.state import RunState
from flowactor.node.membership import Membership
from flowactor.placement import nodes, quorum_safety, reconciler, slots, tolerance, voter_selection
from flowactor.placement.layout import MemberLayout
from flowactor.placement.operations import AdmitNode
from flowactor.placement.quorum_safety import QuorumAtRisk
from flowactor.placement.replies import Admitted
from flowactor.placement.state import SlotMove, Topology
from flowactor.placement.terms import MovePhase
from flowactor.protocol import validation
from flowactor.protocol.requests import Body
from flowactor.raft import (
    Configuration,
    Snapshot,
    Status,
    WakeGroup,
    changes,
    election,
    handover,
    membership,
    quiescence,
)
from flowactor.raft.effects import RefusalReason
from flowactor.raft.membership import ConfigurationHistory
from flowactor.raft.messages import Vote
from flowactor.raft.progress import FollowerProgress
from flowactor.raft.roles import Leader
from flowactor.raft.state import NOBODY, RaftState
from flowactor.simulation.checks.consensus.safety import ConsensusChecker
from flowactor.simulation.scenario import Depth
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import (
    CHANGING_CLUSTER,
    CHANGING_VOTERS,
    MACHINES_AND_ZONES,
    SPLIT_MEMBERSHIP,
    scripted,
)
from simulations.scenarios import (
    a_deploy_during_long_tasks,
    a_deploy_with_a_drain,
    a_laggard_at_night,
    a_majority_cannot_write,
    a_saga_delays_a_move,
    a_sleeping_cluster,
    long_steps_meet_a_move_and_a_removal,
    retries_after_timeouts,
)

IDLE_CLUSTER = scripted(a_sleeping_cluster.STORY)
DRAINING_CLUSTER = scripted(a_deploy_with_a_drain.STORY)
LONG_TASKS = scripted(a_deploy_during_long_tasks.STORY)
LONG_STEPS = scripted(long_steps_meet_a_move_and_a_removal.STORY)
DELAYED_MOVE = scripted(a_saga_delays_a_move.STORY)
TIMEOUTS = scripted(retries_after_timeouts.STORY)

# -- configurations -------------------------------------------------------------------------------


@mutant(
    changes._objection,
    rule="config_needs_own_term_commit",
    workload=SPLIT_MEMBERSHIP,
    without=(ConsensusChecker._changes_members,),
)
def change_before_own_term(
    original: Original, state: RaftState, wanted: Configuration
) -> RefusalReason | None:
    """A leader changes the members before an entry of its own term is committed: the single-server
    bug of 2015.
    """
    role = state.role
    if not isinstance(role, Leader):
        return RefusalReason.NOT_LEADER
    first_index, role.first_index = role.first_index, 0
    reason: RefusalReason | None = original(state, wanted)
    role.first_index = first_index
    return reason


@mutant(changes._objection, rule="config_needs_own_term_commit", workload=CHANGING_VOTERS)
def two_changes_at_once(
    original: Original, state: RaftState, wanted: Configuration
) -> RefusalReason | None:
    """A leader begins the next change before the last one is committed."""
    reason: RefusalReason | None = original(state, wanted)
    role = state.role
    if isinstance(role, Leader) and state.commit >= role.first_index:
        return None if reason is RefusalReason.CHANGE_PENDING else reason
    return reason


@mutant(changes.settle, rule="joint_left_only_when_committed", workload=CHANGING_VOTERS)
def joint_left_before_commit(original: Original, state: RaftState, role: Leader) -> None:
    """A leader leaves a joint configuration that is not committed."""
    current = state.membership.current
    if current.is_joint and state.commit >= role.first_index:
        changes._configure(state, role, evolve(current, outgoing=()))
    else:
        original(state, role)


@mutant(
    membership.next_configuration, rule="joint_left_only_when_committed", workload=CHANGING_VOTERS
)
def no_joint_configuration(
    original: Original, present: Configuration, wanted: Configuration
) -> Configuration:
    """Several voters are replaced in one step."""
    return wanted


@mutant(
    ConfigurationHistory.cut_from,
    rule="no_campaign_with_unapplied_config",
    workload=CHANGING_VOTERS,
)
def truncated_configuration_stays(
    original: Original, history: ConfigurationHistory, first: int
) -> None:
    """A node follows a configuration that was truncated from its log."""


@mutant(RaftState.replace, rule="snapshot_carries_config", workload=CHANGING_VOTERS, seeds=200)
def snapshot_without_members(original: Original, state: RaftState, snapshot: Snapshot) -> None:
    """A node that installs a snapshot keeps the configuration that it had before."""
    before = state.membership.history[:1]
    original(state, snapshot)
    state.membership = ConfigurationHistory(state.config.node, before)


@mutant(
    election._is_up_to_date,
    rule="learner_votes_when_asked",
    test="tests/raft/test_membership.py::test_learner_votes_when_asked",
)
def learner_refuses_its_vote(original: Original, state: RaftState, vote: Vote) -> bool:
    """A node that believes that it is a learner votes for nobody, even if it is a voter by now."""
    return state.membership.is_voter and bool(original(state, vote))


@mutant(changes.has_caught_up, rule="learner_votes_when_asked", workload=CHANGING_VOTERS)
def promoted_before_catch_up(
    original: Original, state: RaftState, role: Leader, node: NodeId
) -> bool:
    """A learner becomes a voter before it has the log of the group."""
    return True


@mutant(
    changes._begin_when_confirmed,
    rule="learner_votes_when_asked",
    test="tests/raft/test_comebacks.py::test_learner_that_deleted_its_log_is_not_promoted",
)
def deleted_log_promoted(original: Original, state: RaftState, role: Leader) -> None:
    """A learner becomes a voter without confirming its log, which it may have deleted."""
    if role.change is not None:
        role.change = role.change[0], 0
    original(state, role)


@mutant(handover.leave_if_removed, rule="self_removed_leader", workload=CHANGING_VOTERS)
def removed_leader_stays(original: Original, state: RaftState, role: Leader) -> None:
    """A leader whose removal is committed keeps leading."""


@mutant(handover.leave_if_removed, rule="self_removed_leader", workload=CHANGING_VOTERS)
def removed_leader_just_leaves(original: Original, state: RaftState, role: Leader) -> None:
    """A removed leader steps down without a successor."""
    if handover._is_retiring(role):
        state.follow(NOBODY)


# -- nodes and their disks ------------------------------------------------------------------------


@mutant(nodes.next_node_id, rule="two_joiners", workload=CHANGING_CLUSTER)
def id_given_twice(original: Original, known: int) -> NodeId:
    """Two nodes that join get the same id."""
    return NodeId(max(known, 4))


@mutant(nodes.admit, rule="voter_is_its_disk", workload=CHANGING_CLUSTER)
def lost_disk_is_the_same_node(
    original: Original, topology: Topology, body: AdmitNode
) -> Admitted | Rejected:
    """A machine that lost its disk is admitted under the node id that it had."""
    before = nodes._node_at(topology, body.address)
    admitted: Admitted | Rejected = original(topology, body)
    if before is None or not isinstance(admitted, Admitted) or not admitted.created:
        return admitted
    topology.nodes[before.id] = evolve(topology.nodes.pop(admitted.node), id=before.id)
    return Admitted(before.id, created=True)


@mutant(
    election._is_up_to_date,
    rule="voter_is_its_disk",
    test="tests/raft/test_comebacks.py::test_deleted_log_still_counts_in_votes",
)
def deleted_log_forgotten(original: Original, state: RaftState, vote: Vote) -> bool:
    """A node that deleted its log votes for candidates that lack entries of that log."""
    return (vote.last_term, vote.last_index) >= state.log.end


@mutant(
    quorum_safety.quorum_at_risk,
    rule="voter_is_its_disk",
    test="tests/placement/test_majorities.py::test_two_silent_nodes_of_three_are_not_removed",
)
def needed_node_given_up(
    original: Original, topology: Topology, node: NodeId
) -> QuorumAtRisk | None:
    """A silent node is given up although a group has no majority without its disk."""
    return None


# -- levels ---------------------------------------------------------------------------------------


@mutant(
    NodeController._announce,
    rule="groups_rise_with_those_present",
    test="tests/cluster/test_levels.py::test_level_rises_when_the_last_old_node_is_removed",
)
def removed_node_holds_the_level(
    original: Original, controller: NodeController, topology: Topology
) -> None:
    """After the last old node was removed, groups stay at its level until another node starts."""
    known = topology.nodes.get(controller._node)
    if known is None or known.incarnation != controller._incarnation:
        original(controller, topology)


@mutant(
    validation.check_level,
    rule="later_requests_stay_among_later_nodes",
    test="tests/cluster/test_edge.py::test_old_peer_gets_no_new_requests",
)
def old_node_gets_new_requests(original: Original, body: Body, known: int, node: str) -> None:
    """An old node is sent a request that it cannot read, and closes the connection."""


@mutant(
    Level._rise,
    rule="unknown_level_refused",
    test="tests/machine/test_level.py::test_an_unknown_level_names_the_version_to_install",
)
def unknown_level_entered(original: Original, level: Level, number: int, version: str) -> None:
    """An old node applies the entries of a group whose level it does not know."""
    original(level, min(number, level._known), version)


# -- idle groups ----------------------------------------------------------------------------------


@mutant(quiescence._is_dead, rule="quiet_group_wakes", workload=scripted(a_laggard_at_night.STORY))
def lagging_follower_left_behind(
    original: Original, state: RaftState, progress: FollowerProgress
) -> bool:
    """A leader goes quiet as soon as its own log is settled, whatever its followers lack."""
    return True


@mutant(ExecutionGroup._wake_if_concerned, rule="quiet_group_wakes", workload=IDLE_CLUSTER)
def followers_sleep_on(original: Original, group: ExecutionGroup, wake: WakeGroup) -> None:
    """Followers of a quiet group are not told that the leader's node is gone."""
    if group.is_leader:
        original(group, wake)


@mutant(Ticking.set_alarm, rule="quiet_group_wakes", workload=IDLE_CLUSTER)
def timers_sleep_on(
    original: Original, ticking: Ticking, *, rests: bool, left_ns: int | None
) -> None:
    """A quiet group does not wake for its timers."""
    original(ticking, rests=rests, left_ns=None if rests else left_ns)


@mutant(
    failure_detector.monitored_nodes, rule="failure_detected_on_idle_cluster", workload=IDLE_CLUSTER
)
def members_not_monitored(original: Original, status: Status) -> Collection[NodeId]:
    """A leader monitors no other node, and does not notice that the owner of a run is dead."""
    return () if status.leader in (NOBODY, *status.configuration.members) else original(status)


# -- slots that move ------------------------------------------------------------------------------


@mutant(SlotMigrations._stop_serving, rule="slot_hand_off", workload=CHANGING_CLUSTER)
def served_while_leaving(
    original: Original, migrations: SlotMigrations, move: Any, moving: Any
) -> None:
    """The source serves slots while it copies them to the target."""
    original(migrations, move, moving)
    migrations._slots.put(moving, SlotPlacement(SlotState.SERVED, move.move, move.target))


@mutant(
    SlotMove.can_abort,
    rule="slot_hand_off",
    test="tests/placement/test_rules.py::test_a_move_is_aborted_before_activation_only",
)
def aborted_after_activation(original: Original, move: SlotMove) -> bool:
    """A move can be aborted when its target already serves the slots."""
    return move.phase is MovePhase.ACTIVATE or bool(original(move))


@mutant(Ownership.assign_owner, rule="slot_hand_off", workload=CHANGING_CLUSTER)
def moved_run_without_owner(original: Original, ownership: Ownership, run: RunState) -> None:
    """A run that has moved to another group gets no owner there."""


@mutant(RunActor._steps_in_progress, rule="planned_handover", workload=DRAINING_CLUSTER)
def released_during_a_step(original: Original, actor: RunActor, run: RunState) -> set[Any]:
    """An owner releases a run although it has begun one of its attempts."""
    return set()


@mutant(Handovers.movable, rule="planned_handover", workload=LONG_TASKS)
def running_task_is_handed_over(
    original: Original, handovers: Handovers, node: NodeId, kept: Any
) -> Any:
    """A node that waits for its tasks gives their runs away together with the others."""
    return original(handovers, node, ())


@mutant(SlotMigrations.may_freeze, rule="planned_handover", workload=DRAINING_CLUSTER)
def frozen_during_a_step(original: Original, migrations: SlotMigrations, slots: Any) -> bool:
    """A move of slots does not wait for the steps in progress."""
    return True


@mutant(busy_slots.free_slots, rule="planned_handover", workload=LONG_STEPS)
def busy_slots_are_moved(original: Original, live: Any, moving: Any, since_ns: int) -> Any:
    """A move gives tasks and payouts only the time of ordinary steps."""
    return tuple(moving)


@mutant(delays.begin_delay, rule="planned_handover", workload=DELAYED_MOVE)
def move_is_not_delayed(original: Original, live: Any, run: Any, wait_ns: int) -> None:
    """A move ignores the time that an owner has asked for, so a saga compensates too early."""
    original(live, run, 0)


@mutant(slots.narrow_move, rule="slot_hand_off", workload=LONG_STEPS)
def unfrozen_slots_change_their_group(
    original: Original, topology: Topology, move: SlotMove, frozen: Any, clock_ns: int
) -> SlotMove:
    """The slots that the source has left out still count as a part of the move."""
    return move


@mutant(reconciler._requests_to_finish, rule="planned_handover", workload=LONG_STEPS)
def voter_is_removed_at_once(original: Original, topology: Any, local: Any, step: Any) -> list[Any]:
    """The leader removes a running voter without asking it to finish its steps."""
    return []


@mutant(Departure._continue_waiting, rule="planned_handover", workload=LONG_STEPS)
def voter_leaves_at_once(
    original: Original, departure: Departure, wait: Any, waited_seconds: float
) -> bool:
    """A node that is being removed gives up its runs without waiting for their steps."""
    return False


@mutant(stopped_bodies.note_stopped_body, rule="planned_handover", workload=TIMEOUTS)
def balanced_after_a_timeout(original: Original, live: Any, run: Any) -> None:
    """Balancing moves a run although the body of its last attempt may still be running."""


# -- machines and zones ---------------------------------------------------------------------------


@mutant(MemberLayout._fits, rule="tolerance_is_kept", workload=MACHINES_AND_ZONES)
def processes_count_as_machines(
    original: Original, layout: MemberLayout, members: Collection[NodeId], node: NodeId, **_: bool
) -> bool:
    """A group may have two voters on one machine."""
    return node not in members


@mutant(tolerance.zone_limit, rule="tolerance_is_kept", workload=MACHINES_AND_ZONES)
def zones_ignored(original: Original, zones: Collection[str], voters: int) -> int:
    """A zone may have the majority of a group."""
    return 0


@mutant(voter_selection.next_voters, rule="tolerance_is_kept", workload=MACHINES_AND_ZONES)
def voter_is_added_before_the_swap(
    original: Original, topology: Topology, desired: Any, actual: Any, ready: frozenset[NodeId]
) -> Any:
    """A new voter joins before the old one leaves, so one machine may have two votes."""
    if ready:
        return tuple(sorted({*actual.voters, *ready}))
    return original(topology, desired, actual, ready)


@mutant(
    tolerance.wanted_failures,
    rule="tolerance_is_kept",
    test="tests/placement/test_layout.py::test_the_setting_changes_the_tolerance_in_both_directions",
)
def one_failure_is_always_enough(original: Original, topology: Topology) -> int:
    """Groups keep three voters, whatever the setting ``failures`` says."""
    return min(int(original(topology)), 1)


@mutant(
    GroupActor._measure_stall,
    rule="stalled_group_is_reported",
    workload=evolve(scripted(a_majority_cannot_write.STORY), depth=Depth.NODE),
)
def stalls_are_not_measured(original: Original, group: ExecutionGroup, status: Status) -> None:
    """A group counts as working while its voters are connected and can write."""


@mutant(
    Membership.founding,
    rule="founders_agree_on_their_level",
    test="tests/cluster/test_levels.py::test_a_slow_founder_does_not_keep_the_level_down",
)
def founders_forget_their_levels(original: Original, founder: Membership) -> Any:
    """A new cluster stays at level 1 until every founder has announced itself."""
    founding = original(founder)
    return founding and evolve(founding, greetings=())


@mutant(
    OwnerLeases._has_read_backlog,
    rule="planned_handover",
    test=(
        "tests/cluster/test_catching_up.py"
        "::test_a_woken_node_reads_its_backlog_before_it_announces_itself"
    ),
)
def woken_node_trusts_old_messages(original: Original, leases: OwnerLeases) -> bool:
    """A node that was frozen takes an outdated commit index for the present one."""
    return True


@mutant(
    CatchUp.advance,
    rule="planned_handover",
    test="tests/cluster/test_catching_up.py::test_a_node_catches_up_before_it_announces_itself",
)
def announces_before_catching_up(
    original: Original, catch_up: CatchUp, applied: int, leader_commit: int, now_ns: int
) -> bool:
    """A restarted node gets runs that it cannot see yet."""
    return True
