"""``Worker``: a worker in a program without an event loop."""

import atexit
from collections.abc import Iterable, Sequence
from contextlib import suppress
from contextvars import Context
from datetime import timedelta
from os import PathLike
from threading import RLock
from types import TracebackType
from typing import Final, Self
from weakref import WeakSet

from flowactor._support.fork_safety import after_fork, notice_fork
from flowactor.concurrency import single_error
from flowactor.concurrency.bridge import LoopPortal, OwnThread
from flowactor.concurrency.bridge.inherited_context import InheritedContext
from flowactor.errors import CallerError
from flowactor.limits import WORKER_LEASE_SECONDS, WORKER_SLOTS
from flowactor.observability import Observer, ignore
from flowactor.steps.task_modules import load_project_for_host
from flowactor.worker import Worker as AsyncWorker
from flowactor.workflow import App


class Worker:
    """A worker in this process, for scripts and WSGI applications. See ``flowactor.Worker`` for
    the arguments and errors.

    The worker takes steps from ``start()`` until ``stop()``, or during ``with Worker(...)``. It has
    its own threads. A worker that is still running when Python exits is stopped then. A forked
    child does not have the worker, but can start its own with ``start()``.
    """

    def __init__(
        self,
        app: App,
        addresses: str | Sequence[str],
        *,
        labels: Iterable[str] = (),
        slots: int = WORKER_SLOTS,
        name: str | None = None,
        lease: float | timedelta = WORKER_LEASE_SECONDS,
        drain: float | timedelta | None = None,
        processes: int | None = None,
        recycle_after: int | None = None,
        recycle_above: int | None = None,
        tls: str | PathLike[str] | None = None,
        token: str = "",
        on_event: Observer = ignore,
    ) -> None:
        self._worker: Final = AsyncWorker(
            app,
            addresses,
            labels=labels,
            slots=slots,
            name=name,
            lease=lease,
            drain=drain,
            processes=processes,
            recycle_after=recycle_after,
            recycle_above=recycle_above,
            tls=tls,
            token=token,
            on_event=on_event,
        )
        self._lock = RLock()  # held while starting or stopping; a signal handler may reenter
        self._thread: OwnThread[LoopPortal] | None = None
        self._inherited: Final = InheritedContext()
        _WORKERS.add(self)

    @property
    def name(self) -> str:
        """The name under which the nodes know this worker."""
        return self._worker.name

    @property
    def labels(self) -> tuple[str, ...]:
        """The labels of the steps that this worker executes."""
        return self._worker.labels

    @property
    def nodes(self) -> tuple[int, ...]:
        """The ids of the nodes to which the worker is connected now."""
        return self._worker.nodes

    def start(self) -> Self:
        """Start the worker and return it. Does nothing if it is running already. A stopped worker
        can be started again.
        """
        return self._start(self._inherited.for_start())

    def _start(self, context: Context) -> Self:
        notice_fork()
        load_project_for_host(self._worker.app.around)
        with self._lock:
            if self._thread is not None and not self._thread.ended.is_set:
                return self
            thread = OwnThread(self._worker.serve, "flowactor worker", context)
            try:
                thread.opened.wait_blocking()
            except BaseException:
                _end_now(thread)
                raise
            with single_error():
                thread.check()
            self._thread = thread
            _STARTED.add(self)
        return self

    def stop(self) -> None:
        """Drain the worker and stop it. Does nothing if it is not running."""
        notice_fork()
        with self._lock:
            thread = self._thread
            self._thread = None
            _STARTED.discard(self)
            if thread is None:
                return
            try:
                with suppress(CallerError):  # the worker has failed
                    thread.value.call_blocking(AsyncWorker.drain, self._worker)
                thread.leave()
                thread.ended.wait_blocking()
            except BaseException:
                _end_now(thread)
                raise
        with single_error():
            thread.check()

    def __enter__(self) -> Self:
        return self._start(self._inherited.for_block())

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.stop()

    def _after_fork(self) -> None:
        """Forget the thread, which belongs to the parent."""
        self._thread, self._lock = None, RLock()
        self._worker._forget()  # noqa: SLF001  # its other half


def _end_now(thread: OwnThread[LoopPortal]) -> None:
    thread.cancel()
    thread.ended.wait_blocking()


_WORKERS: Final[WeakSet[Worker]] = WeakSet()
_STARTED: Final[set[Worker]] = set()
"""Keeps a running worker reachable, even if no variable refers to it."""


@atexit.register
def _stop_all() -> None:
    for worker in list(_STARTED):
        worker.stop()


def _after_fork() -> None:
    _STARTED.clear()
    for worker in list(_WORKERS):
        worker._after_fork()  # noqa: SLF001


after_fork(_after_fork)
