"""Runs workflow code in threads of its own, so that it cannot block the engine's event loop.

Normally one *active* thread handles the requests of all runs, one after another. Suppose that the
code of run A enters an endless loop:

1. The watchdog, which runs in the engine, sees that the thread is stuck at one request.
2. It displaces the thread, and the new active thread serves all other runs. That needs no replay,
   because interpreters are not tied to a thread.
3. The old thread continues with run A alone, and ends when that code does.
4. If that takes too long, the watchdog *gives up*. It tells the actor of run A, and interrupts the
   thread. Any later answer from it is ignored.

In this module, ``worker`` is such a thread, not a process that executes steps. The watchdog sees
only what runs between ``worker.begin`` and ``worker.end``, so all users' code belongs there,
including the closing of an interpreter.

The engine hands over what it has collected in one pass of its event loop, when it is about to wait
and the GIL is free. Answers come back in bursts, too.
"""

import threading
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import partial
from itertools import count
from typing import Any, Final, Protocol, TypeVar, TypeVarTuple

import trio

from flowactor._support.decimal_settings import current_settings, empty_context
from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.cluster.user_code.hosted_actor import hosted
from flowactor.cluster.user_code.hosted_run import sendable_error
from flowactor.cluster.user_code.inline import InlineCode
from flowactor.cluster.user_code.interface import (
    Answer,
    Blocked,
    CallQuery,
    CodeSource,
    Crashed,
    OnAnswer,
    QueryAnswered,
    Request,
    RunCode,
    Ticket,
    UserCode,
)
from flowactor.cluster.user_code.watchdog import (
    CodeLimits,
    CodeWatch,
    Interrupted,
    Watched,
    WatchedTask,
)
from flowactor.concurrency import Promise
from flowactor.concurrency.bridge import Crossing, has_mock_clock
from flowactor.concurrency.gil import GIL_WATCH, PACER, Enrolled
from flowactor.concurrency.system_clock import thread_cpu_clock
from flowactor.concurrency.wakeups import waker
from flowactor.errors import FlowactorError, QueryFailed, Unavailable
from flowactor.limits import NANOSECONDS
from flowactor.observability.events import Observer
from flowactor.ports import Clock

R = TypeVar("R")
T = TypeVar("T")
Ts = TypeVarTuple("Ts")

_NUMBERS: Final = count(1)
"""For the names of threads."""
_CLOSED_SECONDS: Final = 0.1
"""How often a thread that waits for the engine checks whether the node has stopped."""
_FLUSH_NS: Final = NANOSECONDS // 250
"""Answers wait for at most 4 ms for others, so that they share a wake-up of the engine."""
_REPLAYS_KEPT: Final = 16
"""How many replays are remembered for callers that will ask again. Each may hold a large answer."""


class _Work(WatchedTask, Protocol):
    """Something to do for a worker."""

    def work(self, worker: "_Worker") -> None: ...


class _Worker(Watched):
    """A thread for workflow code. It is a daemon, so endless code cannot keep the process alive."""

    def __init__(self, serve: "Callable[[_Worker], None]") -> None:
        super().__init__()
        # True means that work is ready, and False ends the thread.
        self.inbox: Final[TimedQueue[bool]] = TimedQueue()
        name = f"flowactor workflows {next(_NUMBERS)}"
        self.thread = threading.Thread(target=serve, args=(self,), name=name, daemon=True)
        self.thread.start()


class CodeThreads(trio.abc.Instrument):
    """Implements ``UserCode`` with threads. Create it in the engine's event loop, and run ``watch``
    there too.
    """

    def __init__(self, clock: Clock, limits: CodeLimits, observer: Observer) -> None:
        self._clock: Final = clock
        self._program_decimals: Final = current_settings()
        self._collected: Final[list[_Work]] = []  # not handed over yet; only the engine uses it
        self._ready: Final[deque[_Work]] = deque()  # the engine appends, and the active thread pops
        # Replays whose outcome no caller has received yet, oldest first.
        self._replays: Final[dict[Hashable, _Call]] = {}
        self.back: Final = Crossing()  # carries calls from the threads back to the engine
        self.back.open(waker())
        self._is_closed = False
        self._failure: Final[Promise[None]] = Promise()  # fails if a thread crashes
        self._active = _Worker(self._serve)
        self._watch: Final = CodeWatch(clock, limits, observer, self._displace)
        self._watch.add(self._active)
        trio.lowlevel.add_instrument(self)

    @property
    def blocked_threads(self) -> int:
        """The number of displaced threads that have not ended yet."""
        return len(self._watch) - 1  # all but one were displaced

    def open(self, source: CodeSource, on_answer: OnAnswer) -> RunCode:
        """Host the code of a run. ``on_answer`` is called in the engine."""
        return _ThreadRun(self, source, on_answer)

    def in_engine(self, function: Callable[[*Ts], T], /) -> Callable[[*Ts], T]:
        """Wrap a function so that a workflow thread can run it in the engine and wait for it."""

        def call(*args: *Ts) -> T:
            outcome: TimedQueue[T | Exception] = TimedQueue()
            self.back.put(_run_into, outcome, function, *args)
            self.back.flush()
            while not self._is_closed:
                with suppress(Empty):
                    result = outcome.get(timeout=_CLOSED_SECONDS)
                    if isinstance(result, Exception):
                        raise result
                    return result
            raise Unavailable("the node has stopped")

        return call

    async def call(self, function: Callable[[*Ts], T], /, *args: *Ts) -> T:
        """Call a function in the workflow thread, and return its result."""
        call = _Call(self.back, lambda: function(*args))
        self.submit(call)
        try:
            result: T = await call.outcome.wait()
            return result
        finally:
            call.is_closed = True

    async def replay(
        self, key: Hashable, function: Callable[[Iterable[R]], T], rows: Iterable[R]
    ) -> T:
        """Call ``function(rows)`` in the workflow thread. The replay continues if its caller is
        cancelled, and a later caller with the same ``key`` gets its outcome.
        """
        if key in self._replays:
            call = self._replays[key]
        else:
            call = self._replays[key] = _Call(self.back, lambda: function(call.counted(rows)))
            self.submit(call)
            if len(self._replays) > _REPLAYS_KEPT:
                del self._replays[next(iter(self._replays))]
        try:
            result: T = await call.outcome.wait()
            return result
        finally:
            if call.outcome.done and self._replays.get(key) is call:
                del self._replays[key]

    async def watch(self) -> None:
        """Run the watchdog for as long as the node runs."""
        await self._watch.run()

    async def raise_failure(self) -> None:
        """Wait for an unexpected error of a thread, and raise it."""
        await self._failure.wait()

    def close(self) -> None:
        """Tell the thread to end, without waiting for it. It closes all interpreters before."""
        self._is_closed = True
        trio.lowlevel.remove_instrument(self)
        self.before_io_wait(0)
        self._active.inbox.put(False)
        self._watch.close()

    def submit(self, work: _Work) -> None:
        """Queue work. It is handed to the thread when the engine's loop is about to wait."""
        self._collected.append(work)
        self._watch.stir()

    def before_io_wait(self, timeout: float) -> None:  # noqa: ARG002
        """Hand the collected work to the active thread. Trio calls this before it polls for I/O."""
        if self._collected:
            self._ready.extend(self._collected)
            self._collected.clear()
            GIL_WATCH.stir()
            self._active.inbox.put(True)

    # -- threads ----------------------------------------------------------------------------------

    def _displace(self, worker: _Worker) -> bool:
        """Start a new active thread, and let ``worker`` end after its current work. Return False if
        it was already displaced, or if no thread can be started.
        """
        if worker is not self._active:
            return False
        try:
            self._active = _Worker(self._serve)
        except RuntimeError:  # the system has no more threads
            return False
        self._watch.add(self._active)
        self._active.inbox.put(True)
        worker.inbox.put(False)
        return True

    def _serve(self, worker: _Worker) -> None:
        """The main function of each thread. An unexpected error fails the node, because it may
        have lost a request, and its run would wait forever.
        """
        try:
            self._serve_until_displaced(worker)
        except BaseException as error:  # noqa: BLE001  # see ``raise_failure``
            is_needed = worker is self._active and not self._is_closed
            if is_needed or not isinstance(error, Interrupted):
                failure = RuntimeError(f"the thread that runs workflow code failed: {error!r}")
                failure.__cause__ = error
                self.back.put(self._failure.fail, failure)
        self.back.put(self._watch.discard, worker)
        self.back.flush()

    def _serve_until_displaced(self, worker: _Worker) -> None:
        worker.cpu_clock = thread_cpu_clock()
        keeps_serving = True
        # Tell ``GIL_WATCH`` that this thread runs users' code whenever it has work.
        with Enrolled(lambda: worker.work), PACER.assisting():
            while keeps_serving:
                try:
                    keeps_serving = worker.inbox.get()
                    if keeps_serving:
                        self._drain(worker)
                except Interrupted:  # its code had just ended, or was cleaning up
                    worker.end()
                    worker.inbox.put(True)

    def _drain(self, worker: _Worker) -> None:
        """Do all work that is ready, until another thread takes over."""
        clock = self._clock
        ready = self._ready
        back = self.back
        flushed_ns = clock.monotonic_ns()
        while self._active is worker:
            try:
                work = ready.popleft()
            except IndexError:
                break
            # Users' validators run here too, and must leave nothing behind for other work.
            empty_context(self._program_decimals).run(work.work, worker)
            now_ns = clock.monotonic_ns()
            if now_ns - flushed_ns > _FLUSH_NS:
                flushed_ns = now_ns
                back.flush()
        back.flush()


def _run_into(outcome: "TimedQueue[Any]", function: Callable[..., Any], *args: Any) -> None:
    try:
        outcome.put(function(*args))
    except Exception as error:  # noqa: BLE001  # raised in the thread that waits
        outcome.put(error)


class _ThreadRun:
    """The code of one run. The engine appends requests, and any thread may handle them, one at a
    time. None in place of a request means that the interpreter should be closed.
    """

    __slots__ = (
        "_back",
        "_is_given_up",
        "_lock",
        "_on_answer",
        "_requests",
        "_run",
        "_side",
        "is_closed",
        "run_id",
    )

    def __init__(self, side: CodeThreads, source: CodeSource, on_answer: OnAnswer) -> None:
        self._side: Final = side
        self._back: Final = side.back
        self._on_answer: Final = on_answer
        self._run: Final = hosted(source)
        self._requests: Final[deque[tuple[Ticket, Request] | None]] = deque()
        self._lock: Final = threading.Lock()  # held by the thread that is handling the requests
        self._is_given_up = False  # once set, no request is handled and no answer is delivered
        self.run_id: str = source.info.run_id
        self.is_closed = False

    @property
    def progress(self) -> int:
        """A counter whose every change restarts the time limits of the watchdog."""
        return self._run.progress

    # -- called by the engine ---------------------------------------------------------------------

    def submit(self, ticket: Ticket, request: Request) -> None:
        """Queue a request. The requests of one run are handled in order."""
        self._requests.append((ticket, request))
        self._side.submit(self)

    def close(self) -> None:
        """Discard the interpreter after the requests that are already queued."""
        self.is_closed = True
        self._requests.append(None)
        self._side.submit(self)

    def answers_request(self, item: tuple[Ticket, Request] | None) -> bool:
        """True for a query, because a client is waiting for it."""
        if item is None:
            return False
        _, request = item
        return isinstance(request, CallQuery)

    def give_up(self, item: tuple[Ticket, Request] | None, reason: str) -> None:
        """Fail a request that has run for too long, and all queries that wait behind it."""
        self._is_given_up = True
        if item is None:
            return
        ticket, request = item
        if isinstance(request, CallQuery):
            failed = QueryFailed(f"query {request.name}: {reason}" if request.name else reason)
            self._on_answer(ticket, QueryAnswered(request.number, failed))
        self._lose_code(ticket, reason, counts=not isinstance(request, CallQuery))

    def postpone(
        self, item: tuple[Ticket, Request] | None, reason: str
    ) -> Callable[[], None] | None:
        """Abandon a request to make room. Return a function that makes the actor retry it, or None
        for a query or a close. Until the retry, the run looks as if its code were still at work.
        """
        if item is None or self.answers_request(item):
            self.give_up(item, reason)
            return None
        self._is_given_up = True
        ticket, _ = item
        return partial(self._lose_code, ticket, reason, counts=False)

    def _lose_code(self, ticket: Ticket, reason: str, *, counts: bool) -> None:
        """Fail the waiting queries, and tell the run's actor that this interpreter is unusable.
        ``counts`` says whether the incident counts toward parking the run.
        """
        for waiting_ticket, request in filter(None, list(self._requests)):
            if isinstance(request, CallQuery):
                lost = Unavailable(f"the code of the run was busy: {reason}")
                self._on_answer(waiting_ticket, QueryAnswered(request.number, lost))
        self._on_answer(ticket, Blocked(reason, counts))

    def _deliver(self, ticket: Ticket, answer: Answer) -> None:
        # This runs in the engine, like ``give_up``, so the two cannot race.
        if not self._is_given_up:
            self._on_answer(ticket, answer)

    # -- called by workers ------------------------------------------------------------------------

    def work(self, worker: _Worker) -> None:
        """Handle all requests, unless another worker does."""
        requests = self._requests
        lock = self._lock
        # A request may arrive just before the release, when no other thread can get the lock. The
        # outer loop checks again after the release, so that this request is not left behind.
        while requests and lock.acquire(blocking=False):
            try:
                while requests and not self._is_given_up:
                    self._handle(worker, requests.popleft())
            finally:
                lock.release()
            if self._is_given_up:
                worker.begin(self, None)
                self._run.close()
                worker.end()
                return

    def _handle(self, worker: _Worker, item: tuple[Ticket, Request] | None) -> None:
        worker.begin(self, item)
        if item is None:
            self._run.close()
        else:
            ticket, request = item
            answer: Answer | None
            try:
                answer = self._run.handle(ticket, request)
            except BaseException as error:  # noqa: BLE001  # raised in the actor of the run
                answer = Crashed(f"{type(error).__name__}: {error}")
            if answer is not None:
                self._back.put(self._deliver, ticket, answer)
        worker.end()


class _Call:
    """A single call that belongs to no run, but may execute users' code, such as a validator."""

    def __init__(self, back: Crossing, function: Callable[[], Any]) -> None:
        self.outcome: Final[Promise[Any]] = Promise()
        self.run_id = ""
        self.progress = 0
        self.is_closed = False
        self._back: Final = back
        self._function: Callable[[], Any] | None = function

    def counted(self, rows: Iterable[R]) -> Iterator[R]:
        """Yield the rows, and count each as progress."""
        for row in rows:
            self.progress += 1
            yield row

    def answers_request(self, item: None) -> bool:  # noqa: ARG002
        """Always true, so the time limit for requests applies."""
        return True

    def give_up(self, item: None, reason: str) -> None:  # noqa: ARG002
        """Fail the call. A later result is ignored, because a promise is settled only once."""
        self.outcome.fail(QueryFailed(reason))

    def postpone(self, item: None, reason: str) -> None:
        """Fail the call, because only the work of a run is retried."""
        self.give_up(item, reason)

    def work(self, worker: _Worker) -> None:
        """Call the function."""
        function = self._function
        self._function = None
        assert function is not None
        worker.begin(self, None)
        try:
            outcome = function()
            error = None
        except BaseException as raised:  # noqa: BLE001  # raised where the call is awaited
            outcome, error = None, sendable_error("arguments", raised)
        worker.end()
        self._back.put(self._settle, outcome, error)

    def _settle(self, outcome: Any, error: FlowactorError | None) -> None:
        if error is None:
            self.outcome.set(outcome)
        else:
            self.outcome.fail(error)


OpenCode = Callable[[trio.Nursery, Clock, CodeLimits, Observer], AbstractContextManager[UserCode]]
"""See ``open_code``."""


@contextmanager
def open_code(
    tasks: trio.Nursery, clock: Clock, limits: CodeLimits, observer: Observer
) -> Iterator[UserCode]:
    """Return the workflow side of a node in this event loop, until the block is left.

    Args:
        tasks: runs its own tasks.
        clock: measures how long code blocks.
        limits: when blocking code is given up.
        observer: called if code blocks.
    """
    if has_mock_clock():  # it would jump ahead of threads
        yield InlineCode()
        return
    threads = CodeThreads(clock, limits, observer)
    tasks.start_soon(threads.watch, name="blocked workflows")
    tasks.start_soon(threads.raise_failure, name="failure of a workflow thread")
    try:
        yield threads
    finally:
        threads.close()
