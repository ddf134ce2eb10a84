"""The machine of a node at core depth, which outlives the node's processes.

It has models of the Raft log (``disk``) and of the stored state (``states``) instead of SQLite
files.
"""

from collections.abc import Callable
from typing import Final

from flowactor.simulation.core.heap import Heap
from flowactor.simulation.core.node_process import NodeProcess
from flowactor.simulation.core.snapshots import CoreStates, SnapshotStore
from flowactor.simulation.core.storage import CoreLog
from flowactor.simulation.runtime.clock import NodeClock
from flowactor.simulation.runtime.random_streams import stream

MEMORY_BYTES: Final = 1 << 14


class CoreHost:
    """The machine under a node. It outlives the node's processes.

    Attributes:
        life: the running process, if any.
        lives: number of processes so far.
        lost: True if no process can start here any more: the disk is damaged, or the cluster
            refuses its replaced disk.
        down_reasons: number of faults that keep the process from starting.
        memory: the buffer in which the node's flight recorder keeps recent events.
    """

    def __init__(
        self,
        node: int,
        heap: Heap,
        seed: int,
        vault: SnapshotStore,
        sync_failed: Callable[[], None],
    ) -> None:
        self.node: Final = node
        self.clock: Final = NodeClock(heap.time)
        self.disk: Final = CoreLog(heap, stream(seed, f"disk {node}"), sync_failed)
        self.states: Final = CoreStates(heap, stream(seed, f"states {node}"), self.disk, vault)
        self.life: NodeProcess | None = None
        self.lives = 0
        self.lost = False
        self.down_reasons = 0
        self.memory = bytearray(MEMORY_BYTES)
