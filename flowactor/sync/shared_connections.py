"""The connections through which a process enqueues its tasks, with or without Django."""

from threading import Lock
from typing import Final

from flowactor._support.fork_safety import after_fork, notice_fork
from flowactor.client.connection.connect import connector
from flowactor.client.connection.options import checked_options
from flowactor.limits import CONNECT_TIMEOUT_SECONDS
from flowactor.sync.connecting import Connection
from flowactor.transport.contacts import Contact


class _Connections:
    def __init__(self) -> None:
        self.lock = Lock()
        self.by_settings: Final[dict[tuple[Contact, float], Connection]] = {}


_SHARED: Final = _Connections()
after_fork(lambda: setattr(_SHARED, "lock", Lock()))


def shared_connection(contact: Contact, seconds: float) -> Connection:
    """Return this process's client for a cluster, whose requests give up after ``seconds``.

    A client stays with the cluster that it has reached first. So it is replaced once all nodes
    refuse it, as they do after a restore or when a developer has deleted the data directory.

    Raises:
        ConfigurationError: an address, the certificate or the token is invalid.
    """
    notice_fork()
    with _SHARED.lock:
        connection = _SHARED.by_settings.get((contact, seconds))
        if connection is not None:
            client = connection._client_if_open()  # noqa: SLF001  # part of this package
            if client is None or not client._sender.is_refused:  # noqa: SLF001  # as above
                return connection
            connection.close()
        patience = min(seconds, CONNECT_TIMEOUT_SECONDS)
        options = checked_options(contact.addresses, patience, seconds, contact.tls, contact.token)
        connection = _SHARED.by_settings[contact, seconds] = Connection(connector(options))
        return connection
