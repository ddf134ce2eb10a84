"""In-memory connections that a test can cut, for nodes in one process."""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

import trio

from flowactor.errors import Unavailable
from flowactor.ports import Connection
from flowactor.transport.memory import MemoryNetwork, MemoryTransport

Way = tuple[str, str]
"""One direction of a connection: from the first address to the second."""


class Wires:
    """The network of one cluster.

    A *silent* cut is like a pulled cable: messages wait, nobody gets an error, and they arrive
    after ``heal``. It may concern only one direction. A cut that *breaks* closes the connections at
    both ends, and new ones are refused.
    """

    def __init__(self) -> None:
        self.network = MemoryNetwork()
        self._cut: set[Way] = set()
        self._changed = trio.lowlevel.ParkingLot()
        self._open: dict[WiredConnection, None] = {}

    def transport(self, name: str) -> "WiredTransport":
        return WiredTransport(self, name)

    def cut(self, left: Iterable[str], right: Iterable[str], *, silent: bool = True) -> None:
        """Cut every address of ``left`` off from every address of ``right``."""
        left, right = tuple(left), tuple(right)
        self.silence(left, right)
        self.silence(right, left)
        if not silent:
            for connection in list(self._open):
                if connection.way in self._cut:
                    connection.break_off()

    def silence(self, sources: Iterable[str], destinations: Iterable[str]) -> None:
        """Hold back messages from ``sources`` to ``destinations``, but not in the other
        direction.
        """
        destinations = tuple(destinations)
        self._cut |= {(one, other) for one in sources for other in destinations if one != other}

    def heal(self) -> None:
        """End all cuts."""
        self._cut.clear()
        self._changed.unpark_all()

    def reconnect(self, address: str) -> None:
        """End all cuts of one address."""
        self._cut = {way for way in self._cut if address not in way}
        self._changed.unpark_all()

    def is_cut(self, way: Way) -> bool:
        return way in self._cut

    async def passable(self, way: Way) -> None:
        """Wait until messages in this direction arrive."""
        while way in self._cut:
            await self._changed.park()

    def add(self, connection: "WiredConnection") -> None:
        self._open[connection] = None

    def remove(self, connection: "WiredConnection") -> None:
        self._open.pop(connection, None)


class WiredConnection(Connection):
    """One end of a connection. ``way`` is the direction from this end to the other."""

    def __init__(self, wires: Wires, way: Way, inner: Connection) -> None:
        self.way = way
        self._wires = wires
        self._inner = inner
        self._broken = False
        self._scopes: dict[trio.CancelScope, None] = {}
        wires.add(self)

    @property
    def remote(self) -> str:
        return self._inner.remote

    @property
    def frame_bytes_max(self) -> int:
        return self._inner.frame_bytes_max

    @frame_bytes_max.setter
    def frame_bytes_max(self, size: int) -> None:
        self._inner.frame_bytes_max = size

    def break_off(self) -> None:
        self._broken = True
        for scope in list(self._scopes):
            scope.cancel()

    async def send(self, frame: bytes) -> None:
        with self._unless_broken():
            await self._wires.passable(self.way)
            await self._inner.send(frame)

    async def receive(self) -> bytes:
        with self._unless_broken():
            frame = await self._inner.receive()
            here, there = self.way
            await self._wires.passable((there, here))
            return frame

    async def aclose(self, reason: str = "") -> None:
        self._wires.remove(self)
        await self._inner.aclose(reason)

    @contextmanager
    def _unless_broken(self) -> Iterator[None]:
        gone = Unavailable(f"{self.remote}: the link was cut")
        if self._broken:
            raise gone
        with trio.CancelScope() as scope:
            self._scopes[scope] = None
            try:
                yield
            finally:
                del self._scopes[scope]
        if scope.cancelled_caught:
            raise gone


class WiredTransport:
    """``ports.Transport`` of the node that listens at ``name``."""

    def __init__(self, wires: Wires, name: str) -> None:
        self._wires = wires
        self._name = name
        self._memory = MemoryTransport(wires.network, name)

    async def dial(self, address: str) -> Connection:
        way = (self._name, address)
        if self._wires.is_cut(way) or self._wires.is_cut(way[::-1]):
            await trio.lowlevel.checkpoint()
            raise Unavailable(f"cannot connect to {address}: no route")
        return WiredConnection(self._wires, way, await self._memory.dial(address))

    async def serve(self, address, handler, *, task_status) -> None:
        async def wired(connection: Connection) -> None:
            way = (address, connection.remote)
            await handler(WiredConnection(self._wires, way, connection))

        await self._memory.serve(address, wired, task_status=task_status)
