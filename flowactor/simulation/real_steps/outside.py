"""The real world of one simulation: the setup function, the lifespan and the step bodies.

``outside_world`` resets the test systems, opens the lifespan and installs an ``Outside``. Simulated
nodes then call ``Outside.perform`` for each attempt, which creates a ``RealBody``. While the body
works, the simulation's thread blocks in ``Outside.wait``, and calls the functions that the body
sends it through ``Outside.post``.
"""

import inspect
import math
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, wait
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from typing import Any, Final, TypeVar

import trio
from attrs import evolve

from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.blobs.simulated import blobs_in_memory
from flowactor.cluster.system_clock import SystemClock
from flowactor.concurrency.bridge.event_loops import current_loop
from flowactor.errors import ConfigurationError
from flowactor.limits import NANOSECONDS
from flowactor.machine.failures import Failure
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.outcome import Failure as RunFailure
from flowactor.simulation.real_steps import bodies
from flowactor.simulation.real_steps.bodies import RealBody
from flowactor.simulation.real_steps.loops import real_loop
from flowactor.simulation.runtime.running import RUNTIME
from flowactor.simulation.runtime.sandbox import lifted
from flowactor.simulation.scenario import Setup, name_of
from flowactor.simulation.world import StepHost, current_host
from flowactor.steps.inline import REAL_STEPS
from flowactor.steps.outcomes import Outcome, Stops, failure_of
from flowactor.workflow import App, Lifespan, Resources, StepCall, StepInfo, step_context

T = TypeVar("T")

FAILURES_MAX: Final = 25
"""A step that fails this often ends the run. It would be retried for 400 days of virtual time."""

_CLOCK: Final = SystemClock()

StepId = tuple[str, str]
"""A workflow id and the name of a step call in it."""


class Outside:
    """Runs the bodies of one simulation; a ``RealSteps``.

    Args:
        app: the code.
        worker_app: the app of the workers, if they have their own.
        fault_seconds: virtual time until random faults end.

    Attributes:
        id: differs in each simulation, even with the same seed.
        held_seconds: the longest time for which a crash point has held a body.
        attempts: how many bodies of each step have begun.
        crashed: the names of the steps whose node died before their outcome was recorded, in order.
        repeated: the names of the steps that began again without a crash or an error.
    """

    def __init__(self, app: App, worker_app: App | None, fault_seconds: float) -> None:
        self.id: Final = str(_CLOCK.now_ns())
        self.held_seconds = 0.0
        self.attempts: Final = Counter[StepId]()
        self.crashed: Final[dict[str, None]] = {}
        self.repeated: Final[dict[str, None]] = {}
        self.invoke: Final = StepCall.invoke  # saved before ``body_watch`` patches it
        self._app: Final = app
        self._worker_app: Final = worker_app or app
        # The value that the lifespan of each app has yielded.
        self._resources: Final[dict[App, Resources]] = {}
        self._fault_seconds: Final = fault_seconds
        self._posted: Final[TimedQueue[Callable[[], None]]] = TimedQueue()
        self._bodies: Final[list[RealBody]] = []
        # (run id, name of the step call) -> its latest attempt, and its number of failures.
        self._last: Final[dict[tuple[str, str], RealBody]] = {}
        self._failures: Final = Counter[tuple[str, str]]()

    # -- steps ------------------------------------------------------------------------------------

    async def perform(
        self, call: StepCall, info: StepInfo, scope: trio.CancelScope, stops: Stops
    ) -> Outcome | None:
        """Run one attempt, and return its outcome, or None if ``scope`` was cancelled. Errors of
        the types in ``stops`` are raised instead of becoming the outcome.
        """
        # ``on`` is the step's label, which names either an executor of the app or a kind of worker.
        runs_on_worker = call.on and call.on not in self._app.executors
        app = self._worker_app if runs_on_worker else self._app
        # Starting a loop needs a thread and sockets, which the sandbox would refuse.
        with lifted():
            loop = None if call.is_plain else real_loop(call.loop or app.loop)
        resources = self._resources.get(app) or Resources()
        body = RealBody(self, current_host(), call, info, loop, resources)
        self._begin(body)
        try:
            # ``around`` opens the attempt's tracing span. The body does that in its own thread.
            with step_context(evolve(info, around=None)), scope:
                outcome = await body.run()
                self._count_failure(info, outcome)
                return outcome
        except Exception as error:  # noqa: BLE001  # the body's own errors are in its outcome
            self.fail(error)
            return failure_of(error, info, stops)
        except BaseException as error:  # noqa: BLE001  # the node has died or stops
            return failure_of(error, info, stops)
        finally:
            self._bodies.remove(body)
            if not body.is_alive and body.outcome is not None:
                step_name = info.step[1]
                self.crashed[step_name] = None
        return None  # ``scope`` was cancelled

    def _begin(self, body: RealBody) -> None:
        """Register an attempt, and record why the step is repeated, for the failure report."""
        info = body.info
        earlier = self._last.get((info.run_id, info.name))
        if earlier is not None:
            step_name = info.step[1]
            if earlier.outcome is not None and not earlier.is_alive:
                self.crashed[step_name] = None
            elif not self._failures[info.run_id, info.name]:
                self.repeated[step_name] = None
        self._last[info.run_id, info.name] = body
        self.attempts[info.workflow_id, info.name] += 1
        self._bodies.append(body)

    def _count_failure(self, info: StepInfo, outcome: Outcome) -> None:
        if not isinstance(outcome, Failure):
            return
        self._failures[info.run_id, info.name] += 1
        if self._failures[info.run_id, info.name] >= FAILURES_MAX:
            error = f"{outcome.error_type}: {outcome.message}"
            message = f"{info.name} has failed {FAILURES_MAX} times, last with {error}"
            self.fail(CheckFailed("real step", message))

    def finish(self, _world: object = None) -> None:
        """Let the cancelled bodies that are still running end, before their effects are checked."""
        for body in self._bodies[:]:
            if body.is_cancelled and body.is_alive:
                body.finish()

    # -- for the bodies ---------------------------------------------------------------------------

    @property
    def has_faults_ahead(self) -> bool:
        """True while random faults may still begin."""
        return RUNTIME.get().time.now_ns < self._fault_seconds * NANOSECONDS

    @property
    def has_failed(self) -> bool:
        """True if the simulation has failed."""
        return RUNTIME.get().failure is not None

    def fail(self, error: Exception) -> None:
        """End the simulation."""
        RUNTIME.get().fail(error)

    def note_effect(self, host: StepHost, info: StepInfo) -> None:
        """Record that a body may just have changed something, for timelines and for shrinking."""
        if host.is_alive:
            host.world.outside.note(host, info)

    def has_paused_body(self, other_than: RealBody) -> bool:
        """True if another body waits for the simulation, perhaps with a lock."""
        return any(body.is_paused for body in self._bodies if body is not other_than)

    def wake_locked_bodies(self) -> None:
        """Recheck the bodies that seem to wait for a lock, which may have been released."""
        for body in self._bodies:
            body.wake_if_locked()

    def post(self, function: Callable[[], None]) -> None:
        """Have the simulation's thread call a function when it next waits. For any thread."""
        self._posted.put(function)

    def wait(
        self, is_done: Callable[[], bool], seconds: float, go: Callable[[], None] = lambda: None
    ) -> bool:
        """Call ``go``, then block the simulation and call posted functions until ``is_done()``.
        Return False if that takes more than ``seconds`` of real time. After Ctrl-C, return True
        without waiting, so that the simulation can unwind.
        """
        # This guard detects endless loops by their CPU time, which must not include the real
        # step's.
        loop_guard = RUNTIME.get().turns
        with lifted(), loop_guard.suspended():
            deadline_ns = _CLOCK.monotonic_ns() + seconds * NANOSECONDS
            go()
            while not is_done() and not loop_guard.interrupted:
                left_seconds = (deadline_ns - _CLOCK.monotonic_ns()) / NANOSECONDS
                if left_seconds <= 0:
                    return False
                with suppress(Empty):
                    self._posted.get(timeout=left_seconds)()
        return True

    # -- before and after the simulation ----------------------------------------------------------

    def call(self, function: Callable[..., Any], *args: object) -> Any:
        """Call a function of the test. An async one runs in the event loop of the app's steps."""
        result = function(*args)
        if not inspect.isawaitable(result):
            return result
        return _result(real_loop(self._app.loop).submit(lambda: result), name_of(function))

    @contextmanager
    def opened(self, app: App, lifespan: Lifespan) -> Iterator[None]:
        """Keep the lifespan of an app open in the block."""
        loop = real_loop(app.loop)
        # Once the lifespan is open, this future holds the function that closes it.
        is_open: Future[Callable[[], object]] = Future()

        async def keep() -> None:
            resources = self._resources[app] = Resources()
            async with resources.opened(lifespan):
                over = current_loop().reply()
                is_open.set_result(partial(over.set, None))
                await over.wait()

        closed = loop.submit(keep)
        wait([is_open, closed], bodies.REAL_SECONDS_MAX, FIRST_COMPLETED)  # type: ignore[arg-type]
        with blaming("the lifespan"):
            if closed.done():
                closed.result()
            close = _result(is_open, "it", 0.0)
        try:
            yield
        finally:
            loop.call_soon(close)
            with blaming("the lifespan"):
                _result(closed, "it")


def _result(future: Future[T], what: str, seconds: float | None = None) -> T:
    """Wait for the future in real time, by default for ``REAL_SECONDS_MAX``."""
    wait([future], bodies.REAL_SECONDS_MAX if seconds is None else seconds)
    if not future.done():
        raise TimeoutError(f"{what} is still running after {bodies.REAL_SECONDS_MAX:g} s")
    return future.result()


@contextmanager
def blaming(what: str) -> Iterator[None]:
    """Report an error of the block as a mistake in this part of the test."""
    try:
        yield
    except Exception as error:
        failure = RunFailure.of(error, 0.0)
        raise ConfigurationError(f"{what} raised {failure.checker}: {failure.message}") from error


@contextmanager
def outside_world(
    app: App, worker_app: App | None, setup: Setup, fault_seconds: float = math.inf
) -> Iterator[Outside]:
    """Reset the real world and open the lifespan. A simulation in this block has real steps.

    Raises:
        ConfigurationError: the setup function or the lifespan failed.
    """
    outside = Outside(app, worker_app, fault_seconds)
    with ExitStack() as closing:
        closing.enter_context(blobs_in_memory(has_real_steps=True))
        with blaming(f"the setup function {name_of(setup)}"):
            outside.call(setup)
        for each in dict.fromkeys((app, worker_app or app)):
            if each.lifespan is not None:
                closing.enter_context(outside.opened(each, each.lifespan))
        closing.callback(REAL_STEPS.reset, REAL_STEPS.set(outside))
        yield outside
