"""Places groups on machines and zones, from level ``MACHINES`` on. Pure and deterministic.

A group is *merged* into the others by draining it. An operator's ``kept`` groups are never merged.

The layout has these properties, as far as the machines allow:

1. Each group has ``replicas_of`` voters, each on another machine.
2. With three zones or more, a group keeps its majority without any one of them.
3. Every process has a group, and the processes have about equally many. No group is created for a
   new machine during its wait (``newcomers``).

``lay_out`` starts from the planned members and changes only what breaks one of these rules, so few
replicas are copied, and an upgrade moves nothing. It takes each of its steps once, in a fixed
order, and so always ends. Groups are merged only while a node leaves, and created only while none
does, so that no change undoes another.

A group that an operator has placed keeps its size, and only members that leave or die are replaced.
With ``automatic`` set to 0, that holds for all groups.

The plan may name silent nodes, because they usually come back. ``voter_selection.next_voters``
keeps the old voters until the new ones are ready.

**Rejected alternative.** Adding a filter for machines to ``planner``, whose steps react to each
other. With machines of 3, 1 and 1 processes, it creates and drains groups forever.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from math import ceil
from typing import Final

from flowactor.identity import GroupId, NodeId
from flowactor.placement.newcomers import waiting_nodes
from flowactor.placement.state import GroupRecord, Liveness, NodeState, Topology
from flowactor.placement.tolerance import machines_of, replicas_of, zone_limit


class MemberLayout:
    """The planned members of all active groups, while they are being computed.

    Attributes:
        members: the members of each group that stays.
        drained: the groups to merge into the others.
        created: the members of each new group.
    """

    def __init__(self, topology: Topology) -> None:
        self._topology: Final = topology
        nodes = [node for node in topology.nodes_in_order() if not node.state.is_gone]
        self._machine: Final = {node.id: node.machine for node in nodes}
        self._zone: Final = {node.id: topology.zone_of(node.id) for node in nodes}
        # ``_staying`` has all members, even silent and dead ones, and ``_available`` the live ones.
        # A dead node can be staying or leaving.
        self._staying: Final = {node.id for node in nodes if node.state is NodeState.MEMBER}
        self._available: Final = {node.id for node in nodes if node.is_available}
        self._dead: Final = {node.id for node in nodes if node.liveness is Liveness.DEAD}
        self._leaving: Final = {node.id for node in nodes if node.state is NodeState.LEAVING}
        # The number of voters that each group should have.
        self._replicas: Final = replicas_of(topology)
        zones = [zone for node, zone in machines_of(topology).items() if node not in self._dead]
        # The most voters that a group may have in one zone, or 0 if zones impose no limit.
        self._per_zone: Final = zone_limit(zones, self._replicas)
        groups = [group for group in topology.groups_in_order() if group.is_active]
        self.members: Final = {group.id: list(group.members) for group in groups}
        self.drained: Final[list[GroupId]] = []
        self.created: Final[list[list[NodeId]]] = []
        is_automatic = topology.settings.automatic
        # The groups that are managed automatically, and may be resized, merged or rebalanced.
        self._open: Final = {each.id: each for each in groups if is_automatic and not each.placed}
        # The number of replicas that are planned for each node.
        self._load: Final = Counter(node for group in groups for node in group.members)

    def lay_out(self, *, trim: bool) -> None:
        """Compute the layout. With ``trim``, groups lose the voters that they do not need."""
        if self._leaving:
            self._merge()
        for key, members in self.members.items():
            if key in self._open:
                self._repair(members, trim=trim)
            self._replace(members, is_open=key in self._open)
        if self._topology.settings.automatic:
            self._spread()
            if not self._leaving:
                self._employ_idle_nodes()

    def new_group(self, *first: NodeId) -> list[NodeId]:
        """Return the least busy nodes that can found a group, or nothing if too few are alive."""
        members = list(first)
        while len(members) < self._replicas:
            if (node := self._least_busy(members, self._available)) is None:
                return []
            members.append(node)
        return members

    # -- the steps --------------------------------------------------------------------------------

    def _merge(self) -> None:
        """Drain the groups that are not needed without the leaving nodes.

        If a machine stays and only reduces its processes, surplus groups are drained right
        away. A whole machine that leaves is often being replaced, so in that case groups are
        drained only if there are more than twice as many as needed.
        """
        needed = max(self._groups_needed(), self._topology.settings.group_count_min)
        machine_stays = any(self._machine[node] in self._staying for node in self._leaving)
        if len(self._open) <= (needed if machine_stays else 2 * needed):
            return

        def staying(group: GroupRecord) -> tuple[int, int]:
            return len(self._staying.intersection(group.members)), -group.id

        # Drain the groups with the fewest staying members first, and among them the newest.
        surplus = sorted((each for each in self._open.values() if not each.kept), key=staying)
        for group in surplus[: len(self._open) - needed]:
            self.drained.append(group.id)
            self._load.subtract(self.members.pop(group.id))
            del self._open[group.id]

    def _groups_needed(self) -> int:
        """Return the lowest number of groups in which every process can have a seat.

        A group has room for ``_replicas`` processes: at most one of each machine, and ``_per_zone``
        of each zone. So machines of 3, 1 and 1 processes need three groups.
        """
        machines = Counter(self._machine[node] for node in self._staying)
        zones = Counter(self._zone[node] for node in self._staying)
        return max(
            ceil(len(self._staying) / max(1, self._replicas)),
            *machines.values(),
            *(ceil(count / self._per_zone) for count in zones.values() if self._per_zone),
            1,
        )

    def _repair(self, members: list[NodeId], *, trim: bool) -> None:
        """Give a group the right number of members, on different machines and in enough zones."""
        before = list(members)
        chosen = list[NodeId]()
        for node in sorted(self._staying.intersection(members), key=self._rank):
            # Surplus voters normally stay. But the limit for zones assumes exactly ``_replicas``.
            is_full = len(chosen) == self._replicas and (trim or self._per_zone)
            if not is_full and self._fits(chosen, node):
                chosen.append(node)
        while len(chosen) < self._replicas and (added := self._least_busy(chosen, self._staying)):
            chosen.append(added)
        members[:] = chosen or before  # never leave a group without members
        self._load.subtract(before)
        self._load.update(members)

    def _replace(self, members: list[NodeId], *, is_open: bool) -> None:
        """Replace members that leave or have died. A group without a majority cannot be copied, so
        it waits for its dead members. Only in a group that ``is_open``, meaning automatically
        managed, must a substitute respect the limit per zone.
        """
        can_copy = 2 * len(self._dead.intersection(members)) < len(members)
        for node in sorted(members):
            if node in self._leaving or (node in self._dead and can_copy):
                others = [other for other in members if other != node]
                if substitute := self._least_busy(others, self._available, by_zone=is_open):
                    self._swap(members, node, substitute)
                elif node in self._leaving and (self._staying - self._dead).intersection(others):
                    # It may go without a substitute, because another member stays and is not dead.
                    members.remove(node)

    def _spread(self) -> None:
        """Move replicas to nodes that have at least two fewer than their current node.

        Each move lowers the sum of the squared loads, so the loop terminates.
        """
        while move := self._next_move():
            self._swap(*move)

    def _next_move(self) -> tuple[list[NodeId], NodeId, NodeId] | None:
        """Return (a group's members, node to remove, node to add), or None if no move helps."""
        groups = [*(self.members[key] for key in self._open), *self.created]
        seats = [(each, node) for each in groups for node in each if node in self._available]
        # Try to take a replica from the busiest node first.
        seats.sort(key=lambda seat: (-self._load[seat[1]], seat[1]))
        for taker in sorted(self._available, key=self._rank):
            for members, giver in seats:
                if self._load[giver] < self._load[taker] + 2:
                    break
                if self._fits([node for node in members if node != giver], taker):
                    return members, giver, taker
        return None

    def _employ_idle_nodes(self) -> None:
        """Create a group for each node that has none, and could not take over a seat."""
        groups = self._topology.groups.values()
        draining = {node for group in groups if not group.is_active for node in group.members}
        for node in sorted(self._available - draining - waiting_nodes(self._topology)):
            if not self._load[node] and (members := self.new_group(node)):
                self.created.append(members)
                self._load.update(members)
                self._spread()

    # -- choosing nodes ---------------------------------------------------------------------------

    def _rank(self, node: NodeId) -> tuple[bool, bool, int, NodeId]:
        """A sort key that puts available nodes first and dead nodes last, each by rising load."""
        return node not in self._available, node in self._dead, self._load[node], node

    def _least_busy(
        self, members: Collection[NodeId], candidates: Iterable[NodeId], *, by_zone: bool = True
    ) -> NodeId | None:
        fitting = (node for node in candidates if self._fits(members, node, by_zone=by_zone))
        return min(fitting, key=self._rank, default=None)

    def _fits(self, members: Collection[NodeId], node: NodeId, *, by_zone: bool = True) -> bool:
        """True if the node shares no machine with the members, and its zone has room for it."""
        if any(self._machine[other] == self._machine[node] for other in members):
            return False
        if not by_zone or not self._per_zone:
            return True
        in_same_zone = [other for other in members if self._zone[other] == self._zone[node]]
        return len(in_same_zone) < self._per_zone

    def _swap(self, members: list[NodeId], old: NodeId, new: NodeId) -> None:
        members[members.index(old)] = new
        self._load[old] -= 1
        self._load[new] += 1
