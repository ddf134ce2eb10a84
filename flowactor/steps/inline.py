"""Runs step bodies in the event loop of the node, for simulations and mock clocks.

A simulation needs all code in one thread, and a mock clock would jump ahead of other threads. Only
the runner of a body differs from production: it is started, timed out and cancelled as a ``Job``.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from functools import partial
from typing import Final, Protocol

import trio

from flowactor.limits import STEPS_RUNNING_MAX
from flowactor.steps.asyncio_inline import run_asyncio
from flowactor.steps.jobs import BegunJob, Job, attend
from flowactor.steps.loop_threads import scope_of
from flowactor.steps.outcomes import Body, Outcome, Stops, perform
from flowactor.steps.slots import Slots
from flowactor.workflow import Lifespan, LoopKind, Resources, StepCall, StepInfo

# The exceptions that stop a body from outside, rather than report its failure.
_STOPS: Final[Stops] = (trio.Cancelled, KeyboardInterrupt, GeneratorExit)


class RealSteps(Protocol):
    """Runs bodies outside the simulation, where the app's lifespan is already open."""

    async def perform(
        self, call: StepCall, info: StepInfo, scope: trio.CancelScope, stops: Stops
    ) -> Outcome | None:
        """Like ``outcomes.perform``."""


REAL_STEPS: Final[ContextVar[RealSteps | None]] = ContextVar("flowactor real steps", default=None)
"""Set during a simulation with real steps."""


class InlineSteps:
    """A ``StepExecutor`` that runs each body in a task, even plain functions.

    Args:
        start_soon: starts a task, like the method of a nursery.
        slots: how many bodies run at once.
        default_loop: the kind of event loop for async bodies that do not name one.
        resources: shared with each body, unless ``start_soon`` does that.
    """

    def __init__(
        self,
        start_soon: Callable[..., None],
        slots: int = STEPS_RUNNING_MAX,
        default_loop: LoopKind = "trio",
        resources: Resources | None = None,
    ) -> None:
        self.slots = Slots(slots)
        self._default_loop: Final[LoopKind] = default_loop
        self._runner: Final = _ThisLoop(start_soon, self.slots, default_loop, resources)

    async def open_resources(
        self, lifespan: Lifespan, resources: Resources, tasks: trio.Nursery
    ) -> None:
        """Enter the lifespan in a task of ``tasks``, and store its value in ``resources``."""
        await self.keep_open(partial(resources.opened, lifespan), resources, tasks)

    async def keep_open(
        self, lifespan: Lifespan, resources: Resources, tasks: trio.Nursery
    ) -> None:
        """Enter a lifespan that records its own variables. The simulator wraps it here, so that the
        variables of the wrapper do not reach the steps.
        """
        if REAL_STEPS.get() is not None:
            await trio.lowlevel.checkpoint()
            return

        async def keep(task_status: trio.TaskStatus[None]) -> None:
            async with lifespan() as resources.value:
                task_status.started()
                with suppress(asyncio.CancelledError):  # the node stops, which is not an error
                    await sleep(math.inf)

        async def start(*, task_status: trio.TaskStatus[None]) -> None:
            body = keep(task_status)
            await (run_asyncio(body) if self._default_loop == "asyncio" else body)

        sleep = asyncio.sleep if self._default_loop == "asyncio" else trio.sleep
        await tasks.start(start)

    async def run(
        self, call: StepCall, info: StepInfo, seconds: float | None, ended: Callable[[], None]
    ) -> Outcome | None:
        """See ``StepExecutor``."""
        return await attend(Job(call, info, seconds, ended), self._runner)

    def begin(self, call: StepCall, info: StepInfo, ended: Callable[[], None]) -> Body:
        """See ``StepExecutor``."""
        return BegunJob(Job(call, info, None, ended), self._runner)

    def asks_at_gate(self, call: StepCall) -> bool:  # noqa: ARG002
        """See ``StepExecutor``."""
        return False


class _ThisLoop:
    """The ``BodyRunner`` that gives each job a task in the current event loop."""

    cancels = True  # tells the node that a body can be asked to end

    def __init__(
        self,
        start_soon: Callable[..., None],
        slots: Slots,
        default_loop: LoopKind,
        resources: Resources | None,
    ) -> None:
        self._slots: Final = slots
        self._resources: Final = resources
        self._start_soon: Final = start_soon
        self._default_loop: Final[LoopKind] = default_loop

    def begin(self, job: Job) -> None:
        self._start_soon(self._run, job, name=f"step {job.info.name}")

    def cancel(self, job: Job, taker: object) -> None:  # noqa: ARG002
        job.running.cancel()

    async def _run(self, job: Job) -> None:
        await trio.lowlevel.checkpoint_if_cancelled()  # a node that has stopped begins no body
        if not job.take(self):  # the node has given up the job in the meantime
            return
        if self._resources is not None:
            self._resources.share()
        call = job.call
        outcome = None
        in_asyncio = (call.loop or self._default_loop) == "asyncio" and not call.is_plain
        real = REAL_STEPS.get()
        scope = scope_of(job)
        job.info.stop.is_host_ending = lambda: self._slots.is_ending
        try:
            if real is not None:
                outcome = await real.perform(call, job.info, scope, _STOPS)
            else:
                outcome = await perform(call, job.info, scope, _STOPS, in_asyncio=in_asyncio)
        finally:
            # This also returns the job's slots. The outcome is None if the body was stopped.
            job.settle(outcome)
