"""Checks what the management log says about nodes, groups and hash slots, on every node.

The management state is small and changes rarely, so the whole state is compared at every entry. The
rules are described in ``docs/internals/packages/placement.md``.

A move of slots passes through SIZE, FREEZE, COPY, ACTIVATE and FORGET. The slot table changes on
entering ACTIVATE. An aborted move goes to THAW and DISCARD instead.

A node is *gone* once it has left, was removed or was declared lost. It stays in ``topology.nodes``
until many more have gone.
"""

from collections.abc import Callable, Iterator
from typing import Final

from flowactor.cluster.group.state_machine import ApplyResult
from flowactor.identity import GroupId, NodeId
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.state import MANAGEMENT_GROUP, NodeState, Topology
from flowactor.placement.terms import MoveId, MovePhase
from flowactor.raft import Configuration, Entry
from flowactor.simulation.checks.consensus.group_members import is_quorum
from flowactor.simulation.checks.tolerance import ToleranceChecker
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.failure import CheckFailed


class TopologyChecker:
    """Checks the management state machine on all nodes.

    Args:
        coverage: counts rare states.
        members: returns the newest committed configuration of a group; None if it never started.

    Attributes:
        topology: state after the newest entry that any node has applied; None at first. Must be
            read at once, because the node that applied it keeps modifying it.
    """

    def __init__(
        self, coverage: Coverage, members: Callable[[GroupId], Configuration | None]
    ) -> None:
        self.topology: Topology | None = None
        self._coverage: Final = coverage
        self._members: Final = members
        self._tolerance: Final = ToleranceChecker(members)
        # The highest log index that any node has applied.
        self._applied = 0
        # Log index -> the first result and state digest seen there. All nodes must match them.
        self._outcomes: Final[dict[int, ApplyResult]] = {}
        self._digests: Final[dict[int, bytes]] = {}
        # The data directory that each node first had, and the final state of each removed node.
        self._disks: Final[dict[NodeId, str]] = {}
        self._gone: Final[dict[NodeId, NodeState]] = {}
        # The groups that no longer exist, and all groups that have ever existed.
        self._ended: Final[set[GroupId]] = set()
        self._known: Final[set[GroupId]] = set()
        # The highest ids of a node, a group and a move so far.
        self._last = (0, 0, 0)
        # Version of the slot table -> the group of each slot.
        self._tables: Final[dict[int, tuple[GroupId, ...]]] = {}
        # The latest phase of each slot move, so that entering a phase is counted once.
        self._phases: Final[dict[MoveId, MovePhase]] = {}

    def applied(
        self, node: int, entry: Entry, outcome: ApplyResult, machine: ManagementMachine
    ) -> None:
        """A node has applied a committed entry."""
        index = entry.index
        if self._outcomes.setdefault(index, outcome) != outcome:
            raise CheckFailed("I9", f"node {node} applied entry {index} with another result")
        self.compare_state(node, index, machine)
        if index > self._applied:
            self._applied, self.topology = index, machine.topology
            self._violations(machine.topology)

    def compare_state(self, node: int, index: int, machine: ManagementMachine) -> None:
        """I9: replicas with an equal applied index have equal states."""
        digest = machine.digest()
        if self._digests.setdefault(index, digest) != digest:
            raise CheckFailed("I9", f"node {node} has a different topology at index {index}")

    # -- rules ------------------------------------------------------------------------------------

    def _violations(self, topology: Topology) -> None:
        """Raise ``CheckFailed`` for the first broken rule, or count the new phases of moves.

        The order matters: ``_lost_majorities`` only examines nodes that ``_reused_ids`` has not yet
        added to ``_gone``.
        """
        for broken in (
            *self._slots_without_group(topology),
            *self._lost_majorities(topology),
            *self._reused_ids(topology),
            *self._tolerance.violations(topology),
            *_removed_members(topology),
            *_conflicting_moves(topology),
        ):
            raise CheckFailed("topology", f"after entry {self._applied} {broken}")
        for move in topology.moves.values():
            before = self._phases.get(move.id)
            self._phases[move.id] = move.phase
            if before is not move.phase and move.phase in _PHASE_COUNTERS:
                self._coverage[_PHASE_COUNTERS[move.phase]] += 1

    def _slots_without_group(self, topology: Topology) -> Iterator[str]:
        table = tuple(topology.slots)
        if topology.groups and not set(table) <= set(topology.groups):
            yield "some slots belong to a group that does not exist"
        if self._tables.setdefault(topology.slots_version, table) != table:
            yield f"version {topology.slots_version} of the slot table has changed"

    def _lost_majorities(self, topology: Topology) -> Iterator[str]:
        """No node is declared gone if that costs the management group, or a group with slots, its
        majority permanently. The node's disk may still exist.
        """
        if topology.feature_level == 1 and MANAGEMENT_GROUP not in topology.reports:
            return  # a known fault of that level
        present = {node.id for node in topology.nodes.values() if not node.state.is_gone}
        newly_gone = topology.nodes.keys() - present - self._gone.keys()
        for node in sorted(newly_gone):
            for group in (MANAGEMENT_GROUP, *sorted(set(topology.slots) - {MANAGEMENT_GROUP})):
                members = self._members(group)
                if (
                    members is not None
                    # During a change of members, the former voters (``outgoing``) count too.
                    and node in (*members.voters, *members.outgoing)
                    and not is_quorum(present, members)
                ):
                    yield f"node {node} was removed, and with it the majority of group {group}"

    def _reused_ids(self, topology: Topology) -> Iterator[str]:
        """The ids of removed nodes, former disks and ended groups are never reused. Iterating over
        the result also records the current ids for the next entry, and updates the coverage
        counters.
        """
        last = (topology.last_node, topology.last_group, topology.last_move)
        if any(now < before for now, before in zip(last, self._last, strict=True)):
            yield f"the last ids went back from {self._last} to {last}"
        self._last = last
        for node in topology.nodes.values():
            if self._disks.setdefault(node.id, node.disk) != node.disk:
                yield f"node {node.id} has another data directory"
            if node.id > topology.last_node:
                yield f"node {node.id} has an id that was never assigned"
            if self._gone.get(node.id, node.state) is not node.state:
                yield f"node {node.id} was {self._gone[node.id].value}, and is back"
            if node.state.is_gone and node.id not in self._gone:
                self._gone[node.id] = node.state
                self._coverage[f"node {node.state.value}"] += 1
        for group in sorted(topology.groups):
            if group in self._ended or group > topology.last_group:
                yield f"group {group} has an id that was retired or never assigned"
        ended = self._known.difference(topology.groups, self._ended)
        self._coverage["group ended"] += len(ended)
        self._coverage["group founded"] += len(topology.groups.keys() - self._known)
        self._ended.update(ended)
        self._known.update(topology.groups)


_PHASE_COUNTERS: Final = {
    MovePhase.FREEZE: "slots frozen",
    MovePhase.ACTIVATE: "slots moved",
    MovePhase.THAW: "move given up",
}
"""Phase of a migration -> mark that is set when it begins."""


def _removed_members(topology: Topology) -> Iterator[str]:
    """Describe each reference to a node or a group that no longer exists."""
    present = {node.id for node in topology.nodes.values() if not node.state.is_gone}
    for group in topology.groups.values():
        if not present.issuperset(group.members):
            yield f"group {group.id} has planned members that were removed"
    if not topology.reports.keys() <= {MANAGEMENT_GROUP, *topology.groups}:
        yield "there are reports of groups that do not exist"
    if any(node.voter and node.id not in present for node in topology.nodes.values()):
        yield "a removed node is a planned voter"


def _conflicting_moves(topology: Topology) -> Iterator[str]:
    """Describe each slot move that contradicts another move, the groups or the slot table."""
    moving: set[int] = set()
    for move in topology.moves.values():
        if not {move.source, move.target} <= set(topology.groups):
            yield f"move {move.id} has a source or target that does not exist"
        # Only the target's copy is left to delete, so the slots may already be moving again.
        if move.phase is MovePhase.DISCARD:
            continue
        if not moving.isdisjoint(move.slots):
            yield f"a slot of move {move.id} is part of another move"
        moving.update(move.slots)
        has_switched = move.phase in (MovePhase.ACTIVATE, MovePhase.FORGET)
        expected_group = move.target if has_switched else move.source
        if any(topology.slots[slot] != expected_group for slot in move.slots):
            yield f"the slots of move {move.id} are not in the group that its phase requires"
