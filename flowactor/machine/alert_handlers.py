"""The failure handler as an app declares it. ``alerts`` has the rules. Since level 8."""

from attrs import frozen

from flowactor.codec.record_layouts import record
from flowactor.identity import NodeId


@record(1985)
@frozen
class Handler:
    """An app's failure handler. An alert inherits the ``searchable`` attributes of its run."""

    version: int
    workflow_type: str
    searchable: tuple[str, ...] = ()


@record(1986)
@frozen
class DeclareHandler:
    """A node reports its app's failure handler, or None if the app has none."""

    node: NodeId
    handler: Handler | None
