"""Holds back the body of an attempt that must not be repeated, until the log has its start.

An attempt may wait for minutes for a thread, or for a process and its imports. If its start were
recorded before that, a crash would leave its outcome unknown although nothing has happened. So the
runner asks at the gate when nothing remains but to call the body.
"""

from collections.abc import Callable
from functools import partial
from typing import Final

from flowactor._support.timed_queue import Empty, TimedQueue
from flowactor.concurrency import Promise
from flowactor.concurrency.bridge.crossing import Crossing

_THREAD_WAIT_SECONDS: Final = 1.0
"""How long a thread keeps its place free while the start of a step is being recorded."""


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


def wait_in_thread(gate: StartGate, back: Crossing, later: Callable[[], None]) -> bool:
    """Ask at the gate from another thread, and wait until it opens. Return False if that takes too
    long, as in a group without a majority. The event loop then calls ``later`` once it is open.
    """
    opened = TimedQueue[None]()
    back.put(gate.ask, partial(opened.put, None))
    back.flush()
    try:
        opened.get(_THREAD_WAIT_SECONDS)
    except Empty:
        back.put(gate.ask, later)
        back.flush()
        return False
    return True
