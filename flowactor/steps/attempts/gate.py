"""Holds back the body of an attempt that must not be repeated, until the log has its start.

An attempt may wait for minutes for a thread, or for a process and its imports. If its start were
recorded before that, a crash would leave its outcome unknown although nothing has happened. So the
runner asks at the gate when nothing remains but to call the body.
"""

from collections.abc import Callable
from typing import Final

from flowactor.concurrency import Promise


class StartGate:
    """The gate of one attempt. Use it only in the event loop of its node or worker.

    Attributes:
        asked: set when the runner is ready to call the body.
        opened: set by whoever has recorded the start.
    """

    def __init__(self) -> None:
        self.asked: Final[Promise[None]] = Promise()
        self.opened: Final[Promise[None]] = Promise()
        self._go: Callable[[], None] = lambda: None
        self.opened.then(self._pass)

    def ask(self, go: Callable[[], None]) -> None:
        """Have ``go`` called once the body may begin. If the runner asks again, because it has lost
        the process or thread that was waiting, only the latest ``go`` is called.
        """
        self._go = go
        if self.opened.done:
            go()
        else:
            self.asked.set(None)

    def _pass(self) -> None:
        self._go()
