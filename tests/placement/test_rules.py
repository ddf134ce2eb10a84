"""The rules one by one: fences, refusals, moves, roles, and the steps of the reconciler."""

import pytest

from flowactor.errors import StorageRefused
from flowactor.levels import MOVES_AFTER_A_SPLIT, PATIENT_HANDOVERS
from flowactor.limits import SLOTS
from flowactor.machine.replies import Done, Rejected
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.notices import (
    GroupsChanged,
    MovesChanged,
    NodesChanged,
    OperationIgnored,
    SettingsChanged,
    SlotsChanged,
)
from flowactor.placement.operations import (
    AbortMove,
    AddMember,
    AdvanceMove,
    AnnounceMember,
    ChangeSettings,
    CreateGroup,
    DeclareLiveness,
    DrainGroup,
    ManagementRequest,
    MoveMember,
    MoveSlots,
    PinNode,
    PlacementPolicy,
    RemoveMember,
    RemoveNode,
    ReportGroup,
    SetMetadata,
    SetPlacement,
    SizeMove,
    SplitGroup,
)
from flowactor.placement.reconciler import (
    ChangeMembership,
    CloseReplica,
    HandOverLeadership,
    LocalGroup,
    OpenReplica,
    ProposeOperation,
    steps_for_group_leader,
    steps_for_management_leader,
    steps_for_node,
)
from flowactor.placement.state import GroupMembers, Liveness, NodeState
from flowactor.placement.terms import MovePhase, Pin
from flowactor.placement.voter_selection import desired_management_configuration, next_membership
from tests.placement.cluster import Cluster, Rows


@pytest.fixture
def settled(cluster):
    """Three nodes, and group 1 with a leader that reports."""
    cluster.join(3)
    cluster.follow_steps()
    return cluster


@pytest.fixture
def moving(settled):
    """A second group, and move 1, which brings slot 7 there."""
    settled.request(ChangeSettings((("balanced", 0),)))
    settled.request(SplitGroup(1))
    settled.report(2)
    assert settled.request(MoveSlots((7,), 2)) == Done()
    return settled


def ignored(applied):
    return [notice for notice in applied.notices if isinstance(notice, OperationIgnored)]


# -- once, and never late -------------------------------------------------------------------------


def test_a_request_is_applied_once(settled):
    """A repeated sequence gets the first reply and creates no second group."""
    request = ManagementRequest("s", 99, 99, SplitGroup(1))
    first = settled.apply(request)
    assert settled.apply(request).replies == first.replies
    assert sorted(settled.topology.groups) == [1, 2]


def test_liveness_counts_in_its_term_and_epoch_only(settled):
    """A declaration with another term or epoch, or a repeated one, changes nothing."""
    assert ignored(settled.apply(DeclareLiveness(2, 1, 0, False), term=2))
    assert ignored(settled.apply(DeclareLiveness(2, 1, 7, False)))
    assert ignored(settled.apply(DeclareLiveness(9, 1, 0, False)))
    assert settled.declare(2, alive=False).notices == (NodesChanged((2,)),)
    assert ignored(settled.apply(DeclareLiveness(2, 1, 0, True)))
    assert settled.topology.nodes[2].liveness is Liveness.SUSPECT


def test_a_late_announcement_changes_nothing(settled):
    """An older announcement does not overwrite a newer one."""
    old = AnnounceMember(2, "disk 2", 1, "late", "old address", 1)
    settled.announce(2, incarnation="second", address="new address")
    assert ignored(settled.apply(old))
    assert settled.topology.nodes[2].address == "new address"
    assert ignored(settled.announce(2, disk="another"))


@pytest.mark.parametrize("back", ["term", "index", "configuration_index", "version"])
def test_a_stale_report_changes_nothing(settled, back):
    """A report that is behind in any field, or that repeats the last, is ignored."""
    settled.report(1, term=5, index=50, configuration_index=40, version=9)
    known = settled.topology.reports[1]
    again = {"term": 5, "index": 50, "configuration_index": 40, "version": 9}
    assert ignored(settled.report(1, **again))
    assert ignored(settled.report(1, **(again | {"voters": (1,)} | {back: 3})))
    assert settled.topology.reports[1] == known
    assert ignored(settled.apply(ReportGroup(8, 1, 1, 1, 1, (1,), ())))


def test_notices_name_what_changed(settled):
    """An apply names the changed nodes, groups and moves, and the new version of the slot table."""
    applied = settled.apply()
    assert applied.notices == ()
    settled.request(SplitGroup(1))
    version = settled.topology.slots_version
    assert settled.report(2).notices == (GroupsChanged((2,)), MovesChanged((1,)))
    settled.apply(AdvanceMove(1, MovePhase.FREEZE))
    copied = settled.apply(AdvanceMove(1, MovePhase.COPY))
    assert copied.notices == (MovesChanged((1,)), SlotsChanged(version + 1))
    assert (
        SettingsChanged()
        in settled.apply(
            ManagementRequest("s", 50, 50, ChangeSettings((("split_size", 2),)))
        ).notices
    )


# -- moves ----------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_move_goes_through_its_phases(moving):
    """The table changes once, when everything is copied. A report counts only in its own phase."""
    topology = moving.topology
    version = topology.slots_version
    for phase, home in [
        (MovePhase.FREEZE, 1),
        (MovePhase.COPY, 1),
        (MovePhase.ACTIVATE, 2),
        (MovePhase.FORGET, 2),
    ]:
        assert topology.moves[1].phase is phase
        assert topology.group_of(7) == home
        for other in MovePhase:
            if other is not phase:
                assert ignored(moving.apply(AdvanceMove(1, other)))
        moving.apply(AdvanceMove(1, phase))
    assert not topology.moves
    assert topology.slots_version == version + 1
    assert topology.slot_versions[7] == version + 1
    assert ignored(moving.apply(AdvanceMove(1, MovePhase.FREEZE)))


def test_a_move_is_aborted_before_activation_only(moving):
    """Until the table has changed, an abort makes the source thaw and the target discard. After
    that it is refused.
    """
    moving.apply(AdvanceMove(1, MovePhase.FREEZE))
    assert moving.request(AbortMove(1)) == Done()
    assert moving.topology.moves[1].phase is MovePhase.THAW
    assert ignored(moving.apply(AdvanceMove(1, MovePhase.COPY)))
    assert moving.request(MoveSlots((7,), 2)).code == "AlreadyExists"
    moving.apply(AdvanceMove(1, MovePhase.THAW))
    assert moving.request(MoveSlots((7,), 2)) == Done()
    moving.apply(AdvanceMove(1, MovePhase.DISCARD))
    moving.apply(AdvanceMove(2, MovePhase.FREEZE))
    moving.apply(AdvanceMove(2, MovePhase.COPY))
    assert moving.request(AbortMove(2)).code == "AlreadyClosed"
    assert moving.request(AbortMove(1)).code == "NotFound"
    assert moving.topology.group_of(7) == 2


def test_busy_slots_do_not_hold_up_later_portions(settled):
    """They join the slots that wait for their turn, so the next portion has free slots too."""
    for node in (1, 2, 3):
        settled.announce(node, feature_level=PATIENT_HANDOVERS)
    settled.request(ChangeSettings((("balanced", 0),)))
    settled.request(SplitGroup(1))
    settled.report(2)
    assert settled.request(MoveSlots((5, 6, 7, 8), 2)) == Done()
    settled.apply(SizeMove(1, 2))
    settled.apply(AdvanceMove(1, MovePhase.FREEZE, slots=(6,)))
    assert [move.slots for move in settled.topology.moves_in_order()] == [(6,), (5, 7, 8)]


def test_a_draining_group_receives_no_slots(moving):
    """Moves to a group are aborted when it starts to drain. Then the group ends."""
    moving.apply(AdvanceMove(1, MovePhase.FREEZE))
    assert moving.request(DrainGroup(2)) == Done()
    assert moving.topology.moves[1].phase is MovePhase.THAW
    moving.follow_steps()
    assert moving.counts() == {1: SLOTS}


def test_slots_can_be_moved_right_after_a_split(settled):
    """The refusal is temporary. Balancing may move some of the slots there meanwhile. Only slots on
    their way elsewhere are refused.
    """
    for node in (1, 2, 3):
        settled.announce(node, feature_level=MOVES_AFTER_A_SPLIT)
    settled.request(SplitGroup(1))
    assert settled.request(MoveSlots((7,), 2)).code == "Overloaded"
    settled.report(2)
    [move] = settled.topology.moves.values()
    assert (move.source, move.target) == (1, 2)
    first, *_ = move.slots
    staying = next(slot for slot in range(SLOTS) if slot not in move.slots)
    assert settled.request(MoveSlots((first,), 2)) == Done(changed=False)
    assert settled.request(MoveSlots((first,), 1)).code == "AlreadyExists"
    assert settled.request(MoveSlots((first, staying), 2)) == Done()
    assert settled.topology.moves[2].slots == (staying,)
    settled.request(AbortMove(1))
    assert settled.request(MoveSlots((first,), 2)).code == "AlreadyExists"


def test_a_group_without_leader_gets_no_slots(settled):
    """Slots wait until the new group reports enough voters."""
    settled.request(SplitGroup(1))
    assert not settled.topology.moves
    assert settled.request(MoveSlots((7,), 2)).code == "InvalidInput"
    settled.report(2, voters=(1,), learners=(2, 3))
    assert not settled.topology.moves
    settled.report(2)
    assert [move.source for move in settled.topology.moves_in_order()] == [1]


# -- refusals -------------------------------------------------------------------------------------

REFUSED = [
    (RemoveNode(9), "NotFound", "no node 9; `members list` names them"),
    (PinNode(9, Pin.VOTER), "NotFound", "no node 9; `members list` names them"),
    (CreateGroup(()), "InvalidInput", "1 to 6 different nodes"),
    (CreateGroup((1, 1)), "InvalidInput", "different"),
    (CreateGroup((1, 9)), "NotFound", "no node 9"),
    (SplitGroup(9), "NotFound", "group 9 is unknown"),
    (DrainGroup(1), "InvalidInput", "create another first"),
    (AddMember(1, 9), "NotFound", "no node 9"),
    (RemoveMember(1, 9), "NotFound", "not in group 1"),
    (MoveMember(1, 1, 9), "NotFound", "no node 9"),
    (SetMetadata(1, "", "x"), "InvalidInput", "1 to"),
    (SetMetadata(1, "x", "y" * 100_000), "InvalidInput", "at most"),
    (MoveSlots((), 1), "InvalidInput", "from 0 to 1023"),
    (MoveSlots((SLOTS,), 1), "InvalidInput", "from 0 to 1023"),
    (MoveSlots((1,), 9), "NotFound", "no active group 9; `groups list` names them"),
    (AbortMove(1), "NotFound", "no move 1"),
    (ChangeSettings((("colour", 1),)), "InvalidInput", "there are: group_size_target"),
    (ChangeSettings((("shared", 2),)), "InvalidInput", "0 (no) or 1 (yes)"),
    (ChangeSettings((("group_size_max", 3),)), "InvalidInput", "must hold"),
    (ChangeSettings((("split_size", 5),)), "InvalidInput", "both parts"),
    (ChangeSettings((("slots_per_move", 0),)), "InvalidInput", "at least 1"),
    (ChangeSettings((("slots_per_move", 2**70),)), "InvalidInput", "from 0 to"),
]


def test_an_impossible_command_is_refused_with_the_reason(settled):
    """The refusal names the reason. Nothing changes except the session."""
    before = list(settled.topology.groups.items()), dict(settled.topology.nodes)
    for body, code, words in REFUSED:
        reply = settled.request(body)
        assert isinstance(reply, Rejected), body
        assert reply.code == code
        assert words in reply.message
        assert (list(settled.topology.groups.items()), dict(settled.topology.nodes)) == before


def test_a_node_that_cannot_be_admitted_is_told_why(settled):
    """Taken ids, missing names and old versions are refused."""
    assert settled.admit("x", node=2).code == "AlreadyExists"
    assert settled.admit("disk 2", node=3).code == "AlreadyExists"
    assert settled.admit("x", node=-1).code == "InvalidInput"
    assert settled.admit("x" * 2000).code == "InvalidInput"
    for node in (1, 2, 3):
        settled.announce(node, feature_level=2, labels=(("zone", "a"),))
    assert settled.topology.feature_level == 2
    refused = settled.admit("x")
    assert "upgrade it first" in refused.message
    settled.announce(1, feature_level=1)
    assert settled.topology.feature_level == 2, "it never falls"


def test_nodes_leave_or_are_removed():
    """A live node leaves once no group needs it. A silent one is removed at once. The last node,
    and the only one with a group's data, stay.
    """
    cluster = Cluster(shared=0)
    cluster.join(1)
    assert cluster.request(RemoveNode(1)).code == "InvalidInput"
    cluster.follow_steps()
    cluster.join(1)
    cluster.follow_steps()
    cluster.request(RemoveMember(1, 2))
    cluster.declare(1, alive=False)
    assert "Start it again" in cluster.request(RemoveNode(1)).message
    cluster.declare(1, alive=True)
    assert cluster.request(RemoveNode(2)) == Done()
    assert cluster.topology.nodes[2].state is NodeState.LEAVING
    cluster.follow_steps()
    assert cluster.topology.nodes[2].state is NodeState.LEFT
    assert cluster.request(RemoveNode(2)) == Done(changed=False)
    cluster.join(1)
    cluster.declare(3, alive=False)
    assert cluster.request(RemoveNode(3)) == Done()
    assert cluster.topology.nodes[3].state is NodeState.REMOVED
    assert ignored(cluster.declare(3, alive=True))
    assert ignored(cluster.apply(AnnounceMember(3, "disk 3", 1, "again", "a", 1)))
    cluster.check()


def test_what_an_operator_placed_stays(settled):
    """The planner does not change the members of a placed group until it is given back."""
    settled.join(1)
    settled.request(MoveMember(1, 3, 4))
    settled.request(RemoveMember(1, 2))
    assert settled.members()[1] == [1, 4]
    settled.join(2)
    assert settled.members()[1] == [1, 4]
    assert settled.request(SetPlacement(1, PlacementPolicy.PLANNER)) == Done()
    assert len(settled.members()[1]) == 3


def test_a_group_whose_founders_are_gone_ends(settled):
    """A group that never had a leader and cannot get one ends if it has no slots."""
    settled.join(1)
    assert settled.request(CreateGroup((4,))).group == 3
    settled.declare(4, alive=False)
    assert settled.request(RemoveNode(4)) == Done()
    assert 3 not in settled.topology.groups


# -- roles ----------------------------------------------------------------------------------------


@pytest.mark.long
def test_voters_are_odd_few_and_stable():
    """There are up to five voters, an odd number. New nodes and short silences do not change them;
    pins do.
    """
    cluster = Cluster(replace_after_seconds=60)
    voters = []
    for _ in range(7):
        cluster.join(1)
        voters.append(desired_management_configuration(cluster.topology).voters)
    assert voters[:4] == [(1,), (1,), (1, 2, 3), (1, 2, 3)]
    assert voters[4:] == [(1, 2, 3, 4, 5)] * 3
    cluster.declare(2, alive=False, at=1000)
    assert desired_management_configuration(cluster.topology).voters == (1, 2, 3, 4, 5)
    cluster.apply(at=1060)
    assert desired_management_configuration(cluster.topology).voters == (1, 3, 4, 5, 6)
    cluster.declare(2, alive=True)
    assert desired_management_configuration(cluster.topology).voters == (1, 3, 4, 5, 6)
    cluster.request(PinNode(7, Pin.VOTER))
    cluster.request(PinNode(1, Pin.LEARNER))
    desired = desired_management_configuration(cluster.topology)
    assert desired == GroupMembers((2, 3, 4, 5, 7), (1, 6))
    for node in (2, 3, 4, 5):
        assert cluster.request(PinNode(node, Pin.VOTER)) == Done()
    assert "unpin one" in cluster.request(PinNode(6, Pin.VOTER)).message
    cluster.check()


def test_the_last_possible_voter_cannot_become_a_learner(settled):
    """The last node that may vote cannot be pinned as a learner."""
    settled.request(PinNode(1, Pin.LEARNER))
    settled.request(PinNode(2, Pin.LEARNER))
    assert "pin another node as a voter first" in settled.request(PinNode(3, Pin.LEARNER)).message


def test_members_change_one_at_a_time_and_safely():
    """Nodes are added as learners and promoted after catching up; then the surplus is removed.
    There is always a live majority.
    """
    everybody = frozenset({1, 2, 3, 4})
    actual, way = GroupMembers((1, 2, 3)), []
    while step := next_membership(GroupMembers((1, 2, 4)), actual, everybody, everybody):
        way.append(step)
        actual = step
    assert way == [
        GroupMembers((1, 2, 3), (4,)),
        GroupMembers((1, 2, 3, 4)),
        GroupMembers((1, 2, 4)),
    ]
    waiting = GroupMembers((1, 2, 3), (4,))
    assert next_membership(GroupMembers((1, 2, 4)), waiting, everybody, frozenset({1})) is None
    alone = frozenset({1, 4})
    assert next_membership(GroupMembers((1, 4)), GroupMembers((1, 2, 3)), alone, alone) == waiting
    assert next_membership(GroupMembers((1, 4)), waiting, alone, alone) is None, (
        "2 of 4 is no quorum"
    )
    assert next_membership(GroupMembers(), actual, everybody, everybody) is None
    near = frozenset({1, 2})
    assert next_membership(GroupMembers((1, 3)), GroupMembers((1, 2, 3)), near, near) is None
    shrinking = GroupMembers((1,)), GroupMembers((1, 2))
    assert next_membership(*shrinking, frozenset({1, 2}), frozenset()) == GroupMembers((1,))
    gone = GroupMembers((1,)), GroupMembers((1,), (2,)), frozenset({1, 2}), frozenset({1})
    assert next_membership(*gone, patient=True) is None
    assert next_membership(*gone) == GroupMembers((1,))


# -- steps ----------------------------------------------------------------------------------------


def founding(_):
    """The configuration of a replica whose log contains only that of its founders."""
    return (0, 0)


def local(group, configuration, **more):
    members = frozenset(configuration.members)
    return LocalGroup(1, group, 1, 9, configuration, 9, False, members, members, **more)


def test_a_leader_transfers_leadership_before_it_is_removed(settled):
    """A leader does not remove itself; its successor does."""
    settled.join(1)
    settled.request(MoveMember(1, 1, 4))
    full = GroupMembers((1, 2, 3, 4))
    steps = steps_for_group_leader(settled.topology, local(1, full))
    assert steps[0] == HandOverLeadership(1, 2)
    heir = LocalGroup(2, 1, 2, 9, full, 9, False, full.members, full.members)
    steps = steps_for_group_leader(settled.topology, heir)
    assert steps[0] == ChangeMembership(1, GroupMembers((2, 3, 4)))


def test_a_leader_reports_nothing_while_a_configuration_changes(settled):
    """A leader with an unfinished change neither starts another nor reports."""
    settled.join(1)
    settled.request(AddMember(1, 4))
    members = frozenset({1, 2, 3, 4})
    changing = LocalGroup(1, 1, 7, 99, GroupMembers((1, 2, 3)), 9, True, members, members)
    assert steps_for_group_leader(settled.topology, changing) == ()


@pytest.mark.parametrize(
    ("known", "actual", "at_once"),
    [(0, 501, True), (0, 48, False), (2, 0, False), (2000, 1001, False), (2000, 999, True)],
)
def test_the_size_of_a_group_is_reported_once_it_settles(settled, known, actual, at_once):
    """A large change by more than half is reported at once, another one when the size has settled,
    and none twice.
    """
    settled.report(1, configuration_index=9, runs=known)

    def reported_sizes(runs, **more):
        report = settled.topology.reports[1]
        local = LocalGroup(1, 1, report.term, 99, report.configuration, 9, runs=runs, **more)
        return len(steps_for_group_leader(settled.topology, local))

    assert reported_sizes(actual) == at_once
    assert reported_sizes(actual, settled=True) == 1
    assert reported_sizes(known, settled=True) == reported_sizes(known) == 0


def test_a_replica_is_closed_after_its_leaders_report(settled):
    """A node keeps the replica of a group that it must leave until a leader that knew of it reports
    a configuration without the node. Replicas of ended groups are closed at once, those of future
    groups are kept.
    """
    settled.join(1)
    settled.request(MoveMember(1, 3, 4))
    topology = settled.topology
    assert steps_for_node(topology, 3, frozenset({1, 2}), founding) == ()
    settled.report(1, version=topology.groups[1].version, voters=(1, 2, 3, 4))
    assert steps_for_node(topology, 3, frozenset({1, 2}), founding) == ()
    settled.report(1)
    assert steps_for_node(topology, 3, frozenset({1, 2}), founding) == (CloseReplica(1),)
    assert steps_for_node(topology, 4, frozenset({9}), founding)[0] == OpenReplica(
        1, (1,), False, True
    )
    settled.request(CreateGroup((4,)))
    settled.request(DrainGroup(3))
    assert CloseReplica(3) in steps_for_node(topology, 4, frozenset({1, 2, 3}), founding)


def test_a_replica_stays_while_a_leader_may_yet_add_it(settled):
    """A report by a leader that did not know of the change does not close a replica."""
    settled.join(1)
    settled.request(AddMember(1, 4))
    settled.request(RemoveMember(1, 4))
    assert steps_for_node(settled.topology, 4, frozenset({1, 2}), founding) == ()
    settled.report(1)
    assert steps_for_node(settled.topology, 4, frozenset({1, 2}), founding) == (CloseReplica(1),)


def test_a_replica_newer_than_the_report_stays(settled):
    """A lagging node reads of its removal after its replica has become a member again, by an entry
    newer than the report, committed or not. It may have acknowledged entries, so it stays. An entry
    that no later leader has does not count, nor does a replica that is being opened or closed.
    """
    settled.join(1)
    settled.request(MoveMember(1, 3, 4))
    settled.report(1, term=5, index=462)
    topology, replicas = settled.topology, frozenset({1, 2})
    for newer in ((5, 463), (6, 400), None):
        assert steps_for_node(topology, 3, replicas, lambda _, newer=newer: newer) == ()
    for older in ((5, 462), (4, 9000), (0, 0)):
        steps = steps_for_node(topology, 3, replicas, lambda _, older=older: older)
        assert steps == (CloseReplica(1),)


def test_a_founder_comes_back_as_a_joiner(settled):
    """A founder that was removed does not act as one when it is added again."""
    settled.join(1)
    assert settled.topology.groups[1].founders == (1,)
    settled.request(MoveMember(1, 1, 4))
    settled.report(1)
    settled.request(MoveMember(1, 4, 1))
    steps = steps_for_node(settled.topology, 1, frozenset({2}), founding)
    assert steps == (OpenReplica(1, (1,), as_founder=False, all_slots=True),)


def test_the_management_leader_declares_silent_nodes(settled):
    """Silence and its end are declared once each, and never for a node that was removed."""
    topology = settled.topology
    known = local(0, GroupMembers((1, 2, 3)))
    steps = steps_for_management_leader(topology, known, frozenset({2}))
    assert ProposeOperation(DeclareLiveness(2, 1, 0, False)) in steps
    settled.declare(2, alive=False)
    steps = steps_for_management_leader(topology, known, frozenset())
    assert ProposeOperation(DeclareLiveness(2, 1, 1, True)) in steps


# -- rows -----------------------------------------------------------------------------------------


def test_rows_of_another_schema_are_refused(settled):
    """State of a newer schema is refused."""
    rows = Rows()
    rows.write(settled.flush())
    key = ("management",)
    rows.tables["meta"][key] = (99, *rows.tables["meta"][key][1:])
    with pytest.raises(StorageRefused, match="schema 99"):
        ManagementMachine(rows)


def test_only_rows_that_changed_are_written(moving):
    """A report writes the row of its group and that of the clock, and no other."""
    moving.flush()
    moving.report(2, runs=5)
    assert [write.table for write in moving.flush()] == ["reports"]
    assert moving.flush() == []
