"""A transport of whole frames over the same paths and faults, without WebSockets, for speed."""

import errno
from collections.abc import Awaitable, Callable
from typing import Any, Final, NoReturn

import trio

from flowactor.errors import (
    ConfigurationError,
    FlowactorError,
    InvalidInput,
    MalformedDataError,
    Unavailable,
)
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, FRAME_BYTES_MAX, LINK_CONNECTIONS_MAX
from flowactor.observability import Observer, ignore
from flowactor.observability.connection_events import ConnectionRefused
from flowactor.ports import Connection
from flowactor.simulation.network.endpoints import Endpoint
from flowactor.simulation.network.streams import HostNetwork, SimulatedListener
from flowactor.transport.addresses import format_address, parse_address

Handler = Callable[[Connection], Awaitable[None]]

WELCOME: Final = b"welcome"
"""The first frame from the accepting side. It stands for the answer to a WebSocket handshake."""
REASON_BYTES_MAX: Final = 120
CLOSED_HERE: Final = "closed by this side"


class FrameConnection:
    """A connection that carries whole frames. See ``ports.Connection``."""

    def __init__(self, end: Endpoint, remote: str) -> None:
        self.frame_bytes_max = FRAME_BYTES_MAX
        self._end: Final = end
        self._remote: Final = remote
        # Only one task may wait for room on an endpoint. Further senders wait here.
        self._turns: Final = trio.lowlevel.ParkingLot()

    @property
    def remote(self) -> str:
        """Address of the other side."""
        return self._remote

    async def send(self, frame: bytes) -> None:
        """Send one frame. Waits while the window is full; a frame larger than the window is sent
        alone. A cancelled call has sent nothing.

        Raises:
            InvalidInput: the frame exceeds ``FRAME_BYTES_MAX``. Nothing was sent.
            Unavailable: the connection has ended. Earlier frames may or may not have arrived.
        """
        size = len(frame)
        if size > FRAME_BYTES_MAX:
            raise InvalidInput(f"a frame of {size} bytes, the limit is {FRAME_BYTES_MAX}")
        await trio.lowlevel.checkpoint()
        end = self._end
        wanted = min(size, end.window_bytes)
        while True:
            if end.unusable or end.farewell is not None:
                raise self._gone()
            if end.machine.frozen:
                await end.machine.thawed.park()
            elif end.writing:
                await self._turns.park()
            elif end.room >= wanted:
                end.send(frame)
                return
            else:
                try:
                    await end.wait_room(wanted)
                finally:
                    self._turns.unpark_all()

    async def receive(self) -> bytes:
        """Wait for the next frame. Frames sent before the other side closed are still received.

        Raises:
            Unavailable: the connection has ended. The message contains the other side's reason, if
                any.
            MalformedDataError: the frame exceeds this side's limit. The connection was closed with
                that reason.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        end = self._end
        assert not end.reading, "two tasks receive on one connection"
        waited = await end.wait_data()
        if end.closed or not end.chunks:
            raise self._gone()
        frame = end.read_whole()
        # Let other tasks run, but do not allow a cancellation to lose the frame that was read.
        if not waited:
            await trio.lowlevel.cancel_shielded_checkpoint()
        if len(frame) > self.frame_bytes_max:
            text = f"a message of {len(frame)} bytes, the limit is {self.frame_bytes_max}"
            await self.aclose(text)
            raise MalformedDataError(f"{self._remote}: {text}")
        return frame

    async def aclose(self, reason: str = "") -> None:
        """Close both directions and send the reason to the other side. Closing twice is allowed."""
        self._end.close(reason.encode()[:REASON_BYTES_MAX].decode(errors="ignore"))
        self._turns.unpark_all()
        await trio.lowlevel.checkpoint()

    def _gone(self) -> Unavailable:
        """Build the error that says why the connection has ended."""
        end = self._end
        why = "connection lost"
        if end.closed:
            why = CLOSED_HERE
        elif end.farewell is not None:
            why = f"closed by the other side: {end.farewell or 'no reason given'}"
        error = Unavailable(f"{self._remote}: {why}")
        error.outcome_unknown = True  # earlier frames may or may not have arrived
        return error


class FrameTransport:
    """``ports.Transport`` of one process. It serves up to ``connections_max`` connections at a
    time, and reports refused connections and failed handlers to ``observe``.
    """

    def __init__(
        self,
        host: HostNetwork,
        *,
        observe: Observer = ignore,
        connections_max: int = LINK_CONNECTIONS_MAX,
    ) -> None:
        self._host: Final = host
        self._observe: Final = observe
        self._connections_max: Final = connections_max
        self._connections = 0

    async def dial(self, address: str) -> FrameConnection:
        """Connect to ``HOST:PORT`` within ``CONNECT_TIMEOUT_SECONDS``.

        Raises:
            ConfigurationError: the address is invalid.
            Unavailable: nobody answers, or the server is full. Nothing was sent.
        """
        host, port = parse_address(address)
        if not host or not port:
            raise ConfigurationError(
                f"{address!r} is not a valid address to connect to: write HOST:PORT"
            )
        try:
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                return await self._open(host, port, address)
        except trio.TooSlowError:
            raise Unavailable(
                f"{address} did not answer within {CONNECT_TIMEOUT_SECONDS:g} s"
            ) from None
        except OSError as error:
            raise Unavailable(f"cannot connect to {address}: {error.strerror}") from error

    async def _open(self, host: str, port: int, address: str) -> FrameConnection:
        """Connect, and wait for the server's ``WELCOME`` frame."""
        end = await self._host.connect(host, port, whole=True)
        connection = FrameConnection(end, address)
        try:
            await connection.receive()
        except Unavailable as error:
            end.close()
            if end.farewell is None:
                raise Unavailable(f"{address} hung up during the handshake") from error
            raise Unavailable(f"{address} takes no more connections: {end.farewell}") from None
        except BaseException:
            end.close()
            raise
        return connection

    async def serve(
        self,
        address: str,
        handler: Handler,
        *,
        task_status: Any = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Accept connections until cancelled. See ``ports.Transport``.

        Raises:
            ConfigurationError: cannot listen on the address; the message says why.
        """
        host, port = parse_address(address)
        try:
            listener = self._host.open_listener(host, port)
        except OSError as error:
            hint = error.strerror
            if error.errno == errno.EADDRINUSE:
                hint = "another process uses the port: stop it, or choose another port"
            raise ConfigurationError(f"cannot listen on {address}: {hint}") from error
        try:
            async with trio.open_nursery() as nursery:
                task_status.started(format_address(host, listener.port))
                await self._accept(listener, handler, nursery)
        finally:
            listener.close()

    async def _accept(
        self, listener: SimulatedListener, handler: Handler, nursery: trio.Nursery
    ) -> NoReturn:
        while True:
            end = await listener.accept_end()
            connection = FrameConnection(end, self._host.name_of(end.peer))
            if self._connections < self._connections_max:
                self._connections += 1
                nursery.start_soon(self._handle, handler, connection)
            else:
                reason = f"the limit of {self._connections_max} connections is reached"
                self._observe(ConnectionRefused(connection.remote, reason))
                await connection.aclose(reason)

    async def _handle(self, handler: Handler, connection: FrameConnection) -> None:
        """Serve one connection and close it. The peer only sees the text of flowactor's errors."""
        reason = "connection lost"
        try:
            await connection.send(WELCOME)
            await handler(connection)
            reason = ""
        except Exception as error:  # noqa: BLE001  # a failed handler must not stop the server
            cause: BaseException = error
            while isinstance(cause, BaseExceptionGroup):
                cause = cause.exceptions[0]
            is_flowactor_error = isinstance(cause, FlowactorError)
            reason = str(cause) if is_flowactor_error else "internal error"
            if not isinstance(cause, Unavailable):
                shown = str(cause) if is_flowactor_error else repr(cause)
                self._observe(ConnectionRefused(connection.remote, shown))
        finally:
            self._connections -= 1
            await connection.aclose(reason)
