"""Finds out which run crashes the process, by executing the steps of suspected runs one at a time.

A process may die while many runs are executing steps. After the first crash, all of them start
again together. If the process dies again, these runs take turns, so that the next crash shows which
run causes it. Such a turn is called a *trial*. Runs that are not suspected never wait here.
"""

from collections.abc import AsyncIterator, Callable, Collection
from contextlib import asynccontextmanager
from math import inf
from typing import Final

import trio
from attrs import Factory, define

from flowactor.identity import RunId
from flowactor.limits import SUSPICION_TRIED, TRIAL_SECONDS
from flowactor.machine.state import RunState

_POLL_SECONDS: Final = 0.01
_IDLE_POLLS: Final = 6
"""This many polls in a row must find no code running, because a replay pauses between pages."""


@define(eq=False)
class Trial:
    """The turn of one run.

    Attributes:
        entries: the flight recorder's entries of its step bodies.
        bodies: how many of them have not ended.
        state: ``IN_PROGRESS``, or ``PASSED`` if the next run did not wait for its end.
        over: set when the next run may begin.
    """

    NONE = 0
    """For runs that need no trial."""
    IN_PROGRESS = 1
    PASSED = 2

    run_id: RunId
    entries: set[int] = Factory(set)
    bodies: int = 0
    state: int = IN_PROGRESS
    over: trio.Event = Factory(trio.Event)


class Trials:
    """The trials of one node.

    Args:
        passed: called with the entries of a trial that others no longer wait for.
        is_code_running: True while workflow code or an async step runs.
    """

    def __init__(
        self, passed: Callable[[Collection[int]], None], is_code_running: Callable[[], bool]
    ) -> None:
        self._passed: Final = passed
        self._is_code_running: Final = is_code_running
        self._polling: Final = trio.Lock()
        self._wait_ends_at = inf
        self._one_needs_a_trial = False
        self._current: Trial | None = None
        self._waiting = 0

    async def wait_for_replays(self, run: RunState) -> bool:
        """Wait until no code has run for a moment, once per process and for ``TRIAL_SECONDS`` at
        most. Otherwise the replays after a restart would be blamed for a crash in a step's thread.

        Return True if one of the runs that waited needs a trial. Then all of them take turns.
        """
        has_to_wait = trio.current_time() < self._wait_ends_at
        self._one_needs_a_trial |= run.suspicion >= SUSPICION_TRIED
        self._wait_ends_at = min(self._wait_ends_at, trio.current_time() + TRIAL_SECONDS)
        async with self._polling:
            idle_polls = 0
            while idle_polls < _IDLE_POLLS and trio.current_time() < self._wait_ends_at:
                await trio.sleep(_POLL_SECONDS)
                idle_polls = 0 if self._is_code_running() else idle_polls + 1
            self._wait_ends_at = -inf
        return has_to_wait and self._one_needs_a_trial

    def concerns(self, run: RunState) -> bool:
        """True if the run's next step needs a trial: it was suspected repeatedly, or it was
        suspected once and others are on trial.
        """
        if not run.suspicion:
            return False
        is_busy = self._current is not None or self._waiting > 0
        return is_busy or run.suspicion >= SUSPICION_TRIED

    @asynccontextmanager
    async def of(self, run_id: RunId) -> AsyncIterator[Trial]:
        """Wait for the run's turn, and hold it until the block is left. Other runs wait at most for
        a part of ``TRIAL_SECONDS``, so that long steps do not hold them up forever.
        """
        trial = await self._turn(run_id)
        trial.bodies += 1
        try:
            yield trial
        finally:
            trial.bodies -= 1
            if not trial.bodies:
                self._end(trial)

    async def _turn(self, run_id: RunId) -> Trial:
        self._waiting += 1
        try:
            while (current := self._current) is not None and current.run_id != run_id:
                with trio.move_on_after(TRIAL_SECONDS / self._waiting):
                    await current.over.wait()
                if not current.over.is_set():
                    current.state = Trial.PASSED
                    self._passed(current.entries)
                    self._end(current)
        finally:
            self._waiting -= 1
        if current is None:
            current = self._current = Trial(run_id)
        return current

    def _end(self, trial: Trial) -> None:
        trial.over.set()
        if self._current is trial:
            self._current = None
