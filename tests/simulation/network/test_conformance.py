"""The simulated transports pass the conformance suites of all transports.

The network has its own time, which advances whenever all tasks wait.
"""

from random import Random
from typing import Any

import pytest
import trio
import trio.testing

from flowactor.ports import Transport
from flowactor.simulation.network.addresses import address_of
from flowactor.simulation.network.frame_transport import FrameTransport
from flowactor.simulation.network.network import Network
from flowactor.testing.conformance import (
    BackPressureConformance,
    GuardedTransportConformance,
    TransportConformance,
    TransportWorld,
)
from flowactor.transport.websocket import WebSocketTransport
from tests.simulation.network.conftest import HeapEventQueue


class IdleEventQueue(HeapEventQueue):
    """An event queue whose time advances whenever all tasks wait, without any clock."""

    async def run(self) -> None:
        while True:
            await self.wait_filled()
            await trio.testing.wait_all_tasks_blocked()
            self.act()

    async def run_dry(self) -> None:
        """Return when all tasks wait and no event is scheduled."""
        before = (-1, -1)
        while before != (self.count, 0):
            before = (self.count, len(self.heap))
            await trio.testing.wait_all_tasks_blocked()


class Facing:
    """Serves on one machine and dials from another."""

    def __init__(self, near: Transport, far: Transport) -> None:
        self.dial, self.serve = near.dial, far.serve


class World(TransportWorld):
    """Servers on one machine and clients on another."""

    address = "10.0.0.1:0"
    nobody = address_of(1, 1)

    def __init__(self, kind: type[Any], event_queue: IdleEventQueue) -> None:
        super().__init__()
        self.kind, self.event_queue = kind, event_queue
        network = Network(event_queue, Random(1))
        self.server, self.client = network.host(1), network.host(100)

    def transport(self, **options: Any) -> Facing:
        options["observe"] = self.observed.append
        return Facing(self.kind(self.client, **options), self.kind(self.server, **options))

    async def settled(self) -> None:
        await self.event_queue.run_dry()


class TestSimulatedTransports(
    TransportConformance, BackPressureConformance, GuardedTransportConformance
):
    """WebSockets over simulated streams, and whole frames without WebSockets."""

    @pytest.fixture(params=[WebSocketTransport, FrameTransport])
    async def world(self, request: pytest.FixtureRequest, nursery: trio.Nursery) -> World:
        event_queue = IdleEventQueue()
        nursery.start_soon(event_queue.run)
        return World(request.param, event_queue)
