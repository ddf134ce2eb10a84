"""``connect`` for programs without an event loop.

Programs call it at module level, in every web worker and management command, and many of these
processes never send a request. So the client is imported only when it is first used.

Creating a client does nothing, so you can create it at module level. The first request starts a
thread with an event loop (the bridge) and connects. If that fails, the next request tries again.
Any number of threads can share the connection.

A fork copies the client, but not its thread. The child drops its copy of the socket without
disturbing the parent, and reconnects on its next request. The client of a shared node does the
same. The client of any other ``Node`` raises ``CallerError`` in a child.
"""

from collections.abc import Sequence
from datetime import timedelta
from os import PathLike
from typing import TYPE_CHECKING, Any, Self, SupportsIndex, cast

from flowactor._support.lazy_names import FIRST_USE
from flowactor.client.connection.options import ConnectOptions, checked_options
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, REQUEST_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from flowactor.sync.connecting import Connection


def connect(
    addresses: str | Sequence[str],
    *,
    connect_timeout: float | timedelta = CONNECT_TIMEOUT_SECONDS,
    request_timeout: float | timedelta = REQUEST_TIMEOUT_SECONDS,
    tls: str | PathLike[str] | None = None,
    token: str = "",
) -> "Connection":
    """A client of the cluster that has nodes at ``"HOST:PORT[,HOST:PORT]"``.

    It can be created at the top of a module: nothing happens before its first request, and each
    process that is forked gets a connection of its own. Any number of threads may use it. See
    ``flowactor.connect`` for addresses, timeouts, certificates, tokens and errors, which the first
    request raises.

    Raises:
        ConfigurationError: an address or the certificate is invalid.
    """
    options = checked_options(addresses, connect_timeout, request_timeout, tls, token)
    return cast("Connection", _LazyConnection(options))


class _LazyConnection:
    """Creates a ``Connection`` when it is first used, and delegates everything to it."""

    __slots__ = ("__weakref__", "_connection", "_options")
    _connection: "Connection | None"
    _options: ConnectOptions

    def __init__(self, options: ConnectOptions) -> None:
        object.__setattr__(self, "_options", options)
        object.__setattr__(self, "_connection", None)

    def _delegate(self) -> "Connection":
        if (connection := self._connection) is not None:
            return connection
        with FIRST_USE:
            from flowactor.client.connection.connect import connector
            from flowactor.sync.connecting import Connection

            connection = self._connection or Connection(connector(self._options))
            object.__setattr__(self, "_connection", connection)
        return connection

    @property  # type: ignore[misc]  # read-only
    def __class__(self) -> type:
        """The class that ``isinstance`` checks, so that this object counts as a
        ``fa.sync.Client``.
        """
        return type(self._delegate())

    def __getattr__(self, name: str) -> Any:
        return getattr(self._delegate(), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(self._delegate(), name, value)

    def __delattr__(self, name: str) -> None:
        delattr(self._delegate(), name)

    def __dir__(self) -> list[str]:
        return dir(self._delegate())

    def __reduce_ex__(self, protocol: SupportsIndex) -> Any:
        return self._delegate().__reduce_ex__(protocol)

    def __repr__(self) -> str:
        return repr(self._delegate())

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._delegate().close()
