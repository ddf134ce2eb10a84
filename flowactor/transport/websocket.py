"""The transport between processes: frames over WebSockets.

trio-websocket performs the handshake (``handshake``); the frames are flowactor's own
(``websocket_frames``). A connection has no task of its own: the caller of ``receive`` reads the
stream, and the caller of ``send`` writes it.

There are two ways to send. ``send`` waits for its turn and for the socket. ``send_now`` never
waits: it writes what the socket accepts, and leaves the rest in ``_unsent``, which the next
``send`` writes first.
"""

import errno
import os
import ssl
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, runtime_checkable

import trio

from flowactor.errors import (
    ConfigurationError,
    FlowactorError,
    InvalidInput,
    MalformedDataError,
    Refused,
    Unavailable,
)
from flowactor.limits import (
    CLOSE_TIMEOUT_SECONDS,
    CONNECT_TIMEOUT_SECONDS,
    FRAME_BYTES_MAX,
    LARGE_BYTES_MIN,
    LINK_CONNECTIONS_MAX,
    RECEIVE_BYTES_MAX,
    RECEIVE_BYTES_MIN,
)
from flowactor.observability.connection_events import ConnectionRefused, ignore
from flowactor.ports import Connection
from flowactor.security.tokens import without_tokens
from flowactor.transport import websocket_frames as framing
from flowactor.transport.addresses import format_address, parse_address
from flowactor.transport.handshake import NothingSaid, accept_handshake, offer_handshake
from flowactor.transport.network import StreamNetwork
from flowactor.transport.origins import is_foreign
from flowactor.transport.system import BareSocket, TcpNetwork, random_mask
from flowactor.transport.tls import Tls, TlsStream
from flowactor.transport.websocket_frames import Close, FrameReader, Ping, ProtocolViolation

if TYPE_CHECKING:
    from flowactor.observability.events import Observer

Handler = Callable[[Connection], Awaitable[None]]

CLOSED_HERE: Final = "closed by this side"
INTERNAL_ERROR: Final = 1011
REFUSED: Final = 1008
"""Two status codes for close frames (RFC 6455, section 7.4)."""
# Content-Length must match the body, including its line break.
NO_ROOM: Final = (
    b"HTTP/1.1 503 Service Unavailable\r\nContent-Type: text/plain\r\n"
    b"Content-Length: 33\r\nConnection: close\r\n\r\nthe limit of connections is met\r\n"
)


@runtime_checkable
class BareStream(Protocol):
    """A stream that can send without waiting: a TCP socket, or a simulated one."""

    def send_some(self, data: bytes, /) -> int:
        """Send as much as possible right now, and return the number of bytes."""

    async def receive_some(self, bytes_max: int, /) -> bytes:
        """Wait for data. The result is empty if the stream has ended."""


def _bare_stream(stream: object) -> BareStream | None:
    if type(stream) is trio.SocketStream:
        return BareSocket(stream)
    return stream if isinstance(stream, BareStream) else None


class WebSocketConnection:
    """A stream after its handshake; implements ``ports.Connection``.

    Many tasks may call ``send``, one at a time may call ``receive``. Cancelling ``receive`` loses
    nothing. Cancelling a ``send`` that has started ends the connection, because part of a frame was
    sent.

    Args:
        leftover: the bytes that were read beyond the end of the handshake.
        random_masks: a client masks its frames with random keys, instead of with zero.
        large_frames: shared by the connections of a server, which take turns to unmask and decode
            large frames. All at once, they would block the event loop for seconds.

    Attributes:
        account: whom the other side's certificate names; None without TLS.
        frames_per_pass: how many buffered frames ``receive`` returns before other tasks run.
        on_progress: called whenever a further part of a large frame has arrived.
    """

    def __init__(
        self,
        stream: trio.abc.Stream,
        leftover: bytes,
        remote: str,
        *,
        is_client: bool,
        random_masks: bool = True,
        large_frames: trio.Lock | None = None,
    ) -> None:
        self.frames_per_pass = 1
        self._frames_in_pass = 0  # buffered frames returned since other tasks last ran
        self.on_progress: Callable[[], None] = lambda: None
        self._large_frames: Final = large_frames
        tls = stream if isinstance(stream, TlsStream) else None
        wire = stream if tls is None else tls.wire
        self.account: Final = None if tls is None else tls.certificate.account
        self._tls: Final = tls
        # ``_stream`` lies below TLS, so data must be encrypted before it is written there.
        # ``_bare`` is a faster way to use the same stream, or None if it has none.
        self._stream: Final = wire
        self._bare: Final = _bare_stream(wire)
        if tls is not None and self._bare is not None:
            tls.read_wire = self._bare.receive_some
        self._unsent = b""  # the rest of a frame from ``send_now``, in wire format
        self._remote: Final = remote
        self._masked: Final = is_client
        self._random_masks: Final = is_client and random_masks
        self._reader: Final = FrameReader(masked=not is_client, payload_bytes_max=FRAME_BYTES_MAX)
        self._reader.feed(leftover)
        self._read_bytes = RECEIVE_BYTES_MIN  # the size of the next read, which adapts to traffic
        self._turns: Final = trio.lowlevel.ParkingLot()  # the tasks that wait to write
        self._reading = self._writing = False  # a task is reading or writing the stream
        self._closed = False  # this side has begun to close the connection
        # The reasons why nothing more can be sent or received. They are separate because the other
        # side may have sent its reason for leaving before our send failed, and it can still be
        # read. None means that this direction is still open.
        self._send_end: str | None = None
        self._receive_end: str | None = None

    @property
    def remote(self) -> str:
        """The other side's address, for display."""
        return self._remote

    @property
    def frame_bytes_max(self) -> int:
        """The maximum size of a received frame; ``greet`` lowers it until the other side is
        identified.
        """
        return self._reader.payload_bytes_max

    @frame_bytes_max.setter
    def frame_bytes_max(self, size: int) -> None:
        self._reader.payload_bytes_max = size

    async def send(self, frame: bytes) -> None:
        """Send a frame. Frames of several tasks are sent one after another.

        Raises:
            InvalidInput: the frame exceeds ``FRAME_BYTES_MAX``; nothing was sent.
            Unavailable: the connection has ended; it is unknown whether the frame arrived.
        """
        if len(frame) > FRAME_BYTES_MAX:
            raise InvalidInput(f"a frame of {len(frame)} bytes, the limit is {FRAME_BYTES_MAX}")
        await self._write(framing.binary(frame, masked=self._masked, mask=self._new_mask()))

    @property
    def can_send_now(self) -> bool:
        """True if ``send_now`` may be called: the connection is open, and no write is pending."""
        is_busy = self._writing or self._unsent or self._turns
        has_ended = self._closed or self._send_end or self._receive_end
        return self._bare is not None and not is_busy and not has_ended

    def send_now(self, frame: bytes) -> bool:
        """Send without waiting, and return whether the whole frame was written. See
        ``link.SendsAtOnce``.
        """
        assert self._bare is not None, "only TCP can send at once"
        data = framing.binary(frame, masked=self._masked, mask=self._new_mask())
        if self._tls is not None:
            try:
                data = self._tls.encrypt(data)
            except trio.BrokenResourceError as error:
                self._end_sending(str(error))
                return False  # the next ``send`` reports it
        self._unsent = data[self._bare.send_some(data) :]
        return not self._unsent

    async def receive(self) -> bytes:
        """Wait for the next frame.

        Raises:
            Unavailable: the connection has ended; the text contains the other side's reason, if
                any.
            MalformedDataError: the other side violated the protocol or a limit. It was informed,
                and the connection has ended.
        """
        await trio.lowlevel.checkpoint_if_cancelled()
        waited = False
        while self._receive_end is None:
            if self._large_frames is not None and self._reader.has_large_frame:
                # Queue up, so that other tasks run between the large frames of all connections.
                async with self._large_frames:
                    await trio.lowlevel.checkpoint()
            try:
                item = self._reader.next()
            except ProtocolViolation as violation:
                await self.close_with(violation.code, str(violation))
                raise MalformedDataError(f"{self._remote}: {violation}") from violation
            if type(item) is bytes:
                # Buffered frames need no wait, so yield now and then to let other tasks run. That
                # must not be cancelled, or the frame in ``item`` would be lost.
                self._frames_in_pass = 0 if waited else self._frames_in_pass + 1
                if self._frames_in_pass >= self.frames_per_pass:
                    self._frames_in_pass = 0
                    await trio.lowlevel.cancel_shielded_checkpoint()
                return item
            match item:
                case None:
                    if waited and self._reader.buffered_bytes >= LARGE_BYTES_MIN:
                        self.on_progress()
                    waited = True
                    await self._read_more()
                case Ping(payload):
                    if not self._writing:  # otherwise the pong would be too late to be useful
                        pong = framing.pong(payload, masked=self._masked, mask=self._new_mask())
                        with suppress(Unavailable):  # frames received before the end are still read
                            await self._write(pong)
                case Close(_, reason):
                    self._receive_end = f"closed by the other side: {reason or 'no reason given'}"
        raise self._gone(self._receive_end)

    async def aclose(self, reason: str = "") -> None:
        """Close the connection: send the reason and give the other side ``CLOSE_TIMEOUT_SECONDS``
        to read it. If cancelled, close at once. May be called again.
        """
        await self.close_with(framing.NORMAL, reason)

    async def close_with(self, code: int, reason: str) -> None:
        """Like ``aclose``, with a status code of RFC 6455, section 7.4."""
        if self._closed:
            await trio.lowlevel.checkpoint()
            return
        self._closed = True
        try:
            with trio.move_on_after(CLOSE_TIMEOUT_SECONDS):
                await self._send_close(code, reason)
        finally:
            self._end_sending(CLOSED_HERE)
            self._receive_end = self._receive_end or CLOSED_HERE
            await trio.aclose_forcefully(self._stream)

    async def _send_close(self, code: int, reason: str) -> None:
        """Send the close frame, then read until the other side has received it. If a socket is
        closed with unread bytes, the kernel discards the reason in transit.
        """
        frame = framing.close(code, reason, masked=self._masked, mask=self._new_mask())
        try:
            await self._transmit(frame)
        except Unavailable:
            return
        self._send_end = CLOSED_HERE
        # After a protocol violation, further bytes are discarded without being parsed.
        can_parse = True
        # Only one task may read, so do not wait if another one is in ``receive``.
        while self._receive_end is None and not self._reading:
            try:
                item = self._reader.next() if can_parse else None
            except ProtocolViolation:
                can_parse = False
                item = None
            match item:
                case None:
                    await self._read_more(keep=can_parse)
                case Close():
                    return
                case bytes() | Ping():
                    pass

    async def _read_more(self, *, keep: bool = True) -> None:
        """Feed the frame reader, or record the end of the stream."""
        assert not self._reading, "two tasks receive on one connection"
        self._reading = True
        try:
            data = await (self._tls or self._bare or self._stream).receive_some(self._read_bytes)
        except (trio.BrokenResourceError, trio.ClosedResourceError):
            data = b""
        finally:
            self._reading = False
        if not data:
            self._receive_end = self._receive_end or "connection lost"
            return
        if len(data) == self._read_bytes:
            self._read_bytes = min(2 * self._read_bytes, RECEIVE_BYTES_MAX)
        elif len(data) < RECEIVE_BYTES_MIN:
            self._read_bytes = RECEIVE_BYTES_MIN  # the whole size is allocated for each call
        if keep:
            self._reader.feed(bytes(data))

    async def _write(self, data: bytes) -> None:
        """Like ``_transmit``, but fail if the other side is known to have left."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._receive_end is not None:
            raise self._gone(self._receive_end)
        await self._transmit(data)

    async def _transmit(self, data: bytes) -> None:
        """Wait for this task's turn, and write an encoded frame. If the write fails or is
        cancelled, nothing more can be sent, because the stream may end in the middle of a frame.
        """
        while self._writing and self._send_end is None:
            await self._turns.park()
        if self._send_end is not None:
            raise self._gone(self._send_end)
        self._writing = True
        complete = False
        try:
            if self._tls is not None:
                data = self._tls.encrypt(data)
            # ``_unsent`` is already encrypted, so it is added only now.
            data = self._unsent + data
            self._unsent = b""
            await self._stream.send_all(data)
            complete = True
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise self._gone("connection lost") from error
        finally:
            self._writing = False
            if not complete:
                self._end_sending("connection lost")
            elif self._turns:
                self._turns.unpark()

    def _new_mask(self) -> bytes:
        return random_mask() if self._random_masks else framing.ZERO_MASK

    def _end_sending(self, why: str) -> None:
        if self._send_end is None:
            self._send_end = why
        self._turns.unpark_all()

    def _gone(self, why: str) -> Unavailable:
        error = Unavailable(f"{self._remote}: {why}")
        error.outcome_unknown = True  # frames sent before may or may not have arrived
        return error


class WebSocketTransport:
    """``ports.Transport`` over WebSockets.

    Args:
        network: creates the streams; TCP by default.
        observe: called for connections that were rejected or ended because of an error.
        connections_max: maximum number of inbound connections; further ones are rejected with a
            reason.
        tls: encrypts all connections, and requires certificates; None: neither.
        random_masks: mask each frame of an outgoing connection with a random key, as RFC 6455
            requires. If False, the key is zero: nodes replicate faster that way, and the bytes of a
            simulation are reproducible.
        advertised: the address at which others reach this side, if it listens on another one.
    """

    def __init__(
        self,
        network: StreamNetwork | None = None,
        *,
        observe: "Observer" = ignore,
        connections_max: int = LINK_CONNECTIONS_MAX,
        tls: Tls | None = None,
        random_masks: bool = True,
        advertised: str | None = None,
    ) -> None:
        self._own_addresses: Final = {advertised} if advertised else set[str]()
        self._random_masks: Final = random_masks
        self._tls: Final = tls
        self._network: Final = network or TcpNetwork()
        self._observe: Final = observe
        self._connections_max: Final = connections_max
        self._connections = 0
        self._large_frames: Final = trio.Lock()

    async def dial(self, address: str) -> WebSocketConnection:
        """Connect to ``HOST:PORT`` or ``[IPV6]:PORT`` within ``CONNECT_TIMEOUT_SECONDS``.

        Raises:
            ConfigurationError: the address is invalid.
            Unavailable: nothing answers, or the other side has reached its connection limit.
                Nothing happened.
            Refused: the other side speaks HTTP, but does not accept a WebSocket; or one side does
                not accept the other's certificate.
            MalformedDataError: the other side does not speak HTTP, or no TLS.
        """
        host, port = parse_address(address)
        if not host or not port:
            raise ConfigurationError(
                f"{address!r} is not a valid address to connect to: write HOST:PORT"
            )
        try:
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                return await self._open(host, port, format_address(host, port))
        except trio.TooSlowError:
            raise Unavailable(
                f"{address} did not answer within {CONNECT_TIMEOUT_SECONDS:g} s"
            ) from None
        except OSError as error:
            raise Unavailable(f"cannot connect to {address}: {_explain(error)}") from error

    async def _open(self, host: str, port: int, remote: str) -> WebSocketConnection:
        """Connect with TLS if it is configured, and fall back to plain TCP if that is allowed."""
        tls = self._tls
        if tls is not None:
            try:
                return await self._upgrade(host, port, remote, tls)
            except (ssl.SSLError, trio.BrokenResourceError) as error:
                if not tls.accepts_plain:
                    raise MalformedDataError(
                        f"{remote} does not speak TLS: is it a node without --tls?"
                    ) from error
        return await self._upgrade(host, port, remote, None)

    async def _upgrade(
        self, host: str, port: int, remote: str, tls: Tls | None
    ) -> WebSocketConnection:
        """Open a stream, and perform the client's TLS and WebSocket handshakes on it."""
        stream = await self._network.open_stream(host, port)
        try:
            if tls is not None:
                stream = await tls.offer(stream, remote)
            leftover = await offer_handshake(stream, remote)
        except BaseException as error:
            await trio.aclose_forcefully(stream)
            if isinstance(stream, TlsStream) and stream.alert:
                raise Refused(
                    f"{remote} refuses this side's certificate: {stream.alert}"
                ) from error
            raise
        return WebSocketConnection(
            stream, leftover, remote, is_client=True, random_masks=self._random_masks
        )

    async def serve(
        self,
        address: str,
        handler: Handler,
        *,
        task_status: Any = trio.TASK_STATUS_IGNORED,
    ) -> None:
        """Accept connections forever; see ``ports.Transport``.

        An exception of a handler ends its connection. The other side gets the text if it is one of
        flowactor's errors. The connection is closed when its handler returns.

        Raises:
            ConfigurationError: cannot listen on the address; the message says why.
        """
        host, port = parse_address(address)
        try:
            listeners, bound_port = await self._network.listen(host, port)
        except OSError as error:
            raise ConfigurationError(_explain_listen(address, error)) from error
        self._own_addresses.add(format_address(host, bound_port))
        serve_one = partial(self._serve_stream, handler)
        async with trio.open_nursery() as nursery:
            await nursery.start(trio.serve_listeners, serve_one, listeners)
            if self._tls is not None:
                nursery.start_soon(self._tls.keep_fresh, self._observe, name="certificates")
            task_status.started(format_address(host, bound_port))

    async def _serve_stream(self, handler: Handler, stream: trio.abc.Stream) -> None:
        remote = self._network.remote_name(stream)
        try:
            if self._tls is not None:
                with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                    stream = await self._tls.accept(stream, remote)
            await self._serve_upgraded(handler, stream, remote)
        except NothingSaid:  # such as a load balancer that checks the port
            pass
        except Exception as error:  # noqa: BLE001  # ends only this connection
            self._observe(ConnectionRefused(remote, _describe(error)))
        finally:
            await trio.aclose_forcefully(stream)

    async def _serve_upgraded(self, handler: Handler, stream: trio.abc.Stream, remote: str) -> None:
        """Serve a stream after its TLS handshake, if there is one. It counts towards the limit only
        from here on, so that peers without a certificate cannot use up the connections.
        """
        self._connections += 1
        try:
            if self._connections > self._connections_max:
                await self._turn_away(stream, remote)
                return
            has_tls = isinstance(stream, TlsStream)
            is_foreign_page = partial(
                is_foreign, own_addresses=self._own_addresses, has_tls=has_tls
            )
            with trio.fail_after(CONNECT_TIMEOUT_SECONDS):
                leftover = await accept_handshake(stream, remote, is_foreign_page)
            connection = WebSocketConnection(
                stream, leftover, remote, is_client=False, large_frames=self._large_frames
            )
            await self._handle(handler, connection)
        finally:
            self._connections -= 1

    async def _turn_away(self, stream: trio.abc.Stream, remote: str) -> None:
        self._observe(
            ConnectionRefused(
                remote, f"the limit of {self._connections_max} connections is reached"
            )
        )
        with trio.move_on_after(CLOSE_TIMEOUT_SECONDS):
            # Unread bytes would reset the connection and discard the response.
            await stream.receive_some(RECEIVE_BYTES_MIN)
            await stream.send_all(NO_ROOM)

    async def _handle(self, handler: Handler, connection: WebSocketConnection) -> None:
        """Run the handler, and close the connection with a status that says how it has ended."""
        try:
            await handler(connection)
        except Exception as error:
            cause = _first_cause(error)
            if isinstance(cause, Unavailable):
                await connection.aclose()  # the usual end: the other side left
                return
            if isinstance(cause, FlowactorError):
                await connection.close_with(REFUSED, str(cause))
            else:
                await connection.close_with(INTERNAL_ERROR, "internal error")
            raise
        await connection.aclose()


def _first_cause(error: BaseException) -> BaseException:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return error


def _describe(error: BaseException) -> str:
    error = _first_cause(error)
    if isinstance(error, trio.TooSlowError):
        return f"no WebSocket handshake within {CONNECT_TIMEOUT_SECONDS:g} s"
    # The error may quote a malformed hello or address, and the token in it.
    return without_tokens(str(error) if isinstance(error, FlowactorError) else repr(error))


def _explain(error: OSError) -> str:
    """The actual reason inside the error that Trio raises after trying all addresses of a host."""
    cause = error.__cause__
    first = _first_cause(cause) if cause is not None else error
    number = getattr(first, "errno", None) or 0
    # Trio's own text repeats the address. Errors of name resolution have negative numbers.
    return os.strerror(number) if number > 0 else getattr(first, "strerror", None) or str(first)


def _explain_listen(address: str, error: OSError) -> str:
    hints: dict[int | None, str] = {
        errno.EADDRINUSE: "another process uses the port: stop it, or choose another port",
        errno.EACCES: "ports below 1024 need privileges: choose a higher one",
        errno.EADDRNOTAVAIL: "this machine does not have the address: wait for it, or change it",
    }
    hint = hints.get(error.errno, _explain(error))
    return f"cannot listen on {address}: {hint}"
