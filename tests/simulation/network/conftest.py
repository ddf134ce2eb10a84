"""Event queues and a small network for tests of the simulated network."""

from collections.abc import Callable
from functools import partial
from heapq import heappop, heappush
from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from flowactor.ports import Connection
from flowactor.simulation.network.addresses import address_of, host_of
from flowactor.simulation.network.frame_transport import FrameTransport
from flowactor.simulation.network.network import Network
from flowactor.simulation.network.streams import SimulatedStream

Handler = Callable[[Connection], Any]


class HeapEventQueue:
    """A heap of events. Subclasses advance its clock."""

    def __init__(self) -> None:
        self.reached_ns = 0
        self.heap: list[tuple[int, int, Callable[[], None]]] = []
        self.count = 0
        self.changed = trio.Event()

    @property
    def now_ns(self) -> int:
        return self.reached_ns

    def at(self, due_ns: int, action: Callable[[], None]) -> None:
        self.count += 1
        heappush(self.heap, (max(due_ns, self.now_ns), self.count, action))
        self.changed.set()

    async def wait_filled(self) -> None:
        while not self.heap:
            await self.changed.wait()
            self.changed = trio.Event()

    def act(self) -> None:
        """Run all events that are due next."""
        self.reached_ns = max(self.now_ns, self.heap[0][0])
        while self.heap and self.heap[0][0] <= self.reached_ns:
            heappop(self.heap)[2]()


class ClockEventQueue(HeapEventQueue):
    """An event queue that follows Trio's clock, which tests replace by a mock."""

    def __init__(self) -> None:
        super().__init__()
        self.begun = trio.current_time()

    @property
    def now_ns(self) -> int:
        return max(self.reached_ns, round((trio.current_time() - self.begun) * 1e9))

    async def run(self) -> None:
        while True:
            await self.wait_filled()
            self.changed = trio.Event()
            with trio.move_on_at(self.begun + self.heap[0][0] / 1e9):
                await self.changed.wait()
                continue
            self.act()


@pytest.fixture
async def event_queue(
    autojump_clock: trio.testing.MockClock, nursery: trio.Nursery
) -> ClockEventQueue:
    event_queue = ClockEventQueue()
    nursery.start_soon(event_queue.run)
    return event_queue


class Lab:
    """A network of nodes 1 to 3 and client 100, each with a process, and a log of arrivals."""

    def __init__(self, event_queue: ClockEventQueue, seed: int = 1, **options: Any) -> None:
        self.event_queue = event_queue
        self.arrivals: list[tuple[float, int, int, int]] = []
        self.network = Network(event_queue, Random(seed), on_arrival=self.note, **options)
        self.hosts = {machine: self.network.host(machine) for machine in (1, 2, 3, 100)}

    def note(self, sender: int, receiver: int, size: int, connection: int) -> None:
        self.arrivals.append((self.now, sender, receiver, size))

    @property
    def now(self) -> float:
        return self.event_queue.now_ns / 1e9

    async def join(self, near: int, far: int) -> tuple[SimulatedStream, SimulatedStream]:
        """Both sides of a new connection between two machines."""
        [listener], port = await self.hosts[far].listen("", 0)
        ours = await self.hosts[near].open_stream(host_of(far), port)
        theirs = await listener.accept()
        await listener.aclose()
        return ours, theirs

    async def serve_frames(
        self, nursery: trio.Nursery, machine: int, handler: Handler, **options: Any
    ) -> str:
        transport = FrameTransport(self.hosts[machine], **options)

        async def run(task_status: Any) -> None:
            await transport.serve(address_of(machine), handler, task_status=task_status)

        return await nursery.start(run)


@pytest.fixture
async def lab(event_queue: ClockEventQueue) -> Lab:
    return Lab(event_queue)


@pytest.fixture
def make_lab(event_queue: ClockEventQueue) -> Callable[..., Lab]:
    """Creates labs with other network options."""
    return partial(Lab, event_queue)
