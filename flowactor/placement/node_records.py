"""Keeps the records of long departed nodes on disk, so that memory does not grow with them.

A cluster that gets new machines with every deploy sees thousands of nodes come and go. Their
records must stay, because only its record tells a node that returns with its old disk that it is
out. But such a record never changes again, and is rarely needed.

Replicas archive records at different moments. That is safe because no rule may depend on the
departed nodes that it meets while iterating, and a lookup by id finds every node.
"""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Protocol

from flowactor.identity import NodeId

if TYPE_CHECKING:
    from flowactor.placement.state import NodeRecord


class StoredNodes(Protocol):
    """The records of all nodes, as last written to the store."""

    def get(self, node: NodeId) -> "NodeRecord | None": ...

    def __iter__(self) -> Iterator["NodeRecord"]: ...


class NodeRecords(dict[NodeId, "NodeRecord"]):
    """The nodes by id. Iteration yields the present nodes and those that have departed recently.
    ``[]``, ``get`` and ``in`` also find the archived ones.
    """

    _stored: StoredNodes | None = None  # None until a record has been archived

    def archive(self, node: NodeId, stored: StoredNodes) -> None:
        """Drop a departed node from memory. From now on, its record is read from ``stored``."""
        del self[node]
        self._stored = stored

    def with_archived(self) -> list["NodeRecord"]:
        """Return every node that has ever been admitted, by id. This may read many rows."""
        everyone = {node.id: node for node in self._stored or ()} | dict(self.items())
        return [everyone[node] for node in sorted(everyone)]

    def get(self, node: NodeId, /) -> "NodeRecord | None":  # type: ignore[override]
        found = super().get(node)
        return self._stored.get(node) if found is None and self._stored is not None else found

    def __missing__(self, node: NodeId) -> "NodeRecord":
        if (found := self.get(node)) is None:
            raise KeyError(node)
        return found

    def __contains__(self, node: object) -> bool:
        return isinstance(node, int) and self.get(NodeId(node)) is not None
