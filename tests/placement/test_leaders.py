"""The choice of preferred leaders."""

from collections import Counter
from itertools import product

from hypothesis import given
from hypothesis import strategies as st

from flowactor.placement.leaders import preferred_leaders
from flowactor.placement.state import (
    MACHINE_LABEL,
    GroupRecord,
    Liveness,
    NodeRecord,
    NodeState,
    Topology,
)


def topology_of(groups, changed=None):
    nodes = {node for members in groups for node in members}
    return Topology(
        nodes={
            node: NodeRecord(node, "", "", NodeState.MEMBER, **(changed or {}).get(node, {}))
            for node in nodes
        },
        groups={
            key: GroupRecord(key, tuple(sorted(members)), ())
            for key, members in enumerate(groups, 1)
        },
    )


def unevenness(leaders):
    return sum(count**2 for count in Counter(leaders).values())


@given(st.lists(st.sets(st.integers(1, 6), min_size=1, max_size=3), min_size=2, max_size=6))
def test_no_choice_is_more_even(groups):
    """Each group gets one of its members, and trying all combinations finds nothing better."""
    leaders = preferred_leaders(topology_of(groups))
    assert all(leaders[key] in members for key, members in enumerate(groups, 1))
    assert unevenness(leaders.values()) == min(map(unevenness, product(*groups)))


def test_only_a_long_absence_changes_the_choice():
    """A restart moves no other leader, but a node that counts as dead is passed over."""
    groups = [{1, 2, 3}] * 3
    silent = topology_of(groups, {1: {"liveness": Liveness.SUSPECT}})
    assert preferred_leaders(silent) == preferred_leaders(topology_of(groups))
    dead = topology_of(groups, {1: {"liveness": Liveness.DEAD}})
    assert set(preferred_leaders(dead).values()) == {2, 3}


def test_leaders_are_spread_over_machines_too():
    """Three machines have six processes each, and every process is in one group."""
    labels = {n: {"labels": ((MACHINE_LABEL, str((n - 1) // 6 * 6 + 1)),)} for n in range(1, 19)}
    topology = topology_of([{n, n + 6, n + 12} for n in range(1, 7)], labels)
    leaders = preferred_leaders(topology).values()
    assert Counter(topology.nodes[node].machine for node in leaders) == {1: 2, 7: 2, 13: 2}


def test_a_single_group_keeps_its_leader():
    """A transfer would gain nothing."""
    assert preferred_leaders(topology_of([{1, 2, 3}])) == {}
