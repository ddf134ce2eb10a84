"""The failure handler as an app declares it. ``rules`` starts it. Since level 8.

The failure handler is the workflow given as ``App(on_failure=...)``. When a run fails, times out or
is parked, the state machine reports that by starting the handler.
"""

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId
from flowactor.levels import FAILING_STEPS


@record(1985)
@frozen
class Handler:
    """An app's failure handler. An alert inherits the ``searchable`` attributes of its run.
    A step that has been failing for ``failing_ns`` is reported too, unless that is 0.
    """

    version: int
    workflow_type: str
    searchable: tuple[str, ...] = ()
    failing_ns: int = since(FAILING_STEPS, default=0)


@record(1986)
@frozen
class DeclareHandler:
    """A node reports its app's failure handler, or None if the app has none."""

    node: NodeId
    handler: Handler | None
