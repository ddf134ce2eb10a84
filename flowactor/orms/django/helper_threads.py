"""Makes the connections that an attempt opens in other threads belong to that attempt.

Django keeps its connection objects for each thread. But the threads behind ``asyncio.to_thread``,
``trio.to_thread`` and users' pools outlive an attempt, and so does the thread of an event loop.
Such a *helper thread* would pass one attempt's session on to the next. So ``_Storage`` replaces the
place where Django keeps the objects. Code that works for an attempt gets objects that belong to
that attempt and that thread (a ``_Visit``). All other code gets Django's usual ones.

A context variable says for which attempt a thread works. Most ways into a thread copy the context,
and ``thread_pools`` covers those that do not.

**The end of a visit.** Its connections are given up when its attempt has ended and its thread no
longer works for that attempt. Work that outlives its attempt must keep its session, or it would
silently continue without its tenant. A pool tells us when a call ends. For other threads, the sign
is that the copy of the context is gone, or the thread itself. Nothing announces that, so a
background thread looks after the visits that outlast their attempts.

**Handing a thread over.** When a helper thread turns to another attempt, it releases the sessions
of its previous visit, unless they are in the middle of something. Otherwise a thousand attempts
could hold a connection in each thread of a pool.
"""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from functools import partial
from typing import Any, Final
from weakref import WeakSet

from flowactor._support.fork_safety import after_fork
from flowactor._support.timed_queue import sleep
from flowactor.concurrency.gil.on_demand import OnDemandThread
from flowactor.orms.connection_users import is_in_asyncio
from flowactor.workflow import StepInfo

_LOOK_SECONDS: Final = 0.05


class _Mark:
    """Kept in a context, so that it exists for as long as that context does."""


class _Visit:
    """The connection objects that one thread uses for one attempt.

    Attributes:
        connections: by their alias.
        calls: how many calls of a pool are in progress.
        marks: the contexts that may use the objects outside such calls, or in a later call.
        is_shared: the thread has worked for another attempt before.
    """

    def __init__(self, attempt: "AttemptConnections") -> None:
        self.attempt: Final = attempt
        self.thread: Final = threading.current_thread()
        self.connections: Final[dict[str, Any]] = {}
        self.calls = 0
        self.marks: Final = WeakSet[_Mark]()
        self.is_shared = False
        self._releasing: Final = threading.Lock()

    @property
    def is_in_progress(self) -> bool:
        """True if the thread may still be working for the attempt."""
        return bool(self.calls or (self.marks and self.thread in threading.enumerate()))

    def hand_over(self) -> None:
        """Release the sessions, but keep the objects, which connect again when they are used."""
        with self._releasing:
            for connection in self.connections.values():
                if connection.connection is not None and not _is_occupied(connection):
                    self._release(connection)

    def end(self) -> None:
        """Give up all connections. Any thread may call this."""
        with self._releasing:
            while self.connections:
                self._release(self.connections.popitem()[1])

    def _release(self, connection: Any) -> None:
        if not connection.allow_thread_sharing:  # otherwise it is borrowed, as from a test
            connection.inc_thread_sharing()
            try:
                self.attempt.release(connection)
            finally:
                connection.dec_thread_sharing()


def _is_occupied(connection: Any) -> bool:
    """True if a transaction or an iterator may continue in a later call."""
    status = getattr(getattr(connection.connection, "info", None), "transaction_status", 0)
    if connection.in_atomic_block or not connection.autocommit or status:
        return True
    if getattr(connection, "_named_cursor_idx", 0):  # it has had an iterator, which may have ended
        with suppress(connection.Database.Error), connection.connection.cursor() as cursor:
            cursor.execute("SELECT FROM pg_catalog.pg_cursors WHERE name <> ''")
            return bool(cursor.rowcount)
    return False


class AttemptConnections:
    """The visits of one attempt.

    Args:
        info: describes the attempt.
        release: closes a connection or passes its session on.
        own_thread: the thread of a plain step, which keeps its objects in Django's usual place.
    """

    def __init__(
        self,
        info: StepInfo | None,
        release: Callable[[Any], None],
        own_thread: threading.Thread | None,
    ) -> None:
        self.info: Final = info
        self.release: Final = release
        self.own_thread: Final = own_thread
        self._visits: Final[dict[threading.Thread, _Visit]] = {}
        self._has_ended = False
        self._lock: Final = threading.Lock()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Make the code in the block work for this attempt."""
        token = _ATTEMPT.set(self)
        try:
            yield
        finally:
            _ATTEMPT.reset(token)

    def bind(self, function: Callable[..., Any]) -> Callable[..., Any]:
        """Make a function that the caller is submitting to a pool work for this attempt."""
        mark = None
        if self._has_ended and is_in_asyncio():
            # This task has outlived the attempt, and its next call may need the same session.
            _MARK.set(mark := _MARK.get(None) or _Mark())
        return partial(self._call, mark, function)

    def _call(
        self, mark: _Mark | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Any:
        with self._lock:
            visit = self._visit()
            visit.calls += 1
        try:
            with self.entered():
                return function(*args, **kwargs)
        finally:
            with self._lock:
                if mark is not None and visit.connections:
                    visit.marks.add(mark)
                visit.calls -= 1
            if self._has_ended:
                self.end()

    def current_visit(self) -> _Visit:
        """Return the visit of this thread, which is about to use its connection objects."""
        with self._lock:
            visit = self._visit()
            if not visit.calls and _MARK.get(None) not in visit.marks:
                _MARK.set(mark := _Mark())
                visit.marks.add(mark)
                if self._has_ended:
                    _LINGERING.add(self)
        previous: _Visit | None = getattr(_HERE, "visit", None)
        # In asyncio's loop, Django itself would give each attempt its own connection.
        if previous is not visit and not is_in_asyncio():
            _HERE.visit = visit
            if previous is not None:
                visit.is_shared = True
                if not previous.calls:
                    previous.hand_over()
        return visit

    def _visit(self) -> _Visit:
        thread = threading.current_thread()
        if thread not in self._visits:
            self._visits[thread] = _Visit(self)
        return self._visits[thread]

    def leave_event_loop(self) -> bool:
        """An async body has ended in this thread. Return True if ``end`` would have to close
        connections, and must therefore run in another thread.
        """
        with self._lock:
            if visit := self._visits.get(threading.current_thread()):
                visit.marks.clear()
            objects = [x for each in self._visits.values() for x in list(each.connections.values())]
        return any(each.connection is not None for each in objects)

    def end_soon(self) -> None:
        """Like ``end``, but it never blocks, and leaves the work to the background thread."""
        with self._lock:
            self._has_ended = True
            for thread, visit in list(self._visits.items()):
                if not (visit.connections or visit.is_in_progress):
                    del self._visits[thread]
            if self._visits:
                _LINGERING.add(self)

    def end(self) -> None:
        """The attempt has ended. End each of its visits now, or once that visit is over."""
        with self._lock:
            self._has_ended = True
            over = [each for each in self._visits.values() if not each.is_in_progress]
            for visit in over:
                del self._visits[visit.thread]
            if any(each.marks for each in self._visits.values()):
                _LINGERING.add(self)
            else:
                _LINGERING.attempts.discard(self)
        for visit in over:
            visit.end()


class _Lingering:
    """The attempts that have ended before their visits, and the thread that looks after them."""

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        """Start over. A forked process must not touch its parent's connections."""
        self.attempts: set[AttemptConnections] = set()
        self._thread = OnDemandThread(
            "flowactor helper threads", self.attempts.__len__, self._look, release=lambda: None
        )

    def add(self, attempt: AttemptConnections) -> None:
        """Call the attempt's ``end`` until it has no more visits to wait for."""
        self.attempts.add(attempt)
        self._thread.start()

    def _look(self) -> None:
        sleep(_LOOK_SECONDS)
        for attempt in list(self.attempts):
            attempt.end()


_ATTEMPT: Final = ContextVar[AttemptConnections]("flowactor_connections")
_MARK: Final = ContextVar[_Mark]("flowactor_visit")
_HERE: Final = threading.local()
"""Its attribute ``visit`` is the thread's latest visit."""
_LINGERING: Final = _Lingering()
after_fork(_LINGERING.reset)


def current_attempt() -> AttemptConnections | None:
    """The attempt for which the caller works, if any."""
    return _ATTEMPT.get(None)


def _current_visit() -> _Visit | None:
    attempt = _ATTEMPT.get(None)
    if attempt is None or attempt.own_thread is threading.current_thread():
        return None
    return attempt.current_visit()


def is_in_shared_thread() -> bool:
    """True in a helper thread that has worked for another attempt before."""
    visit = _current_visit()
    return visit is not None and visit.is_shared


class _Storage:
    """Replaces the ``Local`` in which ``django.db.connections`` has an attribute for each alias."""

    def __init__(self, usual: Any) -> None:
        vars(self)["_usual"] = usual

    def __getattr__(self, alias: str) -> Any:
        visit = _current_visit()
        if visit is not None and alias in visit.connections:
            return visit.connections[alias]
        connection = getattr(self._usual, alias)
        if visit is None or _is_irreplaceable(connection):
            return connection
        raise AttributeError(alias)

    def __setattr__(self, alias: str, connection: Any) -> None:
        if (visit := _current_visit()) is None:
            setattr(self._usual, alias, connection)
        else:
            visit.connections[alias] = connection

    def __delattr__(self, alias: str) -> None:
        visit = _current_visit()
        if visit is None or visit.connections.pop(alias, None) is None:
            delattr(self._usual, alias)


def _is_irreplaceable(connection: Any) -> bool:
    """True if no other connection would see its data: a test has lent it to this thread or has a
    transaction open in it, or its database is in memory.
    """
    return bool(
        connection.allow_thread_sharing
        or any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)
        or (connection.vendor == "sqlite" and connection.is_in_memory_db())
    )


def separate_connections(handler: Any) -> None:
    """Make ``django.db.connections`` keep the objects of attempts apart from all others."""
    vars(handler)["_connections"] = _Storage(vars(handler)["_connections"])
