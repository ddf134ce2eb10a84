"""Remembers which nodes of a group have started after this one, and so may have newer code.

``user_code.newer_fields`` needs that. The order comes from the log, so all nodes agree on it.
"""

from collections.abc import Collection
from typing import Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import NodeId


class LaterProcesses:
    """The other voters that have announced a process since this node last did."""

    def __init__(self, node: NodeId, group: ExecutionGroup) -> None:
        self._node: Final = node
        self._group: Final = group
        self._earlier: dict[NodeId, str] = {}  # the incarnations when this node announced itself
        self._later: dict[NodeId, str] = {}

    def update(self) -> bool:
        """Call this when the nodes or the voters may have changed. Return True if a later process
        has been replaced, or is no longer a voter.
        """
        machine = self._group.machine
        present = {number: node.incarnation for number, node in machine.nodes.items()}
        if present.get(self._node) != self._earlier.get(self._node):
            self._earlier = present
        before, voters = self._later, machine.voters
        self._later = {
            number: incarnation
            for number, incarnation in present.items()
            if incarnation != self._earlier.get(number) and number in voters
        }
        return not before.items() <= self._later.items()

    def known_field(self, workflow: tuple[str, int], checksums: Collection[int]) -> int | None:
        """Return one of these fields that a later process has, if there is one. That process need
        not be alive, because a crash must not hand its runs to older code.
        """
        nodes = self._group.machine.nodes
        for number in self._later.keys() & nodes.keys():
            for checksum in nodes[number].fields.get(workflow, ()):
                if checksum in checksums:
                    return checksum
        return None
