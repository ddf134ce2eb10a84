"""Accepts the connections of the node's web server. Hypercorn only speaks HTTP/1.1 on each.

Its own server ends at the first exception of any connection, which a malformed header can cause,
and has no limit of connections. Its TLS neither tells an application who connected, nor reloads or
revokes certificates: so the handshake is the same as for nodes and clients.
"""

import logging
import ssl
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

import trio
from hypercorn import Config
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from flowactor.errors import FlowactorError
from flowactor.limits import LOOK_SECONDS, WEB_CONNECTIONS_MAX, WEB_HEAD_BYTES_MAX, WEB_HEADERS_MAX
from flowactor.transport.tls import Tls, TlsStream
from flowactor.web.visitors import CERTIFIED

_log: Final = logging.getLogger("flowactor.web")

_HANDSHAKE_SECONDS: Final = 10.0
_SEND_SECONDS: Final = 10.0
"""A browser that stops reading a response for this long loses its connection."""
_SEND_BYTES: Final = 64 * 1024
_BODY_SECONDS: Final = 0.5
"""How long a refusal waits for the rest of its request."""
_EVENTS: Final = (b"content-type", b"text/event-stream")


class Connections:
    """Serves an application on each connection that it is given."""

    def __init__(self, site: ASGIApp, config: Config, tls: Tls | None) -> None:
        self._site: Final = _closing(_refusing_after_the_body(_with_small_heads(site)))
        self._config: Final = config
        self._tls: Final = tls
        self._context: Final = WorkerContext(None)  # no limit on the number of requests
        # The open connections, oldest first, each with the scope that ends it. Throughout this
        # class, ``plain`` is the TCP stream below any TLS, and identifies a connection.
        self._open: Final[dict[trio.SocketStream, trio.CancelScope]] = {}
        self._busy: Final[set[trio.SocketStream]] = set()

    async def serve(self, plain: trio.SocketStream) -> None:
        """Serve one connection. Nothing that happens on it raises, as that would end the node."""
        try:
            stream: trio.abc.Stream = plain
            if self._tls is not None:
                with trio.fail_after(_HANDSHAKE_SECONDS):
                    stream = await self._tls.accept(plain, plain.socket.getpeername()[0])
            await self._speak(plain, stream)
        except (FlowactorError, OSError, trio.TooSlowError) as error:
            _log.debug("a connection was refused: %s", error)
        except Exception:  # noqa: BLE001  # errors of pages are logged before they get here
            _log.debug("a connection failed", exc_info=True)

    async def _speak(self, plain: trio.SocketStream, stream: trio.abc.Stream) -> None:
        """Let Hypercorn serve a connection. At the limit, first close the oldest idle connection,
        or the oldest of all if none is idle.
        """
        app: Any = _certified(self._site, stream) if isinstance(stream, TlsStream) else self._site
        connection: Any = _Connection(stream, plain.socket)
        if len(self._open) >= WEB_CONNECTIONS_MAX:
            idle = (each for each in self._open if each not in self._busy)
            self._end(next(idle, None) or next(iter(self._open)))
        app = self._noting_work(app, plain)
        try:
            with trio.CancelScope() as self._open[plain]:
                # The empty dict is the state of ASGI's lifespan, which is not used.
                server = _Http1Server(ASGIWrapper(app), self._config, self._context, {}, connection)
                await server.run()
        finally:
            self._open.pop(plain, None)

    def _noting_work(self, site: ASGIApp, plain: trio.SocketStream) -> ASGIApp:
        """Wrap the app so that it keeps ``_busy`` up to date. A connection is busy from the end of
        a request until the end of its response.
        """

        async def app(scope: Scope, receive: Receive, send: Send) -> None:
            async def receiving() -> Message:
                message = await receive()
                if message["type"] == "http.request" and not message.get("more_body"):
                    self._busy.add(plain)
                return message

            # A GET has no body to wait for, so the app may never call ``receive``.
            if scope.get("method") == "GET":
                self._busy.add(plain)
            try:
                await site(scope, receiving, send)
            finally:
                self._busy.discard(plain)

        return app

    async def finish(self) -> None:
        """Let each connection end after its present request, and wait for that."""
        await self._context.terminated.set()
        while self._open:  # noqa: ASYNC110  # once, for a moment
            await trio.sleep(LOOK_SECONDS)

    def close(self) -> None:
        """End all connections now."""
        for plain in list(self._open):
            self._end(plain)

    def _end(self, plain: trio.SocketStream) -> None:
        self._open.pop(plain).cancel()
        plain.socket.close()  # Hypercorn shields its writes


class _Http1Server(TCPServer):
    """Never switches to HTTP/2, for which Hypercorn has no setting. An HTTP/2 connection carries
    many requests at once, so the limit of connections would not limit memory.
    """

    async def _read_data(self) -> None:
        http1: Any = self.protocol.protocol
        http1._check_protocol = _ignore_upgrade  # noqa: SLF001  # pyproject.toml pins the version
        await super()._read_data()


async def _ignore_upgrade(_request: object) -> None:
    await trio.lowlevel.checkpoint()


def _with_small_heads(site: ASGIApp) -> ASGIApp:
    """Refuse large request heads. Hypercorn checks only those that arrive in several pieces."""

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        headers = scope["headers"]
        answer = site
        size = len(scope["raw_path"]) + len(scope["query_string"])
        size += sum(len(name) + len(value) for name, value in headers)
        if size > WEB_HEAD_BYTES_MAX or len(headers) > WEB_HEADERS_MAX:
            answer = PlainTextResponse("The address and headers are too large.\n", 431)
        await answer(scope, receive, send)

    return app


def _refusing_after_the_body(site: ASGIApp) -> ASGIApp:
    """Delay a refusal or a redirect until the request's body has arrived, unless it is large.

    Hypercorn closes the connection after an early response. If the body then arrives, the system
    resets the connection, and the client gets a network error instead of the refusal.
    """

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        has_more, size = True, 0
        # The last part of the body, if it was read here. The app would otherwise wait for it.
        kept: list[Message] = []

        async def receiving() -> Message:
            nonlocal has_more, size
            message = kept.pop() if kept else await receive()
            has_more = message.get("more_body", False)
            size += len(message.get("body", b""))
            return message

        async def sending(message: Message) -> None:
            if message.get("status", HTTPStatus.OK) >= HTTPStatus.MULTIPLE_CHOICES:
                with trio.move_on_after(_BODY_SECONDS):
                    while has_more and size < _SEND_BYTES:
                        if not (part := await receiving()).get("more_body"):
                            kept.append(part)
            await send(message)

        await site(scope, receiving, sending)

    return app


def _closing(site: ASGIApp) -> ASGIApp:
    """Close the connection after a refused token, and after an event stream. A stream may end
    because its token is revoked, when it is too late to add a header.
    """

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        async def sending(message: Message) -> None:
            if message["type"] == "http.response.start" and (
                message["status"] == HTTPStatus.UNAUTHORIZED
                or _EVENTS in message.get("headers", ())
            ):
                message["headers"] = [*message.get("headers", ()), (b"connection", b"close")]
            await send(message)

        await site(scope, receive, sending)

    return app


def _certified(site: ASGIApp, stream: TlsStream) -> ASGIApp:
    """Wrap the app so that each request carries the account in the client's certificate."""

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        known = {"scheme": "https", CERTIFIED: stream.certificate.account}
        await site({**scope, **known}, receive, send)

    return app


class _Connection:
    """A connection that Hypercorn treats as one without TLS."""

    def __init__(self, stream: trio.abc.Stream, below: trio.socket.SocketType) -> None:
        self.socket: Final = below
        self.aclose: Final = stream.aclose
        self._stream: Final = stream

    async def receive_some(self, max_bytes: int) -> bytes:
        try:
            return bytes(await self._stream.receive_some(max_bytes))
        except trio.BrokenResourceError:  # such as after a revocation: let the browser know at once
            await self.aclose()
            raise

    async def send_all(self, data: bytes) -> None:
        with trio.move_on_after(_SEND_SECONDS) as patience, suppress(ssl.SSLError):
            for start in range(0, len(data), _SEND_BYTES):
                await self._stream.send_all(data[start : start + _SEND_BYTES])
                patience.deadline = trio.current_time() + _SEND_SECONDS
            return
        await self.aclose()
        raise trio.BrokenResourceError("the browser is not reading the response")
