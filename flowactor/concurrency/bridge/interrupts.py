"""Keeps a copy of one Ctrl-C from aborting the drain of an embedded node or worker.

The terminal signals the whole process group, and a wrapper such as ``uv run`` may pass its own
signal on. The command line has the same rule (``cli.stop_requests``).

**Why not for the node's whole life.** Trio and asyncio handle Ctrl-C only if they find Python's
default handler, and the program may start either of them while its node runs.
"""

import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from inspect import currentframe
from types import FrameType
from typing import Final

from flowactor.concurrency.gil.system import monotonic

_ECHO_SECONDS: Final = 1.0
"""A signal within this time of a stop may be a copy of the one that caused it. uv needs 0.2 s."""


class _Filter:
    """A signal handler that holds back early signals, and passes later ones to ``previous``."""

    def __init__(self, previous: Callable[[int, FrameType | None], object]) -> None:
        self.previous: Final = previous
        self.has_held_back = False
        self._opens_at: Final = monotonic() + _ECHO_SECONDS

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.has_held_back = monotonic() < self._opens_at
        if not self.has_held_back:
            self.previous(number, frame)


@contextmanager
def ignoring_echo() -> Iterator[None]:
    """Surround a stop, so that SIGINT does not interrupt its first second. Unless the program is
    already being interrupted or cancelled, it gets such a signal after the block.
    """
    previous = signal.getsignal(signal.SIGINT)
    if not callable(previous) or isinstance(previous, _Filter):
        yield
        return
    is_interrupted = not isinstance(sys.exception(), Exception | None)
    handler = _Filter(previous)
    with suppress(ValueError):  # only the main thread handles signals
        signal.signal(signal.SIGINT, handler)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGINT) is handler:
            signal.signal(signal.SIGINT, previous)
        if handler.has_held_back and not is_interrupted:
            previous(signal.SIGINT, currentframe())
