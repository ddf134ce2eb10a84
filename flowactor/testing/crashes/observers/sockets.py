"""Notices writes to sockets that no other observer accounts for."""

import socket
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

from flowactor.testing.crashes.effects import IS_COVERED, Effect, current_attempt
from flowactor.testing.crashes.hosts import HOSTS
from flowactor.testing.crashes.patching import replace

UNKNOWN: Final = Effect(
    "a write to a socket",
    unchecked="writes to a socket in a protocol that no observer knows, so only the test's"
    " assertions can judge that. See flowactor.testing.observe",
)
_KNOWN: Final[WeakSet[socket.socket]] = WeakSet()
"""The sockets of observed libraries. They may also write when they close or read."""


def _peer_of(own: socket.socket, args: tuple[Any, ...]) -> Any:
    """Empty for the pair of sockets that wakes an event loop."""
    with suppress(OSError):
        return own.getpeername()
    return args[-1] if args and isinstance(args[-1], tuple | str) else None


def _sending(send: Callable[..., Any]) -> Callable[..., Any]:
    def observed(own: socket.socket, /, *args: Any, **kwargs: Any) -> Any:
        peer = _peer_of(own, args)
        HOSTS.contact_address(peer)  # it may have been connected before this test
        if IS_COVERED.get():
            _KNOWN.add(own)
        elif peer and own not in _KNOWN and (attempt := current_attempt()) is not None:
            attempt.happens(UNKNOWN)
        return send(own, *args, **kwargs)

    return observed


def install() -> None:
    """Register the patches."""
    for name in ("send", "sendall", "sendto", "sendmsg"):
        replace(f"socket:socket.{name}", _sending, is_optional=True)
    replace("ssl:SSLSocket.send", _sending)
    replace("ssl:SSLSocket.write", _sending)
