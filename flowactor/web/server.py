"""Serves the dashboard in a thread of its own, so that a slow page never delays the node."""

import logging
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

import trio
from hypercorn import Config
from hypercorn.trio import serve
from starlette.types import ASGIApp

from flowactor.errors import ConfigurationError
from flowactor.transport.network import format_address, parse_address
from flowactor.transport.tls import Tls
from flowactor.web.tls_server import serve_tls

__all__ = ["bind", "serving"]

_GRACE_SECONDS: Final = 1.0
"""Requests that are running when the node stops get this long."""


@asynccontextmanager
async def serving(
    build: Callable[[], ASGIApp], listener: socket.socket, tls: Tls | None = None
) -> AsyncIterator[str]:
    """Serve an application during the block, in this event loop. The value is its address."""
    host, port = listener.getsockname()[:2]
    site: Any = build()  # both libraries have a type of their own for it
    config = Config()
    config.errorlog = _quiet_logger()
    config.graceful_timeout = _GRACE_SECONDS
    config.include_server_header = False
    stop = trio.Event()
    async with trio.open_nursery() as nursery:
        if tls is None:
            config.bind = [f"fd://{listener.detach()}"]
            await nursery.start(partial(serve, site, config, shutdown_trigger=stop.wait))
        else:
            nursery.start_soon(serve_tls, site, config, listener, tls)
        yield format_address(host, port)
        stop.set()
        if tls is not None:
            nursery.cancel_scope.cancel()


def bind(address: str, what: str) -> socket.socket:
    """Bind the address of ``what``.

    Raises:
        ConfigurationError: it cannot be used.
    """
    host, port = parse_address(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    try:
        return socket.create_server((host, port), family=family)
    except OSError as error:
        raise ConfigurationError(
            f"{what} cannot listen on {address}: {error.strerror or error}"
        ) from error


def _quiet_logger() -> logging.Logger:
    """Hypercorn's own messages, without the one that it serves."""
    logger = logging.getLogger("flowactor.web.server")
    logger.setLevel(logging.WARNING)
    return logger
