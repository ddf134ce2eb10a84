"""Executes the steps, messages and children that cleanup code calls. Since level 13.

``engine.unwinding`` says which code is cleanup. Each of its calls goes through ``CleanupCall``:

1. The call waits for the steps and children that the cancellation has stopped, even under a shield.
   Otherwise it could remove a file before the cancelled upload has written it.
2. Without a shield, it then runs in an exempt scope with a deadline (``engine.cleanup_time``).

A failing branch or ``fail_after`` also stops steps, and then raises an ordinary error. A call that
handles that error waits for those steps only if its block is not a fallback
(``guards.cleanup_blocks``), because a fallback must not wait for the call that it replaces.

**Rejected alternatives.**

- *Raising ``Cancelled`` only once, as asyncio does.* A ``finally`` block that waits, or code that
  swallows the exception, would keep a cancelled run open forever.
- *Executing the calls of every ``except`` block.* The fallback for a declined card would charge a
  cancelled order.
"""

from collections.abc import Iterator
from contextlib import ExitStack
from types import TracebackType
from typing import Final

from flowactor.identity import CLEANUP_TIMER
from flowactor.levels import CLEANUP_RUNS
from flowactor.limits import CLEANUP_SECONDS
from flowactor.machine.commands import ScheduleStep
from flowactor.workflow.cancellation import Cancelled
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.cleanup_time import CleanupTime, Period
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.engine.outgoing import Queued
from flowactor.workflow.engine.retries.cleanups import handled_error, related_errors
from flowactor.workflow.engine.scheduler import Scheduler
from flowactor.workflow.engine.tasks import Task, suspend
from flowactor.workflow.engine.unwinding import cleanup_time, handled_cancellation, is_cleaning_up
from flowactor.workflow.guards.cleanup_blocks import is_fallback, swallowing_block
from flowactor.workflow.logs import logger
from flowactor.workflow.scopes import CancelScope, from_ns
from flowactor.workflow.steps.stopped_calls import WAIT_STEP, StoppedCalls

_MICROSECOND_NS: Final = 1000
"""The deadline of a scope is rounded down to a multiple of this."""


class _TimeLimit(CancelScope):
    """The scope of an unshielded cleanup call. It is cancelled at the end of its period."""

    _timer_name = CLEANUP_TIMER

    def __init__(self, scheduler: Scheduler, period: Period) -> None:
        super().__init__(deadline=from_ns(period.begin_call(scheduler.now_ns)))
        self._scheduler: Final = scheduler
        self.period: Final = period

    def end_call(self, error: BaseException | None) -> None:
        if not self.cancel_called:  # after an outage, the outcome may arrive before the timer
            self.period.renew_if_late(self._scheduler.now_ns)
        self.period.end_call(self._scheduler.now_ns)
        self.leave(error)

    def _expire(self) -> None:
        due_ns = self.period.renew_if_late(self._scheduler.now_ns)
        if due_ns - self._scheduler.now_ns < _MICROSECOND_NS:
            super()._expire()
        else:
            self._due_ns = due_ns
            self._timer = self._scheduler.arm_timer(CLEANUP_TIMER, due_ns, self._expire, self._task)


class CleanupCall:
    """The ``async with`` block around a call. It does nothing unless the caller is cleanup code.

    Args:
        what: names the call in the log.
    """

    __slots__ = ("_limit", "_what")

    def __init__(self, what: str) -> None:
        self._what: Final = what
        self._limit: tuple[_TimeLimit, CleanupTime] | None = None

    async def __aenter__(self) -> None:
        scheduler = ACTIVE.scheduler
        if scheduler is None or scheduler.level < CLEANUP_RUNS or scheduler.disposed:
            return
        task = scheduler.task
        if task is None or scheduler.reader:
            return  # the call raises the error
        is_cleanup = is_cleaning_up(task.status)
        if is_cleanup and cleanup_time(task.status):
            _refuse_if_swallowed(scheduler)  # before the wait, which the fixed code may not make
        if is_cleanup or not task.status.cancelled:
            task.is_held_back = True
            try:
                await _wait_for_stopped(scheduler, task, is_cleanup=is_cleanup)
            except Cancelled:
                # Only our own wait has delayed the call, so it becomes cleanup and still runs.
                await self.__aenter__()
                return
            finally:
                task.is_held_back = False
        if is_cleanup and (time := cleanup_time(task.status)):
            self._limit = (_TimeLimit(scheduler, time.period).__enter__(), time)
            task.status.cleanup = None  # the call may wait for its own outcome

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        scheduler = ACTIVE.scheduler
        if self._limit is None or scheduler is None or scheduler.disposed:
            return
        scope, time = self._limit
        scope.end_call(error)
        if not scope.cancelled_caught:
            return
        if time.expire(scope.period):
            logger.error(
                "%s: %s is cancelled, because the cleanup has taken %d seconds. Check whether it"
                " has had its effect. To give cleanup code more time, shield it: with"
                " fa.CancelScope(shield=True): await ...",
                call_sites.here("cleanup code"),
                self._what,
                CLEANUP_SECONDS,
            )
        assert scheduler.task is not None, "a task has made the call"
        raise scheduler.cancellation(scheduler.task)


def may_be_cleaning_up(scheduler: Scheduler) -> bool:
    """False if the caller cannot be cleanup code, so that its call needs no ``CleanupCall``."""
    task = scheduler.task
    is_cancelled = task is not None and (task.status.cancelled or task.status.handling is not None)
    return is_cancelled or handled_error() is not None


def _refuse_if_swallowed(scheduler: Scheduler) -> None:
    if scheduler.replay.recorded is None and (location := swallowing_block(handled_cancellation())):
        scheduler.refuse(
            f"{location} is in a block that catches every exception, and has caught a cancellation."
            " It does not raise it again, so this call may be a fallback that must not run now. For"
            " a fallback, write `except Exception`. For cleanup, write `except fa.Cancelled` or"
            " `finally`, or end the block with `raise`"
        )


def stopped_around(scheduler: Scheduler, task: Task) -> Iterator[StoppedCalls]:
    """All calls that a cleanup call of this task might have to wait for."""
    yield from _stopped_by_scopes(task)
    yield from _stopped_by_error(scheduler)


def _stopped_by_scopes(task: Task) -> Iterator[StoppedCalls]:
    return (status.stopped for status in task.status.outwards() if status.stopped)


def _stopped_by_error(scheduler: Scheduler) -> Iterator[StoppedCalls]:
    if scheduler.stopped_by and (error := handled_error()) is not None:
        for identity in related_errors(error):
            yield from (each for each in scheduler.stopped_by.get(identity, (None, []))[1] if each)


async def _wait_for_stopped(scheduler: Scheduler, task: Task, *, is_cleanup: bool) -> None:
    """Wait for the stopped calls. Of several branches, one does so and the others wait for it."""
    while stopped := _next_awaited(scheduler, task, is_cleanup=is_cleanup):
        with ExitStack() as stack:
            # A deadline in the cleanup is meant for its calls, which have not begun yet.
            for status in task.status.outwards():
                if status.handling is not None and status.pause_deadline is not None:
                    stack.enter_context(status.pause_deadline())
            stack.enter_context(CancelScope(shield=is_cleanup))
            if stopped.waiting is not None:
                await suspend(Queued(stopped.waiting, task))
                continue
            stopped.waiting = {}
            stack.callback(_wake_others, scheduler, stopped)
            assert scheduler.wait_until_ended is not None, "the interpreter has set it"
            await scheduler.wait_until_ended(stopped)


def _wake_others(scheduler: Scheduler, stopped: StoppedCalls) -> None:
    waiting, stopped.waiting = stopped.waiting, None
    if waiting and not scheduler.disposed:
        for task in waiting:
            scheduler.wake(task)


def _next_awaited(scheduler: Scheduler, task: Task, *, is_cleanup: bool) -> StoppedCalls | None:
    if is_cleanup:
        return next(stopped_around(scheduler, task), None)
    stopped = next(_stopped_by_error(scheduler), None)
    if stopped is None or stopped.waiting is not None:
        return stopped
    if scheduler.replay.recorded is None:
        return None if is_fallback(handled_error()) else stopped
    # The answer depends on the source code, which may have changed. So a replay follows its record.
    recorded = scheduler.replay.records.next
    has_waited = type(recorded) is ScheduleStep and recorded.step[:2] == (task.path, WAIT_STEP)
    return stopped if has_waited else None
