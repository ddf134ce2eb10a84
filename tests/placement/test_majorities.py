"""No node is removed while a group needs it for a majority."""

import pytest

from flowactor.machine.replies import Done, Rejected
from flowactor.placement.operations import AddMember, CreateGroup, RemoveMember, RemoveNode
from flowactor.placement.replies import Admitted
from flowactor.placement.state import MANAGEMENT_GROUP, NodeState
from tests.placement.cluster import Cluster


def cluster_of(nodes):
    """Return a cluster in its desired state."""
    cluster = Cluster()
    cluster.join(nodes)
    cluster.follow_steps()
    return cluster


def refused(reply, *words):
    return isinstance(reply, Rejected) and all(word in reply.message for word in words)


def states(cluster, *nodes):
    return [cluster.topology.nodes[node].state for node in nodes]


def test_one_of_two_nodes_is_not_removed_while_silent():
    """Its disk is half of the group: it must be started again, and may then leave."""
    cluster = cluster_of(2)
    cluster.declare(2, alive=False)
    groups = dict(cluster.topology.groups)
    assert refused(cluster.request(RemoveNode(2)), "group 1, with 1024 slots", "Start it again")
    assert cluster.topology.groups == groups
    cluster.declare(2, alive=True)
    assert cluster.request(RemoveNode(2)) == Done()
    cluster.follow_steps()
    assert states(cluster, 2) == [NodeState.LEFT]
    assert cluster.members() == {1: [1]}


@pytest.mark.long
def test_two_silent_nodes_of_three_are_not_removed():
    """Neither can be removed, in any order. Once one is back, the other can."""
    cluster = cluster_of(5)
    assert cluster.members()[1] == [2, 3, 5]
    cluster.declare(3, alive=False)
    cluster.declare(5, alive=False)
    assert refused(cluster.request(RemoveNode(3)), "group 1", "only 2 would be left", "or node 5")
    assert refused(cluster.request(RemoveNode(5)), "group 1", "only 2 would be left", "or node 3")
    cluster.declare(3, alive=True)
    assert cluster.request(RemoveNode(5)) == Done()
    cluster.declare(3, alive=False)
    assert refused(cluster.request(RemoveNode(3)), "only 2 would be left")
    assert states(cluster, 3, 5) == [NodeState.MEMBER, NodeState.REMOVED]
    cluster.check()


def test_a_leaving_node_that_died_keeps_its_vote():
    """A node that died while leaving a group counts as a voter until a leader reports the group
    without it.
    """
    cluster = cluster_of(2)
    assert cluster.request(RemoveNode(2)) == Done()
    assert cluster.members() == {1: [1]}
    cluster.declare(2, alive=False)
    assert refused(cluster.request(RemoveNode(2)), "group 1")
    cluster.report(1)
    assert states(cluster, 2) == [NodeState.LEFT]


def test_nobody_leaves_before_the_management_group_reported():
    """Until its first report, any leaving node may still be one of its voters. A cluster at level 1
    did not wait, and goes on like that.
    """
    for level, state in ((1, NodeState.LEFT), (2, NodeState.LEAVING)):
        cluster = cluster_of(2)
        for node in (1, 2):
            cluster.announce(node, feature_level=level, incarnation="upgraded")
        assert cluster.topology.feature_level == level
        assert MANAGEMENT_GROUP not in cluster.topology.reports
        assert cluster.request(RemoveNode(2)) == Done()
        cluster.follow_steps()
        assert states(cluster, 2) == [state]
    cluster.report(MANAGEMENT_GROUP, voters=(1, 2))
    assert states(cluster, 2) == [NodeState.LEAVING]
    cluster.report(MANAGEMENT_GROUP, voters=(1,))
    assert states(cluster, 2) == [NodeState.LEFT]


@pytest.mark.parametrize("learns", [False, True], ids=["not yet a member", "a learner"])
def test_a_possible_voter_counts_as_a_voter(learns):
    """The leader may have changed the members and died before its report. Once the node is removed
    from the plan and from the reported members, it can be removed from the cluster.
    """
    cluster = cluster_of(1)
    cluster.join(1)
    if learns:
        cluster.report(1, voters=(1,), learners=(2,))
    cluster.declare(2, alive=False)
    assert refused(cluster.request(RemoveNode(2)), "of its voters 1, 2 only 1 would be left")
    cluster.request(RemoveMember(1, 2))
    assert refused(cluster.request(RemoveNode(2)), "group 1")
    cluster.report(1)
    cluster.request(RemoveNode(2))
    assert states(cluster, 2) == [NodeState.REMOVED]


def test_a_node_that_may_have_become_a_voter_has_not_left():
    """A membership change in progress may have made a leaving node a voter. It has left only when
    the group's leader reports that it knows of the removal.
    """
    cluster = cluster_of(1)
    cluster.join(1)
    assert cluster.request(RemoveNode(2)) == Done()
    assert cluster.members() == {1: [1]}
    assert states(cluster, 2) == [NodeState.LEAVING]
    cluster.report(1)
    assert states(cluster, 2) == [NodeState.LEFT]


def test_the_management_group_needs_a_majority_too():
    """Its voters are those that its leader reports, including those that are to be replaced."""
    cluster = cluster_of(3)
    cluster.report(MANAGEMENT_GROUP, voters=(1, 2, 3))
    for node in (1, 2, 3):
        cluster.request(RemoveMember(1, node))
    assert cluster.members()[1] == [3]
    cluster.report(1)
    cluster.declare(1, alive=False)
    assert cluster.request(RemoveNode(1)) == Done()
    cluster.declare(2, alive=False)
    assert refused(cluster.request(RemoveNode(2)), "the management group", "Start it again")


def test_an_empty_disk_does_not_cost_a_majority():
    """An empty directory may be a volume that is not mounted. It is refused at the old address, and
    becomes a new node at another.
    """
    cluster = cluster_of(2)
    cluster.declare(2, alive=False)
    reply = cluster.admit("empty", "host of disk 2")
    assert refused(reply, "group 1, with 1024 slots", "another address")
    assert reply.code == "Refused"
    assert states(cluster, 2) == [NodeState.MEMBER]
    assert cluster.admit("empty", "elsewhere") == Admitted(3, created=True)
    assert states(cluster, 2) == [NodeState.MEMBER]


@pytest.mark.long
def test_an_unused_group_ends_with_its_only_voter():
    """The only voter of a group without slots can be removed, and the group gets no slots
    afterwards.
    """
    cluster = cluster_of(5)
    assert cluster.request(CreateGroup((3,))).group == 3
    cluster.follow_steps()
    assert cluster.counts()[3] == 0
    cluster.request(AddMember(2, 3))
    cluster.declare(3, alive=False)
    assert cluster.request(RemoveNode(3)) == Done()
    assert 3 not in cluster.topology.groups
