"""``Connection``: a client of a cluster, for programs without an event loop."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from threading import Lock
from types import TracebackType
from typing import Final, Self
from weakref import WeakSet

from flowactor._support.fork_safety import after_fork, notice_fork
from flowactor.client import Client as AsyncClient
from flowactor.client.connection.redirection import CLIENT_REDIRECTION
from flowactor.client.connection.request_sender import RequestSender
from flowactor.concurrency import single_error
from flowactor.concurrency.bridge import OwnThread
from flowactor.errors import CallerError
from flowactor.sync.client import Client
from flowactor.sync.request_sender import BlockingSender


class Connection(Client):
    """A client that connects with its first request, and again after a fork. ``close`` ends it, and
    so does leaving its ``with`` block. At the end of the program neither is needed.
    """

    def __init__(self, manager: Callable[[], AbstractAsyncContextManager[AsyncClient]]) -> None:
        super().__init__(BlockingSender(self._connected))
        self._manager: Final = manager
        self._is_closed = False
        self._thread: OwnThread[AsyncClient] | None = None
        self._redirection = CLIENT_REDIRECTION.active
        self._lock = Lock()
        _CONNECTIONS.add(self)

    def close(self) -> None:
        """Disconnect. Requests in progress fail."""
        notice_fork()
        with self._lock:
            self._is_closed = True
            self._disconnect()

    def _disconnect(self) -> None:
        if self._thread is not None:
            self._thread.cancel()
            self._thread.ended.wait_blocking()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()

    def after_fork(self) -> None:
        """This process is a child. The thread and its connection belong to the parent."""
        self._thread, self._lock = None, Lock()

    def _connected(self) -> RequestSender:
        notice_fork()
        thread = self._thread
        is_current = self._redirection is CLIENT_REDIRECTION.active
        if thread is None or thread.ended.is_set or not is_current:
            with self._lock:
                thread = self._open()
        return thread.value._sender  # noqa: SLF001  # its other half

    def _open(self) -> OwnThread[AsyncClient]:
        if self._is_closed:
            raise CallerError("this client is closed")
        if self._redirection is not CLIENT_REDIRECTION.active:  # a test has begun or ended
            self._disconnect()
            self._redirection = CLIENT_REDIRECTION.active
        if self._thread is None or self._thread.ended.is_set:
            thread = OwnThread(self._manager, "flowactor client")
            try:
                thread.opened.wait_blocking()
            except BaseException:
                thread.cancel()
                raise
            with single_error():
                thread.check()
            self._thread = thread
        return self._thread


_CONNECTIONS: Final[WeakSet[Connection]] = WeakSet()


def _after_fork() -> None:
    for connection in list(_CONNECTIONS):
        connection.after_fork()


after_fork(_after_fork)
