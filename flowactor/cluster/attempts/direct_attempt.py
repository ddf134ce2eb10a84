"""Runs an attempt of a step without a task in the engine.

A task that only waits for a body in another thread costs more than sending the body there and its
outcome back. ``DirectAttempt`` therefore does the work of ``StepReports.execute`` in callbacks. It
starts a task only to wait for a cancelled body to clean up, or for the last reports of a body to be
recorded.

A body's progress reports must be in the log before the attempt's outcome is passed on.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from flowactor.cluster.attempts.step_reports import StepReports
from flowactor.cluster.attempts.steps import DueAttempt
from flowactor.cluster.group.nursery import Tasks
from flowactor.concurrency import Promise
from flowactor.identity import StepKey
from flowactor.steps import Outcome, TakenSlots
from flowactor.workflow import StepCall

OnEnd = Callable[[StepKey, int, object, Outcome | None], None]
"""Called with the step, the number of the attempt, the attempt itself, and its outcome."""


class DirectAttempt:
    """One attempt. Creating it starts the step's body. Call ``then`` once afterwards, because
    nothing else finishes an attempt that is not cancelled.

    Args:
        due: the run and its pending step.
        taken: the step slots that ``StepRunner.take_at_once`` returned.
        tasks: the tasks of the run's actor. Cancel the attempt before they end.
        wake: makes the run's actor propose the new reports.
    """

    def __init__(
        self,
        steps: StepReports,
        call: StepCall,
        due: DueAttempt,
        taken: TakenSlots,
        tasks: Tasks,
        wake: Callable[[], None],
    ) -> None:
        _, pending = due
        self._steps: Final = steps
        self._tasks: Final = tasks
        self._wake: Final = wake
        self._key: Final = (pending.command.step, pending.attempt)
        self._reports: Final = steps.open(call, self._key, wake)
        self._attempt, self._body = steps.runner.begin(call, due, taken, self._reports)
        self._is_running = True  # until the body ends or is cancelled
        # Set if the body ended with unrecorded reports. It cancels the wait for them.
        self._recording: trio.CancelScope | None = None

    def then(self, on_end: OnEnd) -> None:
        """Call ``on_end`` once the body has ended and its reports are recorded, possibly now."""
        if self._body.outcome.done:
            self._ended(on_end)
        else:
            self._body.outcome.then(partial(self._ended, on_end))

    @property
    def began_at(self) -> float:
        """See ``AttemptReports``."""
        return self._reports.began_at

    def ask_to_finish(self) -> None:
        """Signal that a planned handover of the run is waiting for the body to end."""
        self._reports.should_finish = True

    def cancel(self) -> None:
        """Cancel the body. Its outcome is ignored."""
        if self._is_running:
            self._is_running = False
            # This must not wait for the task, or the body could outlive its own compensation.
            self._body.cancel()
            self._tasks.start_soon(self._clean_up, name=f"end of step {self._attempt.name}")
        elif self._recording is not None:
            self._recording.cancel()

    async def _clean_up(self) -> None:
        try:
            await self._body.wait_for_cleanup()
        finally:
            self._steps.runner.finish(self._attempt, None)
            self._steps.close(self._reports)

    def _ended(self, on_end: OnEnd) -> None:
        """Pass the body's outcome to ``on_end``, now or once its reports are recorded."""
        if not self._is_running:
            return
        self._is_running = False
        try:
            outcome = self._body.result()
            self._steps.runner.finish(self._attempt, outcome)
            outcome = self._steps.with_log(outcome, self._attempt.call, self._reports)
            if recorded := self._steps.end(self._reports, self._key, outcome):
                self._recording = scope = trio.CancelScope()
                self._tasks.start_soon(self._record, scope, recorded, outcome, on_end)
                self._wake()
            else:
                self._steps.close(self._reports)
                on_end(*self._key, self, outcome)
        except BaseException as error:  # noqa: BLE001  # raised where the actor is supervised
            self._tasks.start_soon(_raise, error)

    async def _record(
        self,
        scope: trio.CancelScope,
        recorded: Promise[None],
        outcome: Outcome | None,
        on_end: OnEnd,
    ) -> None:
        with scope:
            try:
                await recorded.wait()
            finally:
                self._steps.close(self._reports)
            on_end(*self._key, self, outcome)


async def _raise(error: BaseException) -> None:
    raise error
