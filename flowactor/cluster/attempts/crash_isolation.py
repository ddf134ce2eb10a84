"""Finds out which run crashes the process, by executing the steps of suspected runs one at a time.

A process may die while many runs are executing steps. After the first crash, all of them start
again together. If the process dies again, these runs take turns, so that the next crash shows which
run causes it. Runs that are not suspected never wait here.

A trial lasts for a whole attempt, because surviving for a while proves nothing. The newest run goes
first, since the older ones were executing before the crashes began. So that an endless step cannot
block the others, the next suspect joins it after ``TRIAL_SECONDS``. If the process dies then, no
run is parked. Instead there is a retrial, and the wait doubles. Once the wait is longer than the
culprit needs, the culprit is the last to join, and then crashes alone.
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

REPLAYS_SECONDS: Final = 10.0
"""How long the steps of suspects wait at most for the replays after a restart."""
GATHERING_SECONDS: Final = 0.5
"""How long the first trial waits for further suspects, which may have to go first."""
RETRIALS_MAX: Final = 30
"""Keeps the number within its byte of the flight recorder. The wait is then practically endless."""
_POLL_SECONDS: Final = 0.01
_IDLE_POLLS: Final = 6
"""This many polls in a row must find no code running, because a replay pauses between pages."""


@define(eq=False)
class IsolationTrial:
    """The turn of one run.

    Attributes:
        rank: the run's retrial number, start time and id. The waiting trial with the highest rank
            is next.
        retrial: the highest retrial number among the suspects when it began.
        entries: the flight recorder's entries of its step bodies.
        bodies: how many of them have not ended.
        state: ``IN_PROGRESS``, or ``PASSED`` if the next run did not wait for its end.
    """

    NONE = 0
    """For runs that need no trial."""
    IN_PROGRESS = 1
    PASSED = 2

    run_id: RunId
    rank: tuple[int, int, RunId]
    retrial: int = 0
    entries: set[int] = Factory(set)
    bodies: int = 0
    state: int = IN_PROGRESS
    has_begun: bool = False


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
        # The deadline of ``wait_for_replays``: inf before its first call, and -inf once it is over.
        self._wait_ends_at = inf
        # True once a repeatedly suspected run has called ``wait_for_replays``.
        self._one_needs_a_trial = False
        # The trial that began last. None if no trial was waiting when the previous turn ended.
        self._current: IsolationTrial | None = None
        # All trials that have unfinished bodies: waiting, in progress or passed.
        self._trials: Final[dict[RunId, IsolationTrial]] = {}
        # The highest retrial number since ``_trials`` was empty. Each retrial doubles a turn.
        self._retrial = 0
        # When the next trial may begin even if the current one has not ended, in Trio's time.
        self._next_turn_at = inf
        self._changed = trio.Event()

    async def wait_for_replays(self, run: RunState) -> bool:
        """Wait until no code has run for a moment, once per process and for ``REPLAYS_SECONDS`` at
        most. Otherwise the replays after a restart would be blamed for a crash in a step's thread.

        Return True if one of the runs that waited needs a trial. Then all of them take turns.
        """
        has_to_wait = trio.current_time() < self._wait_ends_at
        self._one_needs_a_trial |= run.suspicion >= SUSPICION_TRIED
        self._wait_ends_at = min(self._wait_ends_at, trio.current_time() + REPLAYS_SECONDS)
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
        return bool(self._trials) or run.suspicion >= SUSPICION_TRIED

    @asynccontextmanager
    async def of(
        self, run: RunState, retrial: int, seconds_max: float = inf
    ) -> AsyncIterator[IsolationTrial | None]:
        """Wait for the run's turn, and hold it until the block is left. The steps of a run share
        its turn. Yields None if the turn has not come after ``seconds_max``.
        """
        if not self._trials:
            self._retrial, self._next_turn_at = 0, trio.current_time() + GATHERING_SECONDS
        self._retrial = max(self._retrial, min(retrial, RETRIALS_MAX))
        rank = (retrial, run.started_ns, run.run_id)
        trial = self._trials.setdefault(run.run_id, IsolationTrial(run.run_id, rank))
        trial.bodies += 1
        try:
            with trio.move_on_after(seconds_max):
                await self._wait_for_turn(trial)
            yield trial if trial.has_begun else None
        finally:
            trial.bodies -= 1
            if not trial.bodies:
                del self._trials[run.run_id]
                if trial is self._current:
                    self._begin_next()

    async def _wait_for_turn(self, trial: IsolationTrial) -> None:
        """Wait until the trial has begun. There is no timer task: when a turn expires, the first
        waiter to notice begins the next trial, which need not be its own.
        """
        await trio.lowlevel.checkpoint()
        while not trial.has_begun:
            changed = self._changed
            with trio.move_on_at(self._next_turn_at):
                await changed.wait()
            if not changed.is_set():
                self._begin_next()

    def _begin_next(self) -> None:
        """End the current turn, give the next one to the highest rank, and wake all waiters."""
        if self._current is not None:  # even after its end, an abandoned thread may be running
            self._current.state = IsolationTrial.PASSED
            self._passed(self._current.entries)
        waiting = (trial for trial in self._trials.values() if not trial.has_begun)
        self._current = max(waiting, key=lambda trial: trial.rank, default=None)
        self._next_turn_at = trio.current_time()
        if self._current is not None:
            self._current.has_begun, self._current.retrial = True, self._retrial
            self._next_turn_at += TRIAL_SECONDS * 2**self._retrial
        self._changed.set()
        self._changed = trio.Event()
