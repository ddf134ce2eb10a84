"""``connect`` for programs without an event loop.

Programs call it at module level, in every web worker and management command, and many of these
processes never send a request. So the client is imported only when it is first used.
"""

from datetime import timedelta
from os import PathLike
from typing import TYPE_CHECKING, Any, cast

from flowactor.client.connection.options import ConnectOptions, checked_options
from flowactor.lazy_names import FIRST_USE
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, REQUEST_TIMEOUT_SECONDS

if TYPE_CHECKING:
    from flowactor.sync.connecting import Connection


def connect(
    addresses: str,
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
    return cast("Connection", _UnusedConnection(options))


class _UnusedConnection:
    """Turns into a ``Connection`` when it is first used."""

    def __init__(self, options: ConnectOptions) -> None:
        object.__setattr__(self, "options", options)

    def __getattribute__(self, name: str) -> Any:
        if name == "__class__":  # ``isinstance`` believes this only if it is not the real class
            with FIRST_USE:
                from flowactor.sync.connecting import Connection
            return Connection
        return getattr(_connection(self), name)

    def __setattr__(self, name: str, value: object) -> None:
        setattr(_connection(self), name, value)

    def __repr__(self) -> str:
        return repr(_connection(self))

    def __enter__(self) -> "Connection":
        return _connection(self).__enter__()

    def __exit__(self, *_: object) -> None:
        _connection(self).close()


def _connection(unused: object) -> "Connection":
    """Change the object's class. It gets its state first, because other threads may be using it."""
    with FIRST_USE:
        from flowactor.client.connection.connect import connector
        from flowactor.sync.connecting import Connection

        if type(unused) is _UnusedConnection:
            ready = Connection(connector(object.__getattribute__(unused, "options")))
            object.__setattr__(unused, "__dict__", vars(ready))  # shared, as it refers to ``ready``
            object.__setattr__(unused, "__class__", Connection)
    return cast("Connection", unused)
