"""Runs the body of a real step, which takes turns with the simulation.

The simulation's thread blocks while the body works, so virtual time stands still. The body hands
control back when it ends, or when it makes a *request*: a crash point, or a call that waits for the
simulated cluster. The simulation runs each request as a task, and then resumes the body.

The body's thread never changes the simulation's state. It posts functions, which the simulation's
thread calls.

- An event loop posts only when it is idle, so the tasks of one body make their requests in a
  reproducible order.
- When a node dies, its waiting bodies get a ``BaseException``, and the simulation waits until they
  have unwound and released their locks. When a living node cancels an attempt, a plain body keeps
  running in virtual time, as its thread would in production.
- If a body blocks for two real seconds while another is paused, it is assumed to wait for that
  body's lock, and virtual time continues at the pace of real time. This is the only place where
  real time affects a schedule.

For example, a synchronous step calls ``crash_point(1)``:

1. In the body's thread, ``_block`` posts a ``_Request`` and waits for its future.

2. The simulation's thread, which was blocked in ``_resume``, receives the request and
continues.

3. ``_serve`` starts ``_answer``, which sleeps for one virtual second. The node may die
meanwhile.

4. ``_answer`` calls ``_resume``, which completes the future and blocks the simulation again.

Posted functions run only inside ``Outside.wait(is_done, seconds, go)``, which calls ``go``, blocks
the simulation, and returns False after that much real time. So a body must be woken through
``_resume``, or it would run concurrently with the simulation. ``StepHost.point`` offers an
exhaustive search a moment for a fault, and the node may be dead when it returns.

A change must keep the two threads apart (see ``tests/simulation/real_steps/test_bodies.py``). Only
the simulation's thread may write ``_requests``, ``outcome``, ``_unsettled`` and the flags. The
body's thread reads ``_is_killed`` only as a shortcut, so each posted request checks it again.
"""

import inspect
import sys
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from contextvars import Context, copy_context
from functools import partial
from threading import get_ident
from typing import TYPE_CHECKING, Any, Final, NoReturn, TypeVar

import trio
from attrs import define, evolve, field

from flowactor._support.stack_frames import current_frames, user_line
from flowactor.concurrency.bridge.event_loops import current_loop
from flowactor.errors import ConfigurationError, WorkflowMisuse
from flowactor.identity import RunId
from flowactor.limits import NANOSECONDS
from flowactor.simulation.failure import Endless
from flowactor.simulation.real_steps.loops import RealLoop
from flowactor.simulation.world import StepHost, on_host
from flowactor.steps.inline_calls import OUTSIDE_BODY
from flowactor.steps.outcomes import Outcome, failure_of
from flowactor.workflow import Cancelled, StepCall, StepInfo, encode_failure, step_context
from flowactor.workflow.steps.lifespans import Resources

if TYPE_CHECKING:
    from flowactor.simulation.real_steps.outside import Outside

T = TypeVar("T")

REAL_SECONDS_MAX: Final = 60.0
"""Real time for which the simulation waits for a body, the lifespan or an async test function."""
LOCKED_SECONDS: Final = 2.0
"""A body that takes this much real time while another is paused is assumed to wait for a lock that
the other holds. Virtual time then continues at the pace of real time. This is less than
SQLite's default busy timeout.
"""
ANSWER_SECONDS: Final = 0.2
"""Virtual time between the end of a body and its outcome, so that random faults hit this gap."""
LOOK_SECONDS: Final = 0.25
"""Virtual time between two looks at a body that waits. Its other tasks may have made requests, or
its node may have died.
"""
LOOK_REAL_SECONDS: Final = 0.002
"""Real time that each look gives to these other tasks."""
ABANDONED_SECONDS_MAX: Final = 60.0
"""Virtual time for which a cancelled body may keep running."""
REPORT_POINTS_MAX: Final = 16
"""Only the first heartbeats and stream values of an attempt are crash points. A step may send
thousands, and an exhaustive search makes a run for each point.
"""


class Killed(BaseException):
    """Raised in a real step whose simulated node has died."""


@define(eq=False)
class _Request:
    """Something that a body waits for.

    Attributes:
        function: the Trio function to run in the simulation; None for a crash point.
        seconds: how long a crash point holds the body.
        outcome: wakes the body. The simulation's thread sets it.
        scope: cancelled if the body stops waiting.
        due_ns: when a crash point ends; None until the simulation has begun the request.
        has_task: ``_serve`` has started an ``_answer`` task for it.
    """

    function: Callable[[], Awaitable[Any]] | None
    seconds: float = 0.0
    outcome: Future[Any] = field(factory=Future)
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    due_ns: int | None = None
    has_task: bool = False


class RealBody:
    """One attempt of a real step. To the body's own code, it is also the ``StepHost``.

    Attributes:
        outcome: None until the body has ended.
        is_cancelled: the node no longer waits for the body.
        _host: the simulated process that executes the step.
        _loop: the event loop of an async body; None for a plain (``def``) body.
        _requests: the unanswered requests. Each task or thread of the body may have one.
        _woken: makes ``_serve`` look at the body again. It is replaced before each wait.
        _cancel_task: cancels an async body. It must be called in the body's event loop.
        _thread: the id of a plain body's thread once it runs, otherwise 0.
        _unsettled: how often the body was resumed without its loop reporting idle since.
        _reports: the number of heartbeats and stream values so far.
        _is_killed: all further requests raise ``Killed``. Also set after a normal end.
        _is_locked: the body is working although the simulation is not blocked for it. Usually
            it seems to wait for a lock, but it may also have withdrawn a request.
    """

    def __init__(
        self,
        outside: "Outside",
        host: StepHost,
        call: StepCall,
        info: StepInfo,
        loop: RealLoop | None,
        resources: Resources,
    ) -> None:
        self.world: Final = host.world
        self.node: Final = host.node
        self.simulation: Final = outside.id
        self.info: Final = info
        self.outcome: Outcome | None = None
        self.is_cancelled = False
        self._outside: Final = outside
        self._host: Final = host
        self._call: Final = call
        self._loop: Final = loop
        self._resources: Final = resources
        self._requests: Final[list[_Request]] = []
        self._woken = trio.Event()
        self._cancel_task: Callable[[], object] = lambda: None
        self._thread = 0
        self._unsettled = 0
        self._reports = 0
        self._is_killed = False
        self._is_locked = False

    # -- in the simulation ------------------------------------------------------------------------

    @property
    def is_paused(self) -> bool:
        """True if the body waits for the simulation."""
        return bool(self._requests)

    async def run(self) -> Outcome:
        """Run the body. The node may die before it begins, and before its outcome is known."""
        await self._pause(0.0)
        self._resume(partial(self._begin, copy_context()))
        try:
            await self._serve()
        except BaseExceptionGroup as group:
            is_only_cancellation = group.split(trio.Cancelled)[1] is None
            if is_only_cancellation:
                await self._wind_down()
            raise
        finally:
            self.kill()
            self._outside.note_effect(self._host, self.info)
        assert self.outcome is not None, "the body has ended"
        await self._pause(ANSWER_SECONDS if self._outside.has_faults_ahead else 0.0)
        return self.outcome

    async def _pause(self, seconds: float) -> None:
        """A point at which the node may die. After the last random fault it takes almost no time,
        so that a workflow with many steps still ends within the time for recovery.
        """
        if seconds or self._outside.has_faults_ahead:
            await self._host.pause(seconds)
            return
        self._host.point(self.info.run_id)
        await trio.sleep(0.001)
        if not self._host.is_alive:
            raise Killed

    async def _serve(self) -> None:
        """Answer requests until the body has ended."""
        async with trio.open_nursery() as nursery:
            while self.outcome is None:
                if not self._host.is_alive or self._outside.has_failed:
                    raise Killed
                for request in self._requests:
                    if not request.has_task:
                        request.has_task = True
                        nursery.start_soon(self._answer, request, name="request of a real step")
                self._woken = trio.Event()
                with trio.move_on_after(LOOK_SECONDS) as looking:
                    await self._woken.wait()
                was_woken = not looking.cancelled_caught
                if self._is_locked and was_woken:
                    # The lock may be free now, so block for the body again.
                    self._resume(lambda: None)
                elif self._is_locked:
                    # The body may only be slow, so give it as much real time as has passed here.
                    self._is_locked = not self._outside.wait(self._has_stopped, LOOK_SECONDS)
                elif not was_woken and self._loop is not None:
                    # Receive the requests that other tasks of an async body have posted.
                    self._outside.wait(lambda: False, LOOK_REAL_SECONDS)
            nursery.cancel_scope.cancel()

    async def _answer(self, request: _Request) -> None:
        """Carry out one request in virtual time, then resume the body with its result."""
        settle: Callable[[], None]
        with request.scope:
            # A crash point keeps its end time if ``_wind_down`` serves it a second time.
            if request.due_ns is None:
                request.due_ns = self.now_ns() + round(request.seconds * NANOSECONDS)
                self._outside.note_effect(self._host, self.info)
                self._outside.held_seconds = max(self._outside.held_seconds, request.seconds)
            await self._pause(max(0, request.due_ns - self.now_ns()) / NANOSECONDS)
            settle = partial(request.outcome.set_result, None)
            if request.function is not None:
                try:
                    settle = partial(request.outcome.set_result, await request.function())
                except (Exception, Cancelled) as error:  # noqa: BLE001  # the body gets it
                    settle = partial(request.outcome.set_exception, error)
                await self._pause(0.0)
            # The request may have been withdrawn or interrupted meanwhile.
            if request in self._requests:
                self._requests.remove(request)
                self._resume(settle)

    async def _wind_down(self) -> None:
        """The attempt was cancelled. As in production, an async body may clean up, and a plain one
        keeps running in its thread, even while the next attempt runs.
        """
        if self.outcome is not None or not self._host.is_alive:
            return
        self.is_cancelled = True
        # The ``_answer`` tasks were cancelled with the attempt, so ``_serve`` must start new ones.
        for request in self._requests:
            request.has_task = False
            request.scope = trio.CancelScope()
        # Calls to the cluster fail now, whereas a plain body's crash point runs its course.
        calls = [request for request in self._requests if request.function is not None]
        self._resume(partial(self._interrupt, calls, Cancelled("the attempt was cancelled")))
        with trio.move_on_after(ABANDONED_SECONDS_MAX, shield=True):
            await self._serve()

    def finish(self) -> None:
        """Let a cancelled body run to its end at once, because the simulation is over."""
        # The limit ends the loop if the body passes crash points forever.
        for _ in range(round(ABANDONED_SECONDS_MAX / LOOK_SECONDS)):
            if self.outcome is not None or not self._requests:
                return
            if self._requests[0].function:
                return  # a call to the cluster would need virtual time
            crash_point = self._requests.pop(0)
            self._resume(partial(crash_point.outcome.set_result, None))

    def kill(self) -> None:
        """Stop the body where it waits, and wait until it has unwound."""
        if self.outcome is not None and not self._requests:
            self._is_killed = True  # a task or thread that it left behind gets no more answers
        elif not self._is_killed:
            self._is_killed = True
            self._resume(partial(self._interrupt, self._requests[:], Killed()))

    def _interrupt(self, requests: list[_Request], error: BaseException) -> None:
        """Cancel the task of an async body, and fail these requests with ``error``."""
        if self._loop is not None:
            self._loop.call_soon(lambda: self._cancel_task())  # noqa: PLW0108  # set in the loop
        for request in requests:
            self._requests.remove(request)
            request.outcome.set_exception(error)

    def _resume(self, action: Callable[[], object]) -> None:
        """Call ``action``, and block until the body ends or waits for the simulation again."""
        outside = self._outside
        loop = self._loop

        def go() -> None:
            action()
            if loop is not None:
                # Older requests of other tasks must not make the body look paused. So
                # ``_has_stopped`` stays false until the loop has reacted to ``action`` and is idle.
                self._unsettled += 1
                loop.call_soon(partial(loop.when_idle, partial(outside.post, self._settled)))

        may_be_locked = outside.has_paused_body(self)
        seconds = LOCKED_SECONDS if may_be_locked else REAL_SECONDS_MAX
        self._is_locked = not outside.wait(self._has_stopped, seconds, go)
        if self._is_locked and not may_be_locked:
            # No other body is paused with a lock that could explain the delay.
            self._is_killed = True
            frame = current_frames().get(self._thread)
            where = f" It is at {user_line(frame)}." if frame and loop is None else ""
            outside.fail(
                Endless(
                    f"the real step {self.info.name} has not ended after {seconds:g} s of real"
                    f" time.{where} Real steps wait in real time, so shorten their delays in tests"
                )
            )
        self._woken.set()
        if not self._is_locked:
            outside.wake_locked_bodies()

    def _has_stopped(self) -> bool:
        """True if the body has ended or waits for the simulation, and its event loop is idle."""
        return not self._unsettled and (self.outcome is not None or self.is_paused)

    def wake_if_locked(self) -> None:
        """Another body has moved on, and may have released a lock."""
        if self._is_locked:
            self._woken.set()

    def _settled(self) -> None:
        self._unsettled -= 1

    def _receive(self, request: _Request) -> None:
        if self._is_killed:
            request.outcome.set_exception(Killed())
        else:
            self._requests.append(request)
            self._woken.set()

    def _withdraw(self, request: _Request) -> None:
        """Cancel a request for which the body no longer waits, for example after a timeout."""
        if request in self._requests:
            self._requests.remove(request)
            request.scope.cancel()
            self._is_locked = True  # the body is working again, so ``_serve`` must wait for it
            self._woken.set()

    def _end(self, outcome: Outcome) -> None:
        self.outcome = outcome
        self._woken.set()

    def _strike(self) -> None:
        """A crash point that takes no virtual time."""
        self._host.point(self.info.run_id)
        if not self._host.is_alive:
            raise Killed

    # -- in the body's thread ---------------------------------------------------------------------

    def _begin(self, context: Context) -> None:
        """Start the body in its thread or event loop. The simulation's thread calls this."""
        context.run(OUTSIDE_BODY.set, self)
        loop = self._loop
        if loop is None:
            work = partial(context.run, self._run_plain)
            trio.lowlevel.start_thread_soon(work, self._thread_ended)
            return

        def start() -> None:
            self._cancel_task = loop.start(self._run_async, context)

        loop.call_soon(start)

    @contextmanager
    def _in_step(self) -> Iterator[None]:
        """Set up the step's context, with a reporter and a client that go via the simulation."""
        info = self.info
        reporter: Any = info.reporter and _Reporter(self, info.reporter)
        client = info.client and partial(self.call_now, info.client)
        info = evolve(info, reporter=reporter, client=client)
        self._resources.share()
        with on_host(self), step_context(info):
            yield

    def _run_plain(self) -> Outcome:
        self._thread = get_ident()
        try:
            with self._in_step():
                return self._call.invoke_plainly()
        except BaseException as error:  # noqa: BLE001  # any error of the body is its outcome
            return failure_of(error, self.info, ())

    def _thread_ended(self, ended: Any) -> None:
        try:
            outcome = ended.unwrap()
        except Exception as error:  # noqa: BLE001  # the simulation raises it
            self._outside.post(partial(self._outside.fail, error))
            outcome = encode_failure(error)
        self._post_end(outcome)

    async def _run_async(self) -> None:
        outcome: Outcome
        try:
            with self._in_step():
                outcome = await self._outside.invoke(self._call)
        except BaseException as error:  # noqa: BLE001  # any error of the body is its outcome
            outcome = failure_of(error, self.info, ())
        self._post_end(outcome)

    def _post_end(self, outcome: Outcome) -> None:
        self._post(partial(self._end, outcome))

    @property
    def _is_in_loop(self) -> bool:
        return self._loop is not None and self._loop.thread == get_ident()

    def _post(self, function: Callable[[], None]) -> None:
        """An event loop posts only when it is idle, so that the simulation never overtakes it."""
        if self._loop is not None and self._is_in_loop:
            self._loop.when_idle(partial(self._outside.post, function))
        else:
            self._outside.post(function)

    async def _await(self, request: _Request) -> Any:
        """Send a request from async code, and await its result. Cancellation withdraws it."""
        if self._is_killed:
            raise Killed
        here = current_loop()
        reply = here.reply()

        def wake(outcome: Future[Any]) -> None:
            error = outcome.exception()
            if error is None:
                here.inbox.put(reply.set, outcome.result())
            else:
                here.inbox.put(reply.fail, error)
            here.inbox.flush()

        request.outcome.add_done_callback(wake)
        self._post(partial(self._receive, request))
        try:
            return await reply.wait()
        finally:
            if not request.outcome.done():
                self._post(partial(self._withdraw, request))

    def _block(self, request: _Request) -> Any:
        """Send a request, and block the body's thread until it is answered."""
        if self._is_killed:
            raise Killed
        self._post(partial(self._receive, request))
        return request.outcome.result()

    def call_now(self, function: Callable[[], T]) -> T:
        """Call a plain function in the simulation's thread. No virtual time passes."""
        outcome: Future[T] = Future()

        def call() -> None:
            try:
                if self._is_killed:
                    raise Killed  # noqa: TRY301  # the body's thread raises it
                outcome.set_result(function())
            except BaseException as error:  # noqa: BLE001  # the body's thread raises it
                outcome.set_exception(error)

        if self._is_killed:
            raise Killed
        self._outside.post(call)
        return outcome.result()

    async def call(self, function: Callable[[], Awaitable[T]]) -> T:
        """See ``OutsideBody``."""
        result: T = await self._await(_Request(function))
        return result

    def call_blocking(self, function: Callable[[], Awaitable[T]]) -> T:
        """See ``OutsideBody``."""
        result: T = self._block(_Request(function))
        return result

    async def pause(self, seconds: float) -> None:
        """See ``OutsideBody`` and ``StepHost``."""
        await self._await(_Request(None, seconds))

    def crash_point(self, seconds: float) -> None:
        """See ``OutsideBody``. The event loop must not block, because other bodies share it."""
        greenlets: Any = sys.modules.get("sqlalchemy.util.concurrency")
        if not self._is_in_loop:
            self._block(_Request(None, seconds))
        elif greenlets is not None and _is_in_sqlalchemy_greenlet():
            greenlets.await_only(self.pause(seconds))
        elif not seconds:
            self.call_now(self._strike)
        else:
            error = ConfigurationError(
                f"step {self.info.name} is async, so crash_point({seconds:g}) would block its event"
                f" loop: write await async_crash_point({seconds:g})"
            )
            self.call_now(partial(self._outside.fail, error))
            raise Killed

    def report(self, function: Callable[[], None], *, needs_time: bool) -> None:
        """Call ``function`` in the simulation, to send a heartbeat or a stream value.

        The first ``REPORT_POINTS_MAX`` reports have a crash point on each side. With
        ``needs_time``, later reports also let virtual time pass, unless they come from the body's
        event loop.
        """
        self._reports += 1
        is_point = self._reports <= REPORT_POINTS_MAX
        if is_point:
            self.call_now(self._strike)
        self.call_now(function)
        if is_point or (needs_time and not self._is_in_loop):
            self.crash_point(0.0)

    # -- the rest of ``StepHost``, for fakes that use ledgers --------------------------------------

    @property
    def is_alive(self) -> bool:
        """See ``StepHost``."""
        return self._host.is_alive

    def now_ns(self) -> int:
        """See ``StepHost``."""
        return self._host.now_ns()

    def point(self, run_id: RunId) -> None:
        """See ``StepHost``."""
        self.call_now(partial(self._host.point, run_id))

    def end_process(self, run_id: RunId) -> NoReturn:
        """See ``StepHost``."""
        self.call_now(partial(self._host.end_process, run_id))
        raise WorkflowMisuse("the process has ended")


def _is_in_sqlalchemy_greenlet() -> bool:
    """True in synchronous code that SQLAlchemy's asyncio layer runs, such as an event listener."""
    greenlet = sys.modules.get("greenlet")
    current = greenlet and greenlet.getcurrent()
    return type(current).__module__.startswith("sqlalchemy.")


class _Reporter:
    """The ``Reporter`` of a real body. It runs the methods of the node's reporter in the
    simulation.
    """

    def __init__(self, body: RealBody, reporter: Any) -> None:
        self._body: Final = body
        self._reporter: Final = reporter

    def __getattr__(self, name: str) -> Any:
        attribute = getattr(self._reporter, name)
        if inspect.iscoroutinefunction(attribute):
            return lambda *args: self._body.call(partial(attribute, *args))
        return attribute

    def heartbeat(self, details: bytes) -> None:
        self._body.report(partial(self._reporter.heartbeat, details), needs_time=False)

    def send(self, stream: str, value: bytes) -> None:
        send = partial(self._reporter.send, stream, value)
        self._body.report(send, needs_time=len(value) >= _LARGE_BYTES)


_LARGE_BYTES: Final = 4096
"""Virtual time passes after a stream value of this size, so that the buffer does not overflow."""
