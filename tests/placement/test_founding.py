"""Several nodes create a cluster together."""

import pytest

from flowactor.identity import NodeId
from flowactor.limits import LEVEL
from flowactor.machine.entries import Batch
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.operations import AnnounceMember, FoundCluster
from flowactor.placement.state import ZONE_LABEL
from flowactor.placement.tolerance import needed_zones, wanted_failures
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


@pytest.mark.parametrize("zones", ["", "a", "abc", "aab", "aaabc", "aabbc", "aabbcc", "aaaabbc"])
def test_greetings_give_the_cluster_that_announcements_would(zones):
    """It has the same level and the same planned tolerance, of machines and of zones."""
    named = list(enumerate(zones or [""] * 5, 1))
    founders = tuple((node, f"d{node}", f"h:{node}") for node, _ in named)
    greeted, announced = ManagementMachine(Rows()), ManagementMachine(Rows())
    founding = FoundCluster(founders, tuple((LEVEL, zone) for _, zone in named))
    greeted.apply(1, 1, Batch(1, (founding,), (None,)))
    announced.apply(1, 1, _batch(founders))
    for node, zone in named:
        labels = ((ZONE_LABEL, zone),) if zone else ()
        member = AnnounceMember(node, f"d{node}", 0, "i", f"h:{node}", LEVEL, labels)
        announced.apply(1 + node, 1, Batch(1, (member,), (None,)))

    def plan(topology):
        groups = [each.members for each in topology.groups.values() if each.is_active]
        shapes = {(len(each), bool(needed_zones(topology, each))) for each in groups}
        return topology.feature_level, wanted_failures(topology), shapes

    assert plan(greeted.topology) == plan(announced.topology)
