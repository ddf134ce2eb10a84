"""Notices writes to sockets that no other observer accounts for.

This is the fallback for libraries that the crash test does not know. A step's write to such a
socket counts as an effect whose outcome cannot be checked. A write by a library's background thread
belongs to no step, and is only reported as unobserved. While another observer is handling a call,
``IS_COVERED`` is set, so that its writes are not counted twice.
"""

import socket
import sys
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final
from weakref import WeakSet

from flowactor.testing.crashes.effects import (
    IS_COVERED,
    UNOBSERVED,
    Effect,
    callers,
    current_attempt,
)
from flowactor.testing.crashes.hosts import HOSTS
from flowactor.testing.crashes.patching import replace
from flowactor.testing.crashes.sources import is_users_file

UNKNOWN: Final = Effect(
    "a write to a socket",
    unchecked="writes to a socket in a protocol that no observer knows, so only the test's"
    " assertions can judge that. See flowactor.testing.observe",
)
_KNOWN: Final[WeakSet[socket.socket]] = WeakSet()
"""The sockets of observed libraries. They may also write when they close or read."""
_CLIENTS: Final[WeakSet[socket.socket]] = WeakSet()
"""The sockets that have connected. A mock server's sockets are not among them."""
_ACCOUNTED_FOR: Final = ("flowactor", "trio_websocket", "aiohttp", "asyncpg", "redis", "_pytest")
"""The background traffic of these packages is not an effect of a step."""


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event == "socket.connect" and isinstance(args[0], socket.socket):
        _CLIENTS.add(args[0])


def _background_library() -> str:
    """Return the outermost third-party package on the stack, or an empty string if the user's code
    or a package in ``_ACCOUNTED_FOR`` is involved.
    """
    library = ""
    for frame in callers():
        module = str(frame.f_globals.get("__name__"))
        package = module.partition(".")[0]
        if module in ("asyncio.events", "trio._core._run"):  # the task begins here
            break
        if module == __name__ or package in sys.stdlib_module_names:
            continue
        if package in _ACCOUNTED_FOR or is_users_file(frame.f_code.co_filename):
            return ""
        library = package
    return library


def _peer_of(own: socket.socket, args: tuple[Any, ...]) -> Any:
    """The destination of a write. It is empty for the socket pair that wakes an event loop."""
    with suppress(OSError):
        return own.getpeername()
    # The socket is not connected, so ``sendto`` or ``sendmsg`` gets the address as its last
    # argument.
    return args[-1] if args and isinstance(args[-1], tuple | str) else None


def _sending(send: Callable[..., Any]) -> Callable[..., Any]:
    def observed(own: socket.socket, /, *args: Any, **kwargs: Any) -> Any:
        peer = _peer_of(own, args)
        # This refuses a remote host while a test is repeated.
        HOSTS.contact_address(peer)  # it may have been connected before this test
        if IS_COVERED.get():
            _KNOWN.add(own)
        elif peer and own not in _KNOWN and (attempt := current_attempt()) is not None:
            attempt.happens(UNKNOWN)  # a crash point, which raises if the step has already crashed
        elif own in _CLIENTS and own not in _KNOWN and (library := _background_library()):
            # The keys of this dict become notes in the summary.
            UNOBSERVED[
                f"{library} writes to a socket in a thread or task of its own, which belongs to no"
                " step"
            ] = None
        return send(own, *args, **kwargs)

    return observed


def install() -> None:
    """Register the patches."""
    sys.addaudithook(_audit)
    for name in ("send", "sendall", "sendto", "sendmsg"):
        replace(f"socket:socket.{name}", _sending, is_optional=True)
    replace("ssl:SSLSocket.send", _sending)
    replace("ssl:SSLSocket.write", _sending)
