"""Streams and listeners: the network as one process sees it, with the interface that the real
transport uses.
"""

import errno
import os
from collections import deque
from collections.abc import Callable, Sequence
from typing import Final

import trio

from flowactor.limits import RECEIVE_BYTES_MAX
from flowactor.simulation.network.addresses import host_of, machine_of
from flowactor.simulation.network.endpoints import Endpoint, NetworkHost
from flowactor.transport.addresses import format_address

FREE_PORT: Final = 40_000


class SimulatedStream(trio.abc.Stream):
    """A simulated TCP connection: bytes stay in order, but may arrive in any pieces."""

    def __init__(self, end: Endpoint) -> None:
        self.end: Final = end

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Send all data. Waits while the window is full."""
        await trio.lowlevel.checkpoint()
        end = self.end
        unsent = data if len(data) <= end.room else memoryview(data)  # avoids copying each piece
        while True:
            if end.writing:
                raise trio.BusyResourceError("another task sends on this stream")
            if end.unusable:
                raise end.trouble()
            if end.machine.frozen:
                await end.machine.thawed.park()
                continue
            if 0 < len(unsent) <= end.room:
                end.send(bytes(unsent))
                return
            if (size := min(len(unsent), end.room)) > 0:
                end.send(bytes(unsent[:size]))
                unsent = unsent[size:]
            if not unsent:
                return
            # Wait for up to half a window, rather than waking for every byte that the peer reads.
            await end.wait_room(min(len(unsent), end.window_bytes // 2))

    def send_some(self, data: bytes) -> int:
        """Send what fits into the window, and return its size. ``send_all`` reports any error."""
        end = self.end
        size = min(len(data), end.room)
        if size <= 0 or end.writing or end.unusable or end.machine.frozen:
            return 0
        end.send(data[:size])
        return size

    async def wait_send_all_might_not_block(self) -> None:
        """Wait until there is room in the window."""
        await trio.lowlevel.checkpoint()
        end = self.end
        if end.writing:
            raise trio.BusyResourceError("another task sends on this stream")
        while end.room <= 0 and not end.unusable:
            await end.wait_room(1)
        if end.unusable:
            raise end.trouble()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Wait for data. Returns ``b""`` at the end of the stream."""
        bytes_max = RECEIVE_BYTES_MAX if max_bytes is None else max_bytes
        if bytes_max < 1:
            raise ValueError("max_bytes must be at least 1")
        await trio.lowlevel.checkpoint_if_cancelled()
        end = self.end
        if end.reading:
            raise trio.BusyResourceError("another task receives on this stream")
        waited = await end.wait_data()
        if end.chunks and not end.closed:
            data = end.read(bytes_max)
        elif end.farewell is not None and not end.closed:
            data = b""
        else:
            raise end.trouble()
        # Let other tasks run, but do not allow a cancellation to lose the data that was read.
        if not waited:
            await trio.lowlevel.cancel_shielded_checkpoint()
        return data

    async def aclose(self) -> None:
        """Close both directions."""
        self.end.close()
        await trio.lowlevel.checkpoint()


class SimulatedListener(trio.abc.Listener[SimulatedStream]):
    """Queue of incoming connections for one port of a machine."""

    def __init__(self, machine: NetworkHost, port: int) -> None:
        self.port: Final = port
        self._machine: Final = machine
        self._queue: Final[deque[Endpoint]] = deque()
        self._changed: Final = trio.lowlevel.ParkingLot()
        self._closed = False

    def offer(self, end: Endpoint) -> None:
        """Queue an incoming connection."""
        self._queue.append(end)
        self._changed.unpark()

    async def accept_end(self) -> Endpoint:
        """Wait for a connection. In a killed process this waits forever."""
        await trio.lowlevel.checkpoint()
        while True:
            if self._closed:
                raise trio.ClosedResourceError("the listener is closed")
            if self._machine.frozen:
                await self._machine.thawed.park()
            elif self._queue:
                return self._queue.popleft()
            else:
                await self._changed.park()

    async def accept(self) -> SimulatedStream:
        """Like ``accept_end``, but returns a stream."""
        return SimulatedStream(await self.accept_end())

    def close(self) -> None:
        """Free the port and reset all connections that were not accepted."""
        if self._closed:
            return
        self._closed = True
        # After a kill, the machine's next process may already be listening on this port.
        if self._machine.listeners.get(self.port) is self:
            del self._machine.listeners[self.port]
        for end in self._queue:
            if end.alive:
                end.abort()
        self._queue.clear()
        self._changed.unpark_all()

    async def aclose(self) -> None:
        """See ``close``."""
        self.close()
        await trio.lowlevel.checkpoint()


class HostNetwork:
    """The network as one process sees it, from its start to its end. Implements ``StreamNetwork``.

    Args:
        pair: opens a connection (machine, port, keep message boundaries) and returns its near
            endpoint.
        machine: where the process runs.
    """

    def __init__(self, pair: Callable[[int, int, bool], Endpoint], machine: NetworkHost) -> None:
        self._pair: Final = pair
        self._machine: Final = machine

    async def open_stream(self, host: str, port: int) -> SimulatedStream:
        """Connect to a port. Waits for as long as nothing gets through. Raises ``OSError``."""
        return SimulatedStream(await self.connect(host, port, whole=False))

    async def connect(self, host: str, port: int, *, whole: bool) -> Endpoint:
        """Like ``open_stream``, but returns the endpoint. ``whole`` keeps message boundaries."""
        await trio.lowlevel.checkpoint()
        machine = self._machine
        self._check_alive()
        target = machine_of(host, machine.number)
        end = self._pair(target, port, whole)
        try:
            while not end.connected and not end.error:
                await end.wait_change()
            while machine.frozen:
                await machine.thawed.park()
        except BaseException:
            end.close()
            raise
        if end.error:
            raise OSError(end.error, os.strerror(end.error))
        return end

    async def listen(self, host: str, port: int) -> tuple[Sequence[SimulatedListener], int]:
        """Listen on a port of this machine. Port 0 selects the first free one from 40000."""
        await trio.lowlevel.checkpoint()
        listener = self.open_listener(host, port)
        return [listener], listener.port

    def open_listener(self, host: str, port: int) -> SimulatedListener:
        """Like ``listen``, without a checkpoint."""
        self._check_alive()
        machine = self._machine
        if machine_of(host, machine.number) != machine.number:
            raise OSError(errno.EADDRNOTAVAIL, os.strerror(errno.EADDRNOTAVAIL))
        if port == 0:
            port = FREE_PORT
            while port in machine.listeners:
                port += 1
        if port in machine.listeners:
            raise OSError(errno.EADDRINUSE, os.strerror(errno.EADDRINUSE))
        machine.listeners[port] = listener = SimulatedListener(machine, port)
        return listener

    def remote_name(self, stream: trio.abc.Stream) -> str:
        """``host:port`` of the other side."""
        assert isinstance(stream, SimulatedStream)
        return self.name_of(stream.end.peer)

    @staticmethod
    def name_of(end: Endpoint) -> str:
        """``host:port`` of an endpoint."""
        return format_address(host_of(end.machine.number), end.port)

    def _check_alive(self) -> None:
        """Refuse to use the network for a killed process, whose tasks may still be unwinding."""
        if self._machine.host is not self:
            raise OSError(errno.ENETDOWN, os.strerror(errno.ENETDOWN))
