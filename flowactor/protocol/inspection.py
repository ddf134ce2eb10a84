"""Questions about what each node knows by itself, outside the replicated state.

The node that gets one with ``everywhere`` asks all others, and joins the answers that come in time.
"""

from attrs import frozen

from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId
from flowactor.machine.level import MACHINES
from flowactor.protocol.key_views import DescribeKeys
from flowactor.protocol.node_checks import CheckReady, CheckSafeToStop
from flowactor.protocol.worker_views import DescribeWorkers
from flowactor.security import Role


@record(655)
@frozen
class ReadLogs:
    """The newest lines that a run has written with ``fa.logger``.

    Lines outlast their run, and another may get its ids. So for an account with types, the node
    adds the ``workflow_type`` that must have written them.
    """

    needs = Role.READER

    workflow_id: str
    run_id: str
    everywhere: bool = True
    workflow_type: str = since(5, default="")

    @property
    def level(self) -> int:
        """The lowest level of a node that can answer."""
        return 5 if self.workflow_type else 4


@record(656)
@frozen
class LogLine:
    """A line of a run, with the wall clock of its node. ``step`` is empty in workflow code."""

    stamp_ns: int
    node: NodeId
    level: str
    step: str
    attempt: int
    text: str


@record(657)
@frozen
class RunLogs:
    """``lines``, oldest first, without lines from the ``silent`` nodes, which did not answer."""

    lines: tuple[LogLine, ...]
    silent: tuple[NodeId, ...] = ()


@record(658)
@frozen
class DescribeHosts:
    """The clocks and disks of the nodes."""

    needs = Role.READER
    level = 4

    everywhere: bool = True


@record(659)
@frozen
class HostView:
    """The machine of a node.

    Attributes:
        version: the flowactor version.
        wall_ns: its clock when it answered.
        data_bytes, free_bytes, disk_bytes: its data directory and the disk of it; 0 if unknown.
        ahead_ns: by how much its clock is at least ahead of the asked node's clock; negative if it
            is behind. A difference within the time that the answer took counts as 0.
    """

    node: NodeId
    version: str
    wall_ns: int
    data_bytes: int
    free_bytes: int
    disk_bytes: int
    ahead_ns: int = 0


@record(660)
@frozen
class Hosts:
    """The nodes that answered, by id."""

    hosts: tuple[HostView, ...]


@record(1781)
@frozen
class ReadMetrics:
    """The metrics of a process, for the first process of its machine."""

    needs = Role.NODE
    level = MACHINES


@record(1782)
@frozen
class MetricsPage:
    """Metrics in Prometheus' format."""

    text: str


Inspection = (
    ReadLogs
    | DescribeHosts
    | DescribeWorkers
    | DescribeKeys
    | CheckReady
    | CheckSafeToStop
    | ReadMetrics
)
