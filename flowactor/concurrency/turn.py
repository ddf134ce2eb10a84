"""Runs the work that follows from an input at once, without returning to the event loop.

The block ``with TURN:`` opens a turn. Code inside it schedules callbacks with ``TURN.then``, and
they run when the outermost block exits. They may schedule further callbacks, which form the next
*round*.

An incoming frame is handled by a Raft group, which in turn notifies runs and peers. If each of them
woke a task, the event loop would make one pass for each, and a pass costs more than their work. So
the code that delivers an input opens a turn, and all resulting work is done before the turn ends.

A handler sees its own task's context variables, raises its errors in that task, and never runs
inside another handler. After ``ROUNDS_MAX`` rounds, the remaining work is left to the tasks.
"""

import threading
from collections.abc import Callable
from typing import Final

ROUNDS_MAX: Final = 6
"""Rounds of follow-up work in one turn. Any remaining work waits for the event loop, so that actors
that keep each other busy do not starve other tasks.
"""


class _Turn(threading.local):
    """``with TURN:`` opens the turn of this thread, or joins it. The block must not await.

    Attributes:
        depth: the number of open blocks; 0 outside of a turn.
    """

    def __init__(self) -> None:
        self.depth = 0
        self._due: dict[Callable[[], None], None] = {}

    def then(self, work: Callable[[], None]) -> None:
        """Call ``work`` after the outermost block, once however often it was requested. It must not
        raise. If it is called after the turn has ended, it should leave lengthy work to a task.
        Outside of a turn it is called immediately.
        """
        if self.depth:
            self._due[work] = None
        else:
            work()

    def __enter__(self) -> None:
        self.depth += 1

    def __exit__(self, *_: object) -> None:
        try:
            rounds = ROUNDS_MAX if self.depth == 1 else 0
            while self._due and rounds:
                rounds -= 1
                self._round()
        finally:
            self.depth -= 1
        # The rounds are used up. Call the rest outside the turn, so that it defers to its tasks.
        if self._due and not self.depth:
            self._round()

    def _round(self) -> None:
        due = self._due
        for work in list(due):
            if work in due:  # after the last round, earlier work may open a turn that does it
                del due[work]
                work()


TURN: Final = _Turn()
