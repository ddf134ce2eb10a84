"""Tells a node's runs about the fields that a deploy has brought only to other nodes so far.

``machine.owners.new_fields`` says when a field is new, and ``user_code.newer_fields`` what a run
then does.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import NodeId
from flowactor.machine.owners.new_fields import NodeFields


class FieldsElsewhere:
    """The new fields of the other nodes.

    Args:
        node: this node.
        group: knows the fields of its voters.
        in_cluster: returns the fields of all nodes, as the management group knows them.
    """

    def __init__(
        self,
        node: NodeId,
        group: ExecutionGroup,
        in_cluster: Callable[[], Mapping[NodeId, NodeFields]] = dict,
    ) -> None:
        self._node: Final = node
        self._group: Final = group
        self._in_cluster: Final = in_cluster
        self._seen: list[NodeFields] = []  # at the last update, and at the refusals since then

    def new_field(self, workflow: tuple[str, int], checksums: Collection[int]) -> int | None:
        """Return one of these fields that is new on a node with this workflow, if there is one.
        That node need not be alive, because a crash must not hand its runs to older code.
        """
        own = self._group.machine.fields.get(self._node)
        for other in self._with_new_fields():
            if workflow in other.workflows:
                for checksum in other.new:
                    # If this node has the field too, then the run reads the value as another class.
                    if checksum in checksums and not (own and checksum in own.known):
                        if other not in self._seen:
                            self._seen.append(other)
                        return checksum
        return None

    def newer_voters(self, workflow: tuple[str, int]) -> list[NodeId]:
        """The voters with this workflow that have a field which this node lacks, and which is new
        in the group or in the cluster.
        """
        machine = self._group.machine
        own = machine.fields.get(self._node)
        lacking = {checksum for other in self._with_new_fields() for checksum in other.new}
        lacking.difference_update(own.known if own else ())
        return [
            node
            for node in machine.voters
            if (other := machine.fields.get(node))
            if workflow in other.workflows and not lacking.isdisjoint(other.known)
        ]

    def update(self) -> bool:
        """Call this when the nodes may have changed. Return True if a field that was new on a node
        may no longer be so.
        """
        before, self._seen = self._seen, self._with_new_fields()
        return any(each not in self._seen for each in before)

    def _with_new_fields(self) -> list[NodeFields]:
        machine = self._group.machine
        voters = ((node, x) for node, x in machine.fields.items() if node in machine.voters)
        entries = (*voters, *self._in_cluster().items())
        return [fields for node, fields in entries if fields.new and node != self._node]
