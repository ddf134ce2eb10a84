"""The context that all node processes of a cluster share at core depth."""

from collections.abc import Callable, Mapping

from attrs import frozen

from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.group.snapshot_sender import TransferRate
from flowactor.identity import NodeId
from flowactor.protocol.peer_messages import GroupMessage, Heartbeat
from flowactor.protocol.validation import Serve
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.core.heap import Heap
from flowactor.simulation.core.step_tasks import StepTasks
from flowactor.simulation.core.workers import CorePools
from flowactor.simulation.world import World
from flowactor.workflow import App


@frozen(kw_only=True)
class ClusterContext:
    """The parts that all nodes of a cluster share.

    Attributes:
        app: the workflows.
        voters: the founding members.
        heap: the simulation's event queue, which keeps its virtual time.
        checkers: all checkers of the run.
        bodies: runs step bodies.
        world: the outside world.
        send: sends an envelope: (sender, receiver, envelope).
        server_of: returns what answers requests on a node, or None while the node is down.
        limits: values of ``RaftConfig`` that differ from the defaults.
        compaction: when logs are compacted.
        pace: returns the current snapshot transfer rate.
        level: returns the highest level that all nodes support.
        exited: called with a node whose process was ended by a step.
        idle_runs: how many idle runs each node keeps in memory; None means as in production.
        waiting_runs, late_code: see ``Scenario``.
        warm_seconds, direct_messages: see ``Scenario``.
        pools: connects the nodes with the workers, if the app needs any.
    """

    app: App
    voters: tuple[NodeId, ...]
    heap: Heap
    checkers: Checkers
    bodies: StepTasks
    world: World
    send: Callable[[int, int, GroupMessage | Heartbeat], None]
    server_of: Callable[[int], Serve | None]
    limits: Mapping[str, int]
    compaction: Compaction
    pace: Callable[[], TransferRate]
    level: Callable[[], int]
    exited: Callable[[int], None]
    idle_runs: int | None
    waiting_runs: int | None
    late_code: bool
    warm_seconds: float
    direct_messages: int
    pools: CorePools | None
