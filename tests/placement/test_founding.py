"""Several nodes create a cluster together."""

from flowactor.identity import NodeId
from flowactor.machine.entries import Batch
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.operations import FoundCluster
from tests.placement.cluster import Rows

FOUNDERS = ((NodeId(1), "d1", "a:1"), (NodeId(2), "d2", "b:1"), (NodeId(3), "d3", "c:1"))


def _batch(founders):
    return Batch(1, (FoundCluster(founders),), (None,))


def test_founders_are_members_of_the_first_group():
    """Founders need no admission, their group has all slots, and the planner changes nothing."""
    management = ManagementMachine(Rows())
    management.apply(1, 1, _batch(FOUNDERS))
    topology = management.topology
    assert {node: topology.nodes[node].disk for node in topology.nodes} == {
        1: "d1",
        2: "d2",
        3: "d3",
    }
    (group,) = topology.groups.values()
    assert (group.id, group.members, group.founders, group.first) == (1, (1, 2, 3), (1, 2, 3), True)
    assert set(topology.slots) == {1}
    assert [node.voter for node in topology.nodes_in_order()] == [True] * 3


def test_a_cluster_is_founded_once():
    """A second founding changes nothing and is reported as ignored."""
    management = ManagementMachine(Rows())
    management.apply(1, 1, _batch(FOUNDERS))
    before = management.digest()
    applied = management.apply(2, 1, _batch(FOUNDERS[:1]))
    assert "is founded" in applied.notices[0].reason
    assert management.digest() == before
