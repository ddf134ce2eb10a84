"""The state of the management group: nodes, execution groups, the slot table and current moves.

All records are frozen and replaced as a whole; ``Topology`` holds them. Only the management
group's state machine changes it. The order of its mappings differs between a replica that applied
the log and one that was restored from rows, so sort them wherever the order affects a result.
"""

import enum
from collections import Counter
from functools import cached_property
from itertools import groupby
from typing import Final

from attrs import Factory, define, field

from flowactor._support.lazy_classes import frozen
from flowactor.identity import GroupId, NodeId, Slot
from flowactor.levels import SECRET_PROMISES
from flowactor.limits import SLOTS
from flowactor.machine.owners.new_fields import NodeFields
from flowactor.placement.node_records import NodeRecords
from flowactor.placement.settings import Settings
from flowactor.placement.terms import MoveId, MovePhase, Pin

MANAGEMENT_GROUP = GroupId(0)
NOBODY = GroupId(0)
"""The owner of each slot before any group exists. The management group never owns a slot, so its id
is free for this.
"""

# The labels in which a node says where it runs.
ZONE_LABEL: Final = "flowactor.zone"
MACHINE_LABEL: Final = "flowactor.machine"
CORE_LABEL: Final = "flowactor.core"
RETIRED_LABEL: Final = "flowactor.retired"


class NodeState(enum.Enum):
    """``JOINING``: has an id, and has not announced itself yet. ``LEAVING``: its replicas are being
    replaced. The other three are final: ``LEFT`` gracefully, ``REMOVED`` by an operator, ``LOST``
    because an empty data directory, which is a new node, took its address.
    """

    JOINING = "joining"
    MEMBER = "member"
    LEAVING = "leaving"
    LEFT = "left"
    REMOVED = "removed"
    LOST = "lost"

    @property
    def is_gone(self) -> bool:
        return self in (NodeState.LEFT, NodeState.REMOVED, NodeState.LOST)


class Liveness(enum.Enum):
    """The view of the management group's leader. ``SUSPECT``: silent for a lease. ``DEAD``: suspect
    for so long that it is replaced where possible.
    """

    ALIVE = "alive"
    SUSPECT = "suspect"
    DEAD = "dead"


class GroupState(enum.Enum):
    """A group that has ended is removed from the state. Its id is never reused."""

    ACTIVE = "active"
    DRAINING = "draining"


@frozen
class GroupMembers:
    """The actual or desired members of a Raft group, by role. Both tuples are sorted."""

    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()

    @property
    def members(self) -> frozenset[NodeId]:
        return frozenset(self.voters + self.learners)


@frozen
class NodeRecord:
    """A node that was admitted. Its data directory ``disk`` identifies it forever.

    ``liveness_epoch`` counts the changes of liveness, ``announcements`` the announcements of the
    node itself. ``suspected_ns`` is log time. ``feature_level`` is the highest level that it has
    announced. ``voter`` is True if the node should vote in the management group.
    """

    id: NodeId
    disk: str
    address: str
    state: NodeState = NodeState.JOINING
    liveness: Liveness = Liveness.ALIVE
    liveness_epoch: int = 0
    suspected_ns: int = 0
    announcements: int = 0
    incarnation: str = ""
    feature_level: int = 1
    # The role in the management group that an operator has fixed, if any.
    pin: Pin = Pin.NONE
    voter: bool = False
    labels: tuple[tuple[str, str], ...] = ()

    @property
    def is_available(self) -> bool:
        """True if the node may get replicas."""
        return self.state is NodeState.MEMBER and self.liveness is Liveness.ALIVE

    @cached_property
    def machine(self) -> NodeId:
        """The first process of its ``flowactor node`` command, which is usually the node itself."""
        return NodeId(self._number(MACHINE_LABEL) or self.id)

    @cached_property
    def core(self) -> int:
        """Its position among the processes of its machine, from 0."""
        return self._number(CORE_LABEL)

    @cached_property
    def zone(self) -> str:
        """The zone that it has named, if any."""
        return self.label(ZONE_LABEL)

    def label(self, name: str) -> str:
        """Return the value of a label, or an empty string."""
        return dict(self.labels).get(name, "")

    def _number(self, name: str) -> int:
        """Return the value of a numeric label, or 0 if it is missing or not a number."""
        return int(value) if (value := self.label(name)).isdecimal() else 0


@frozen
class GroupRecord:
    """An execution group and its desired members.

    Attributes:
        members: sorted; the reconciler works towards them.
        founders: the voters of the founding configuration; never changes.
        dismissed: nodes that were removed from ``members`` at some time. They must not come back as
            founders, as they would vote without their memory. Until a leader reports that it knows
            of the removal, they may still be in the group. Since level 12, nodes that have left the
            cluster are dropped from the list.
        version: counts the changes of ``members``.
        kept: created or split off by an operator, so the planner does not drain it; an operator
            may.
        placed: an operator chose the members, so the planner only replaces nodes that leave or die.
        first: founded with all slots. Every other group is founded with none.
        metadata: (name, value) pairs set by an operator, sorted.
    """

    id: GroupId
    members: tuple[NodeId, ...]
    founders: tuple[NodeId, ...]
    state: GroupState = GroupState.ACTIVE
    dismissed: tuple[NodeId, ...] = ()
    version: int = 1
    kept: bool = False
    placed: bool = False
    first: bool = False
    metadata: tuple[tuple[str, str], ...] = ()

    @property
    def is_active(self) -> bool:
        return self.state is GroupState.ACTIVE


@frozen
class GroupReport:
    """The last report of a group's leader. ``configuration`` is the newest committed one, at
    ``configuration_index``. ``version`` is the version of the desired members that the leader knew.
    """

    group: GroupId
    term: int
    index: int
    configuration_index: int
    version: int
    configuration: GroupMembers
    runs: int = 0
    bytes: int = 0


@frozen
class SlotMove:
    """A move of slots from one group to another."""

    id: MoveId
    source: GroupId
    target: GroupId
    slots: tuple[Slot, ...]
    phase: MovePhase
    started_ns: int

    @property
    def is_frozen(self) -> bool:
        """True in the phases in which neither group serves the slots."""
        return self.phase in (MovePhase.COPY, MovePhase.ACTIVATE)

    @property
    def can_abort(self) -> bool:
        return self.phase in (MovePhase.SIZE, MovePhase.FREEZE, MovePhase.COPY)


@define
class Topology:
    """The whole state. Its size is O(nodes x groups), plus one entry per slot.

    ``last_node``, ``last_group`` and ``last_move`` are the highest ids ever assigned.
    ``slots_version`` counts the changes of the slot table; ``slot_versions`` holds the version at
    which each slot last changed. ``restores`` lists the clusters that this one descends from,
    oldest first, each with the time of the data that was restored. ``newcomers`` has the log time
    at which each machine joined, for as long as it waits for a group (see ``newcomers``).
    ``promise_secret`` makes the tokens of promises unpredictable. It never changes once it is
    chosen, restores keep it, and no view may show it. ``fields`` has the fields of the nodes'
    classes, except for nodes that have never had any.
    """

    nodes: NodeRecords = Factory(NodeRecords)
    groups: dict[GroupId, GroupRecord] = Factory(dict)
    reports: dict[GroupId, GroupReport] = Factory(dict)
    moves: dict[MoveId, SlotMove] = Factory(dict)
    slots: list[GroupId] = Factory(lambda: [NOBODY] * SLOTS)
    slot_versions: list[int] = Factory(lambda: [0] * SLOTS)
    settings: Settings = Factory(Settings)
    last_node: int = 0
    last_group: int = 0
    last_move: int = 0
    slots_version: int = 0
    feature_level: int = 1
    restores: tuple[tuple[str, int], ...] = ()
    newcomers: dict[NodeId, int] = Factory(dict)
    promise_secret: str = field(default="", repr=False)
    fields: dict[NodeId, NodeFields] = Factory(dict)

    @property
    def origin(self) -> str:
        """The random id of the first node's data directory. A restore keeps it, because this
        node's record is never deleted or archived. Empty until the cluster is founded.
        """
        return self.nodes[min(self.nodes)].disk if self.nodes else ""

    @property
    def common_level(self) -> int:
        """The highest level that all present nodes have announced. Unlike this value,
        ``feature_level`` never falls: it is the highest common level at any announcement so far.
        """
        return min(node.feature_level for node in self.nodes.values() if not node.state.is_gone)

    @property
    def awaits_secret(self) -> bool:
        """True if the cluster's level needs a ``promise_secret``, and none has been chosen yet."""
        return self.feature_level >= SECRET_PROMISES and not self.promise_secret

    def has_departed(self, node: NodeId) -> bool:
        """Return True if the node has left the cluster permanently. False for a future node."""
        known = self.nodes.get(node)
        return known is not None and known.state.is_gone

    def nodes_in_order(self) -> list[NodeRecord]:
        return [self.nodes[node] for node in sorted(self.nodes)]

    def groups_in_order(self) -> list[GroupRecord]:
        return [self.groups[group] for group in sorted(self.groups)]

    def moves_in_order(self) -> list[SlotMove]:
        return [self.moves[move] for move in sorted(self.moves)]

    def zone_of(self, node: NodeId) -> str:
        """Return the zone of a node's machine. Its first process decides."""
        known = self.nodes[node]
        return (self.nodes.get(known.machine) or known).zone

    def processes_of(self, node: NodeId) -> list[NodeRecord]:
        """Return the present processes of a node's machine, in order. The node is one of them."""
        machine = self.nodes[node].machine if node in self.nodes else 0
        nodes = self.nodes_in_order()
        return [each for each in nodes if each.machine == machine and not each.state.is_gone]

    def partners_of(self, node: NodeId) -> frozenset[NodeId]:
        """Return the nodes that may vote together with a node, and the processes of its machine."""
        own = self.nodes[node]
        groups = (
            self.actual_members(group).members.union(group.members)
            for group in self.groups.values()
        )
        others = (
            other.id
            for other in self.nodes.values()
            # The processes of this machine. For a first process, also all other first processes.
            if other.machine == own.machine or not (other.core or own.core)
            if not other.state.is_gone
        )
        return frozenset(others).union(*(members for members in groups if node in members))

    def node_of_disk(self, disk: str) -> NodeRecord | None:
        """Return the node with this data directory, present or removed."""
        return next((node for node in self.nodes.with_archived() if node.disk == disk), None)

    def group_of(self, slot: Slot) -> GroupId:
        """Return the group that serves the slot, or is about to; ``NOBODY`` before any group
        exists.
        """
        return self.slots[slot]

    def slots_of(self, group: GroupId) -> tuple[Slot, ...]:
        return tuple(Slot(slot) for slot, owner in enumerate(self.slots) if owner == group)

    def slot_counts(self) -> Counter[GroupId]:
        """Return the number of slots of each group. Counts ranges, of which there are few."""
        counts: Counter[GroupId] = Counter()
        for owner, adjacent in groupby(self.slots):
            counts[owner] += len(list(adjacent))
        return counts

    def moving_slots(self) -> frozenset[Slot]:
        """Return the slots that cannot start another move now. In ``DISCARD``, the last phase of an
        aborted move, the source already serves them again.
        """
        return frozenset(
            slot
            for move in self.moves.values()
            if move.phase is not MovePhase.DISCARD
            for slot in move.slots
        )

    def arriving_slots(self, group: GroupId) -> frozenset[Slot]:
        """Return the slots that are moving to the group."""
        return frozenset(
            slot
            for move in self.moves.values()
            if move.target == group and move.phase not in {MovePhase.THAW, MovePhase.DISCARD}
            for slot in move.slots
        )

    def moves_of(self, group: GroupId) -> list[SlotMove]:
        """Return the moves from or to the group, in order."""
        return [move for move in self.moves_in_order() if group in (move.source, move.target)]

    def actual_members(self, group: GroupRecord) -> GroupMembers:
        """Return the members of a group as its leader last reported them, or its founders."""
        report = self.reports.get(group.id)
        return GroupMembers(group.founders) if report is None else report.configuration

    def may_be_in(self, group: GroupRecord, node: NodeId) -> bool:
        """Return True if the node is, should be, or could still be a member of the group: its
        removal may not have been reported yet.
        """
        report = self.reports.get(group.id)
        if node in self.actual_members(group).members.union(group.members):
            return True
        reported_version = 1 if report is None else report.version  # groups begin at version 1
        return node in group.dismissed and reported_version < group.version

    def has_ended(self, group: GroupId) -> bool:
        """Return True if the group existed and has ended. False for a future group, which a node
        that replays the log may have heard of already.
        """
        return group not in self.groups and MANAGEMENT_GROUP < group <= self.last_group
