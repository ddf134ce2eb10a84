"""The environments in which transports are tested."""

import atexit
import errno
import time
from collections import deque
from functools import cache
from pathlib import Path
from shutil import rmtree
from tempfile import mkdtemp
from typing import Any

import pytest
import trio
import trio.testing

from flowactor.observability.connection_events import CertificateChanged
from flowactor.ports import Transport
from flowactor.security import Account, Role
from flowactor.security.authority import Authority
from flowactor.testing.conformance import TransportWorld
from flowactor.transport.memory import MemoryNetwork, MemoryTransport
from flowactor.transport.system import open_tls
from flowactor.transport.tls import Tls
from flowactor.transport.websocket import WebSocketTransport


class StreamListener(trio.abc.Listener[trio.abc.Stream]):
    """Accepts the server ends of stream pairs."""

    def __init__(self, network: "PairNetwork", port: int) -> None:
        self.network, self.port = network, port
        self.arrived: deque[trio.abc.Stream] = deque()
        self.lot = trio.lowlevel.ParkingLot()

    async def accept(self) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        while not self.arrived:
            await self.lot.park()
        return self.arrived.popleft()

    async def aclose(self) -> None:
        self.network.listeners.pop(self.port, None)
        await trio.lowlevel.checkpoint()


class PairNetwork:
    """A ``StreamNetwork`` of in-memory streams: real frames, virtual time."""

    def __init__(self) -> None:
        self.listeners: dict[int, StreamListener] = {}
        self.silent = False
        """Connections open, but nobody ever answers on them."""

    async def open_stream(self, host: str, port: int) -> trio.abc.Stream:
        await trio.lowlevel.checkpoint()
        ours, theirs = trio.testing.memory_stream_pair()
        if self.silent:
            self.kept = theirs
            return ours
        if port not in self.listeners:
            raise ConnectionRefusedError(errno.ECONNREFUSED, "nothing is listening there")
        self.listeners[port].arrived.append(theirs)
        self.listeners[port].lot.unpark()
        return ours

    async def listen(self, host: str, port: int) -> tuple[list[StreamListener], int]:
        await trio.lowlevel.checkpoint()
        port = port or 1000 + len(self.listeners)
        if port in self.listeners:
            raise OSError(errno.EADDRINUSE, "in use")
        self.listeners[port] = StreamListener(self, port)
        return [self.listeners[port]], port

    def remote_name(self, stream: trio.abc.Stream) -> str:
        return "somebody"


class World(TransportWorld):
    """A kind of transport, an address to listen on, and the observed events."""

    def __init__(self, kind: str, nobody: str = "") -> None:
        super().__init__()
        self.kind = kind
        self.memory = MemoryNetwork()
        self.pairs = PairNetwork()
        self.nobody = nobody
        self.address = "server" if kind == "memory" else "127.0.0.1:0"

    def transport(self, **options: Any) -> Transport:
        match self.kind:
            case "memory":
                return MemoryTransport(
                    self.memory, "client", observe=self.observed.append, **options
                )
            case "streams":
                return WebSocketTransport(self.pairs, observe=self.observed.append, **options)
            case "tls":
                return WebSocketTransport(observe=self._observe_traffic, tls=node_tls(), **options)
            case _:
                return WebSocketTransport(observe=self.observed.append, **options)

    def _observe_traffic(self, event):
        if not isinstance(event, CertificateChanged):  # each server reports its own at its start
            self.observed.append(event)


@cache
def node_tls() -> Tls:
    """TLS with the certificate of a node."""
    folder = Path(mkdtemp(prefix="flowactor-certificates-"))
    atexit.register(rmtree, folder)
    now_ns = time.time_ns()
    authority = Authority.create(folder / "ca", "test", 365, now_ns)
    authority.issue(folder / "node", Account("node", Role.NODE), days=365, now_ns=now_ns)
    return open_tls(folder / "node")


@pytest.fixture(params=["memory", "streams", "tcp"])
def world(request: pytest.FixtureRequest, reserved_address: str) -> World:
    return World(request.param, reserved_address)


@pytest.fixture(params=["memory", "streams"])
def timeless_world(request: pytest.FixtureRequest) -> World:
    """An environment without real I/O, for tests with a virtual clock."""
    return World(request.param)


@pytest.fixture
def streams_world() -> World:
    return World("streams")


@pytest.fixture
def tcp_world() -> World:
    return World("tcp")
