"""HTTPS for browsers with a certificate.

Hypercorn's own TLS neither tells an application who connected, nor reloads or revokes certificates.
So the handshake is that of nodes and clients, and Hypercorn gets each connection after it.
"""

import logging
import socket
import ssl
from contextlib import suppress
from typing import Any, Final

import trio
from hypercorn import Config
from hypercorn.app_wrappers import ASGIWrapper
from hypercorn.trio.tcp_server import TCPServer
from hypercorn.trio.worker_context import WorkerContext
from starlette.types import ASGIApp, Receive, Scope, Send

from flowactor.errors import FlowactorError
from flowactor.observability import ignore
from flowactor.transport.tls import Tls, TlsStream
from flowactor.web.visitors import CERTIFIED

__all__ = ["serve_tls"]

_log: Final = logging.getLogger("flowactor.web")

_HANDSHAKE_SECONDS: Final = 10.0
_SEND_SECONDS: Final = 10.0
"""Hypercorn shields its writes, so a browser that does not read would keep a node from ending."""


async def serve_tls(site: ASGIApp, config: Config, listener: socket.socket, tls: Tls) -> None:
    """Serve until cancelled."""
    context = WorkerContext(None)

    async def connected(plain: trio.SocketStream) -> None:
        try:
            with trio.fail_after(_HANDSHAKE_SECONDS):
                stream = await tls.accept(plain, plain.socket.getpeername()[0])
            app: Any = _certified(site, stream) if isinstance(stream, TlsStream) else site
            connection: Any = _Connection(stream, plain.socket)
            await TCPServer(ASGIWrapper(app), config, context, {}, connection).run()
        except (FlowactorError, OSError, trio.TooSlowError) as error:
            _log.debug("a connection to the dashboard was refused: %s", error)
        except Exception:  # noqa: BLE001  # it must not end the node
            _log.exception("a connection to the dashboard failed")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(tls.keep_fresh, ignore)  # the node reports changes of these files
        accepting = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
        await trio.serve_listeners(connected, [accepting])


def _certified(site: ASGIApp, stream: TlsStream) -> ASGIApp:
    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        known = {"scheme": "https", CERTIFIED: stream.certificate.account}
        await site({**scope, **known}, receive, send)

    return app


class _Connection:
    """What Hypercorn takes for a connection without TLS."""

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
        with trio.move_on_after(_SEND_SECONDS), suppress(ssl.SSLError):
            await self._stream.send_all(data)
            return
        await self.aclose()
        raise trio.BrokenResourceError("the browser does not take the answer")
