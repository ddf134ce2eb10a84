"""Serves the dashboard in a thread of its own, so that a slow page never delays the node.

Pages use a client over the bridge. Starlette, Jinja2 and Hypercorn are imported only if the node
has a dashboard, and before it takes part in elections. HTTP/2 is disabled, because one connection
could otherwise hold many unfinished requests.
"""

import logging
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Final

import trio
from hypercorn import Config
from starlette.types import ASGIApp

from flowactor._support.fork_safety import hide_port_from_forks
from flowactor.errors import ConfigurationError
from flowactor.limits import WEB_HEAD_BYTES_MAX
from flowactor.observability import ignore
from flowactor.transport.addresses import format_address, parse_address
from flowactor.transport.tls import Tls
from flowactor.web.connections import Connections

_GRACE_SECONDS: Final = 1.0
"""Requests that are running when the node stops get this long."""


@asynccontextmanager
async def serving(
    build: Callable[[], ASGIApp], listener: socket.socket, tls: Tls | None = None
) -> AsyncIterator[str]:
    """Serve an application during the block, in this event loop. The value is its address."""
    host, port = listener.getsockname()[:2]
    config = Config()
    config.errorlog = logging.getLogger("flowactor.web.server")
    config.include_server_header = False
    config.h11_max_incomplete_size = WEB_HEAD_BYTES_MAX
    connections = Connections(build(), config, tls)
    accepting = trio.SocketListener(trio.socket.from_stdlib_socket(listener))
    async with trio.open_nursery() as nursery:
        if tls is not None:
            nursery.start_soon(tls.keep_fresh, ignore)  # the node reports changes of these files
        nursery.start_soon(trio.serve_listeners, connections.serve, [accepting])
        try:
            yield format_address(host, port)
            with trio.move_on_after(_GRACE_SECONDS):
                await connections.finish()
        finally:
            connections.close()
            nursery.cancel_scope.cancel()


def bind(address: str, what: str) -> socket.socket:
    """Bind the address of ``what``.

    Raises:
        ConfigurationError: it cannot be used.
    """
    host, port = parse_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return hide_port_from_forks(socket.create_server((host, port), family=family))
    except OSError as error:
        raise ConfigurationError(
            f"{what} cannot listen on {address}: {error.strerror or error}"
        ) from error
