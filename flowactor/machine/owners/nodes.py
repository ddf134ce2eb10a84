"""The nodes that have announced themselves to a group, and how many runs each of them owns.

An announcement stays here after its node has left the group, and so do the node's retention and
failure handler in their tables. So do not iterate over these nodes for a decision. Use
``Ownership.deciding_nodes`` in a replicated rule, and ``Machine.announced_voters`` elsewhere.

Deleting the entries at a removal would not be enough, because a delayed announcement can be
committed after it. Since level 12, the leader proposes ``ForgetNodes`` whenever the group knows a
node that has left the whole cluster, so the tables do not grow with the number of deploys.
"""

from collections.abc import Iterator
from typing import Final

from flowactor.codec import records
from flowactor.identity import NodeId
from flowactor.machine.owners.new_fields import NodeFields
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.state import RegisteredNode, RunState
from flowactor.ports import RowReader, RowWrite

NODES: Final = declare_table(
    "nodes",
    (("node", "INTEGER"),),
    (
        ("incarnation", "TEXT"),
        ("alive", "INTEGER"),
        ("workflows", "BLOB"),
        ("disk", "TEXT"),
        ("draining", "INTEGER"),
    ),
    order=3,
)
NODE_FIELDS: Final = declare_table("node_fields", (("node", "INTEGER"),), (("fields", "BLOB"),))
_FINISHING: Final = 2
"""The value of the column ``draining`` for a node that is finishing its steps."""


class RegisteredNodes(dict[NodeId, RegisteredNode]):
    """The nodes by id. Change them only with ``put``, so that their rows are written.

    Attributes:
        fields: the fields of the nodes that have announced them. Read-only.
    """

    def __init__(self, rows: RowReader) -> None:
        super().__init__()
        self._changed: Final[dict[NodeId, None]] = {}
        self.fields: Final[dict[NodeId, NodeFields]] = {
            node: records.decode(data) for node, data in rows.scan(NODE_FIELDS.name)
        }
        self._changed_fields: Final[set[NodeId]] = set()
        for node, incarnation, alive, workflows, disk, draining in rows.scan(NODES.name):
            stored = records.decode_plain(workflows)
            self[node] = RegisteredNode(
                node,
                incarnation,
                tuple((name, version) for name, version, *_ in stored),
                disk,
                alive=bool(alive),
                draining=draining == 1,
                is_finishing=draining == _FINISHING,
                signals={(name, version): rest[0] for name, version, *rest in stored if rest},
            )

    def put(self, node: RegisteredNode) -> None:
        """Add a node, or mark it as changed."""
        self[node.node] = node
        self._changed[node.node] = None

    def put_fields(self, node: NodeId, fields: NodeFields) -> None:
        """Set the fields of a node."""
        if self.fields.get(node) != fields:
            self.fields[node] = fields
            self._changed_fields.add(node)

    def forget(self, node: NodeId) -> None:
        """Remove a node that owns no runs, if it is known."""
        if self.pop(node, None) is not None:
            self._changed[node] = None
        if self.fields.pop(node, None) is not None:
            self._changed_fields.add(node)

    def set_owner(self, run: RunState, owner: NodeId) -> None:
        """Change the owner of a run; 0 means no owner. The caller must record the reason."""
        if run.owner:
            self[run.owner].owned -= 1
        if owner:
            self[owner].owned += 1
        run.owner = owner

    def take_writes(self) -> Iterator[RowWrite]:
        for node_id in self._changed:
            node = self.get(node_id)
            yield RowWrite(NODES.name, (node_id,), None if node is None else _values(node))
        self._changed.clear()
        for node_id in sorted(self._changed_fields):
            fields = self.fields.get(node_id)
            values = None if fields is None else (records.encode(fields),)
            yield RowWrite(NODE_FIELDS.name, (node_id,), values)
        self._changed_fields.clear()

    def digestible(self) -> list[object]:
        """Plain values that are equal exactly if the nodes are equal."""
        return [
            *((node_id, _values(node)) for node_id, node in sorted(self.items())),
            *((node_id, records.encode(each)) for node_id, each in sorted(self.fields.items())),
        ]


def _values(node: RegisteredNode) -> tuple[object, ...]:
    """The number of owned runs is not stored. It is counted again after a restart."""
    # Since level 13, the names of a workflow's signals follow its type and its version.
    with_signals = tuple((*code, names) for code, names in node.signals.items())
    workflows = records.encode_plain(with_signals or node.workflows)
    draining = _FINISHING if node.is_finishing else int(node.draining)
    return (node.incarnation, int(node.alive), workflows, node.disk, draining)
