"""``Connection``: a client of a cluster, for programs without an event loop."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from threading import Lock
from types import TracebackType
from typing import Any, Final, Self, TypeVar, overload
from weakref import WeakSet

from flowactor._support.fork_safety import after_fork, notice_fork
from flowactor.client import Client as AsyncClient
from flowactor.client.connection.redirection import CLIENT_REDIRECTION
from flowactor.client.connection.request_sender import RequestSender
from flowactor.concurrency import single_error
from flowactor.concurrency.bridge import OwnThread
from flowactor.errors import CallerError, Unavailable
from flowactor.sync.client import Client
from flowactor.sync.handle import WorkflowHandle
from flowactor.sync.pending_starts import PatientHandle, PendingStarts
from flowactor.sync.request_sender import BlockingSender
from flowactor.workflow import definition_of

R = TypeVar("R")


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
        self._failure: Unavailable | None = None  # of the latest attempt to connect
        self._pending_starts: PendingStarts | None = None
        _CONNECTIONS.add(self)

    @overload
    def get_handle(self, id: str, run_id: str | None = None) -> WorkflowHandle[Any]: ...
    @overload
    def get_handle(
        self, id: str, run_id: str | None = None, *, result_type: type[R]
    ) -> WorkflowHandle[R]: ...
    @overload
    def get_handle(
        self, id: str, run_id: str | None = None, *, workflow: Callable[..., Awaitable[R]]
    ) -> WorkflowHandle[R]: ...
    def get_handle(
        self,
        id: str,  # noqa: A002 - the name in the public API
        run_id: str | None = None,
        *,
        result_type: Any = None,
        workflow: Any = None,
    ) -> WorkflowHandle[Any]:
        """See ``Client.get_handle``."""
        if workflow is not None:
            result_type = definition_of(workflow).run.returns
        starts = self._pending_starts
        if starts and not run_id and starts.ids.fullmatch(str(id)):
            return PatientHandle(self._sender, id, result_type or Any, starts)
        return super().get_handle(id, run_id, result_type=result_type)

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

    def _client_if_open(self) -> AsyncClient | None:
        notice_fork()
        thread = self._thread
        is_current = self._redirection is CLIENT_REDIRECTION.active
        if thread is None or thread.ended.is_set or not is_current:
            return None
        return thread.value

    def _connected(self) -> RequestSender:
        return self._async_client()._sender  # noqa: SLF001  # its other half

    def _async_client(self) -> AsyncClient:
        if (client := self._client_if_open()) is not None:
            return client
        earlier = self._failure
        with self._lock:
            # Threads that have waited for an attempt share its failure. Otherwise each would wait
            # for the timeouts of all threads ahead of it.
            if self._failure is not earlier and self._failure is not None:
                raise Unavailable(str(self._failure))
            try:
                thread = self._open()
            except Unavailable as error:
                self._failure = Unavailable(str(error))
                raise
            self._failure = None
        return thread.value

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
