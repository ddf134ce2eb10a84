"""Fails runs whose code loops without ever waiting.

Only the owner decides this. It stops the code after ``LOOP_TURNS_MAX`` turns without an event or a
command, and records that number. Standbys and replays stop at the recorded number and accept the
recorded end.

``while not self.done: await fa.sleep(0)`` never really waits, and would keep one owner after
another busy. Each resumed task counts as a turn, and so does an await that returns immediately. The
code is stopped without running ``except`` and ``finally``, and the failed run still answers
queries. A loop without any ``await`` is interrupted by ``cluster.user_code.watchdog`` instead.

Level 1 had no such limit. Its histories replay with a limit that is 100 times higher. In a level 1
group the owner parks the run instead of failing it, because older nodes would follow it into the
loop.
"""

from typing import Final

from flowactor.errors import EndlessLoop
from flowactor.levels import ENDLESS_LOOPS_FAIL
from flowactor.limits import LOOP_TURNS_MAX, LOOP_TURNS_REPLAYED_MAX
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.tasks import Task
from flowactor.workflow.guards import await_chains

_WAIT: Final = "Wait for a change there: await fa.wait_condition(lambda: ...), or sleep longer."
_LEAVE: Final = "Its scope is cancelled: let fa.Cancelled leave the loop instead of catching it."


def turns_allowed(level: int, recorded: int | None) -> int:
    """How many turns the code may take in this activation without an event or a command in between.

    Args:
        level: the level at which the run started.
        recorded: ``Advance.loop_turns``, or None if the activation happens for the first time.
    """
    # A recorded 0 means that the owner did not stop the code in this activation.
    if recorded:
        return recorded
    if recorded is None or level >= ENDLESS_LOOPS_FAIL:
        return LOOP_TURNS_MAX
    return LOOP_TURNS_REPLAYED_MAX


def describe_loop(task: Task, turns: int, level: int) -> tuple[EndlessLoop, str]:
    """The error for ``task``, which was stopped at an ``await`` after ``turns`` turns, and the site
    of that ``await``. ``level`` is the run's level.
    """
    frame = await_chains.frame_of(task.coroutine, level)
    file, line = (frame.f_code.co_filename, frame.f_lineno) if frame is not None else ("?", 0)
    fix = _LEAVE if task.status.cancelled else _WAIT
    error = EndlessLoop(
        f"{file}:{line} is in an endless loop: the code went on {turns:,} times without an event or"
        f" a command in between. {fix}",
        file,
        line,
        turns,
    )
    return error, call_sites.of_frame(frame) if frame is not None else ""
