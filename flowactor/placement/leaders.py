"""Chooses a preferred leader for each execution group, so that leaders are spread evenly.

A leader does more work than a follower, and elections alone would crowd the leaders on the nodes
that have been up longest. Every node computes the same choice from the layout. The choice ignores
short absences, so a restart moves only the leaderships of the restarted node, there and back.

Groups are assigned one at a time, along augmenting paths as in bipartite matching. Suppose that
group A has the members 1 and 2 and was given to node 1, and that only node 1 can lead group B.
``_ways_to_lead`` finds that node 2 could take A from node 1. ``preferred_leaders`` follows this
chain backward: node 2 gets A, and node 1 gets B.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from flowactor.identity import GroupId, NodeId
from flowactor.placement.state import Liveness, NodeState, Topology


def preferred_leaders(topology: Topology) -> dict[GroupId, NodeId]:
    """Return a member of each group, such that the nodes lead as equal numbers of groups as the
    layout allows. Machines break ties. Empty if there is only one group, and nothing to spread.
    """
    able = {
        node.id
        for node in topology.nodes.values()
        if node.state is NodeState.MEMBER and node.liveness is not Liveness.DEAD
    }
    choices = {
        group.id: members
        for group in topology.groups_in_order()
        if group.is_active and (members := [node for node in group.members if node in able])
    }
    if len(choices) <= 1:
        return {}
    led: dict[NodeId, list[GroupId]] = {node: [] for node in able}
    nodes = topology.nodes
    led_by_machine = Counter[NodeId]()
    for group in choices:
        ways = _ways_to_lead(group, choices, led)
        node = min(ways, key=lambda each: (len(led[each]), led_by_machine[nodes[each].machine]))
        led_by_machine[nodes[node].machine] += 1
        # The chain ends with node 0. Only its first node leads one more group than before.
        while node:
            taken, previous = ways[node]
            led[node].append(taken)
            if previous:
                led[previous].remove(taken)
            node = previous
    return {group: node for node, groups in led.items() for group in groups}


def _ways_to_lead(
    group: GroupId, choices: Mapping[GroupId, Sequence[NodeId]], led: Mapping[NodeId, list[GroupId]]
) -> dict[NodeId, tuple[GroupId, NodeId]]:
    """Return the nodes that could lead one more group, nearest first: the members of ``group``, and
    the nodes that could relieve them of another group. Each has the group that it would take, and
    the node that it would take it from, or 0.
    """
    ways = dict.fromkeys(choices[group], (group, NodeId(0)))
    reached = list(ways)
    for node in reached:
        for other in led[node]:
            new = [member for member in choices[other] if member not in ways]
            ways.update(dict.fromkeys(new, (other, node)))
            reached += new  # a breadth-first search
    return ways
