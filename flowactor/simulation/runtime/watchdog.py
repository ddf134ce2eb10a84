"""Ends runs that would never end: deadlocks and busy loops.

It counts *scheduler steps*: resumptions of Trio tasks, and scheduled events. Counting these instead
of seconds makes a failure reproducible.
"""

from collections.abc import Callable
from pathlib import PurePath
from types import CodeType
from typing import Final

import trio
from attrs import frozen

from flowactor.simulation.failure import Deadlocked

GRACE_STEPS: Final = 100_000
"""Steps that tasks may take to end after the run was cancelled."""


@frozen
class Limits:
    """Limits of a run.

    Attributes:
        steps_max: task steps and events in one run.
        instant_steps_max: steps without any virtual time passing; more means a busy loop.
        turn_seconds: CPU time for code between two awaits.
    """

    steps_max: int = 200_000_000
    instant_steps_max: int = 100_000
    turn_seconds: float = 5.0


class StepWatchdog:
    """Counts task steps.

    Args:
        limits: the limits of the run.
        give_up: called with the reason why the run cannot continue. Cancels it.
        insist: called if tasks do not react to cancellation. If that does not help either, the
            event loop is ended by force.
    """

    def __init__(
        self,
        limits: Limits,
        give_up: Callable[[Deadlocked], None],
        insist: Callable[[], None],
    ) -> None:
        self.steps = 0
        """Number of task steps and events so far."""
        self._limits: Final = limits
        self._give_up: Final = give_up
        self._insist: Final = insist
        self._insisted = False
        # ``_end`` is called when ``steps`` exceeds this. It moves on whenever time passes.
        self._bound = min(limits.steps_max, limits.instant_steps_max)
        self._gave_up: Deadlocked | None = None

    def stepped(self, tasks: int) -> None:
        """Count ``tasks`` steps."""
        self.steps += tasks
        if self.steps > self._bound:
            is_busy_loop = self.steps <= self._limits.steps_max
            self._end(
                f"{self._limits.instant_steps_max} steps without any virtual time passing"
                if is_busy_loop
                else f"{self._limits.steps_max} steps without an end"
            )

    def time_passed(self) -> None:
        """Virtual time has passed, so this is not a busy loop."""
        if self._gave_up is None:
            bound = self.steps + self._limits.instant_steps_max
            most = self._limits.steps_max
            self._bound = bound if bound < most else most

    def stuck(self) -> None:
        """All tasks wait and no event is scheduled."""
        self._end("every task waits, and no event is scheduled")

    def _end(self, why: str) -> None:
        """Escalate by one stage for each call: cancel the run, remove its shields, then raise."""
        self._bound = self.steps + GRACE_STEPS
        if self._gave_up is None:
            self._gave_up = Deadlocked(f"{why}\n{task_tree()}")
            self._give_up(self._gave_up)
        elif not self._insisted:
            self._insisted = True
            self._insist()
        else:
            raise self._gave_up


def task_tree() -> str:
    """The tree of tasks in this Trio run, each with the line at which it waits. The same text in
    every process.
    """
    root = trio.lowlevel.current_root_task()
    assert root is not None, "called while Trio runs"
    return "\n".join(_branch(root))


def _branch(task: trio.lowlevel.Task) -> list[str]:
    children = [_branch(child) for nursery in task.child_nurseries for child in nursery.child_tasks]
    # Trio keeps siblings in a set. Sorting them by their text gives a reproducible order.
    inner = [f"  {line}" for lines in sorted(children) for line in lines]
    return [f"{task.name} {_where(task)}".rstrip(), *inner]


def _where(task: trio.lowlevel.Task) -> str:
    """The innermost line outside of Trio."""
    found = ""
    for frame, line in task.iter_await_frames():
        if not frame.f_globals.get("__name__", "").startswith("trio."):
            found = f"at {_short(frame.f_code)}:{line}"
    return found


def _short(code: CodeType) -> str:
    return "/".join(PurePath(code.co_filename).parts[-3:])
