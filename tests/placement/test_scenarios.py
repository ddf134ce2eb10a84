"""Scenarios of topology: groups created by hand, node ids, growing and shrinking."""

import pytest

from flowactor.limits import SLOTS
from flowactor.machine.replies import Done, Rejected
from flowactor.placement.nodes import next_node_id
from flowactor.placement.operations import (
    AddMember,
    AdvanceMove,
    ChangeSettings,
    CreateGroup,
    DrainGroup,
    MoveSlots,
    RemoveMember,
    RemoveNode,
    SetMetadata,
    SplitGroup,
)
from flowactor.placement.replies import Admitted, Created
from flowactor.placement.state import Liveness, NodeState
from tests.placement.cluster import Cluster


def test_groups_by_hand(cluster):
    """An operator can create, change, describe and delete groups."""
    cluster.join(1)
    assert cluster.members() == {1: [1]}
    cluster.join(2)
    assert cluster.request(CreateGroup((1, 2, 3))) == Created(2)
    cluster.join(1)
    assert cluster.members()[2] == [1, 2, 3]
    assert cluster.request(AddMember(2, 4)) == Done()
    assert cluster.members()[2] == [1, 2, 3, 4]
    assert cluster.request(RemoveMember(2, 4)) == Done()
    assert cluster.members()[2] == [1, 2, 3]
    cluster.request(SetMetadata(2, "type", "kv"))
    cluster.request(SetMetadata(2, "region", "us-west"))
    assert cluster.topology.groups[2].metadata == (("region", "us-west"), ("type", "kv"))
    cluster.request(SetMetadata(2, "region", None))
    assert cluster.topology.groups[2].metadata == (("type", "kv"),)
    assert cluster.request(DrainGroup(2)) == Done()
    assert 2 not in cluster.topology.groups
    assert cluster.topology.has_ended(2)


@pytest.mark.parametrize(("known", "expected"), [((), 1), ((3,), 4), ((3, 5), 6), ((5, 3), 6)])
def test_the_next_node_id(cluster, known, expected):
    """The next id is one above the highest ever assigned."""
    for node in known:
        assert cluster.admit(node=node) == Admitted(node, created=True)
    assert cluster.admit("new") == Admitted(expected, created=True)
    assert next_node_id(max(known, default=0)) == expected


def test_two_joiners_at_the_same_moment(cluster):
    """Two joining nodes get different ids. One that asks again at another node gets its own."""
    assert cluster.admit("a", "host a") == Admitted(1, created=True)
    assert cluster.admit("b", "host b") == Admitted(2, created=True)
    assert cluster.admit("a", "host a") == Admitted(1, created=False)
    assert cluster.admit("b", "host b2") == Admitted(2, created=False)
    assert cluster.topology.nodes[2].address == "host b2"


def test_a_wiped_node_is_a_new_node(cluster):
    """An empty disk at the address of a silent node becomes a new node that takes the old one's
    places, and the old one is lost. At the address of a live node it is refused.
    """
    cluster.join(3)
    cluster.follow_steps()
    refused = cluster.admit("empty", "host of disk 3")
    assert isinstance(refused, Rejected)
    assert "alive" in refused.message
    cluster.declare(3, alive=False)
    assert cluster.admit("empty", "host of disk 3") == Admitted(4, created=True)
    assert cluster.topology.nodes[3].state is NodeState.LOST
    assert cluster.members() == {1: [1, 2]}
    cluster.announce(4)
    assert cluster.members() == {1: [1, 2, 4]}
    gone = cluster.admit("disk 3")
    assert isinstance(gone, Rejected)
    assert "lost for good" in gone.message


@pytest.mark.long
def test_one_to_three_to_five_to_three(cluster):
    """A cluster grows and shrinks. Its groups have as many nodes as exist, up to three."""
    cluster.join(1)
    cluster.follow_steps()
    assert cluster.members() == {1: [1]}
    cluster.join(2)
    cluster.follow_steps()
    assert cluster.members() == {1: [1, 2, 3]}
    cluster.join(2)
    cluster.follow_steps()
    assert cluster.members() == {1: [2, 3, 5], 2: [1, 2, 4]}
    assert cluster.counts() == {1: SLOTS // 2, 2: SLOTS // 2}
    for node in (4, 5):
        assert cluster.request(RemoveNode(node)) == Done()
        assert cluster.topology.nodes[node].state is NodeState.LEAVING
    cluster.follow_steps()
    assert cluster.members() == {1: [1, 2, 3], 2: [1, 2, 3]}
    assert [cluster.topology.nodes[node].state for node in (4, 5)] == [NodeState.LEFT] * 2


@pytest.mark.long
def test_one_group_to_four_and_one_drained(cluster):
    """Splits distribute the slots evenly. A drained group ends without any slot or move."""
    cluster.join(3)
    cluster.follow_steps()
    for expected in (2, 3, 4):
        assert cluster.request(SplitGroup(1)) == Created(expected)
    cluster.follow_steps()
    assert cluster.counts() == dict.fromkeys((1, 2, 3, 4), SLOTS // 4)
    version = cluster.topology.slots_version
    assert cluster.request(DrainGroup(2)) == Done()
    assert [move.source for move in cluster.topology.moves_in_order()] == [2], "one at a time"
    cluster.follow_steps()
    assert 2 not in cluster.topology.groups
    assert sorted(cluster.counts().values()) == [SLOTS // 3, SLOTS // 3, SLOTS // 3 + 1]
    assert cluster.topology.slots_version > version


@pytest.mark.long
def test_no_slot_moves_twice(cluster):
    """Two new groups are filled from the one above its share, not from each other."""
    cluster.join(3)
    cluster.follow_steps()
    cluster.request(ChangeSettings((("slots_per_move", 8),)))
    cluster.request(SplitGroup(1))
    cluster.request(SplitGroup(1))
    moved = []
    while cluster.topology.moves or not moved:
        moved += [move.slots for move in cluster.topology.moves_in_order() if move.id > len(moved)]
        cluster.follow_one_step()
    assert sorted(cluster.counts().values()) == [SLOTS // 3, SLOTS // 3, SLOTS // 3 + 1]
    slots = [slot for lot in moved for slot in lot]
    assert len(slots) == len(set(slots)) == SLOTS - SLOTS // 3 - 1


@pytest.mark.long
@pytest.mark.parametrize("pause", range(0, 40, 3))
def test_few_moves_make_groups_even(cluster, pause):
    """Groups created while slots move cost some detours, but no moves of single slots."""
    cluster.join(3)
    cluster.follow_steps()
    for _ in range(3):
        cluster.request(SplitGroup(1))
        for _ in range(pause):
            cluster.follow_one_step()
    cluster.follow_steps()
    assert cluster.counts() == dict.fromkeys((1, 2, 3, 4), SLOTS // 4)
    lots = SLOTS // cluster.topology.settings.slots_per_move
    assert cluster.topology.last_move <= lots + 8


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 2, 3])
def test_both_parts_of_a_split_are_kept(cluster, nodes):
    """However few nodes there are, the split group continues beside the new one, and ends only when
    an operator drains it.
    """
    cluster.join(nodes)
    cluster.follow_steps()
    assert cluster.request(SplitGroup(1)) == Created(2)
    cluster.follow_steps()
    assert cluster.counts() == {1: SLOTS // 2, 2: SLOTS // 2}
    assert cluster.request(DrainGroup(1)) == Done()
    cluster.follow_steps()
    assert cluster.counts() == {2: SLOTS}


def test_silent_nodes_are_replaced_in_time():
    """A suspect node keeps its places. After the configured time it is dead and replaced, and may
    come back.
    """
    cluster = Cluster(replace_after_seconds=60, shared=0)
    cluster.join(3)
    cluster.declare(3, alive=False, at=100)
    assert cluster.machine.next_due_ns == 160 * 10**9
    cluster.apply(at=159)
    assert cluster.topology.nodes[3].liveness is Liveness.SUSPECT
    cluster.apply(at=160)
    assert cluster.topology.nodes[3].liveness is Liveness.DEAD
    assert cluster.machine.next_due_ns is None
    assert cluster.members() == {1: [1, 2, 3]}, "nobody can take its place"
    cluster.join(1)
    assert cluster.members() == {1: [1, 2, 4]}
    cluster.declare(3, alive=True)
    assert cluster.members() == {1: [1, 2, 4], 2: [3]}
    cluster.check()


@pytest.mark.long
def test_a_blocked_group_does_not_stop_rebalancing(cluster):
    """A group that lost its majority during a move keeps its slots. The others are soon balanced
    among themselves.
    """
    cluster.join(3)
    cluster.follow_steps()
    cluster.request(ChangeSettings((("balanced", 0),)))
    for _ in range(3):
        cluster.request(SplitGroup(1))
    cluster.follow_steps()
    cluster.request(MoveSlots(tuple(range(200)), 2))
    cluster.follow_steps()
    cluster.request(ChangeSettings((("balanced", 1),)), at=10)
    assert [move.source for move in cluster.topology.moves_in_order()] == [1]
    due_ns = cluster.machine.next_due_ns
    assert due_ns == 20 * 10**9
    cluster.apply(at=20)
    for _ in range(1000):
        going = [move for move in cluster.topology.moves_in_order() if move.source != 1]
        if not going:
            break
        cluster.apply(AdvanceMove(going[0].id, going[0].phase))
    counts = cluster.counts()
    assert (counts[1], counts[2], counts[4]) == (SLOTS - 200, 100, 100)
