"""Keeps a copy of one Ctrl-C from aborting the drain of an embedded node or worker.

The terminal signals the whole process group, and a wrapper such as ``uv run`` may pass its own
signal on. The command line has the same rule (``cli.stop_requests``).

**Why not for the node's whole life.** Trio and asyncio handle Ctrl-C only if they find Python's
default handler, and the program may start either of them while its node runs.
"""

import ctypes
import signal
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from inspect import currentframe
from threading import current_thread, main_thread
from types import FrameType
from typing import Final

from flowactor.concurrency.gil.system import monotonic

_ECHO_SECONDS: Final = 1.0
"""A signal within this time of a stop may be a copy of the one that caused it. uv needs 0.2 s."""
_ACTION_BYTES: Final = 512
"""More than a ``struct sigaction`` needs on any system."""

_Handler = Callable[[int, FrameType | None], object]


class _Filter:
    """A signal handler that holds back early signals, and passes later ones to ``previous``."""

    def __init__(self, previous: _Handler) -> None:
        self.previous: Final = previous
        self.has_held_back = False
        self._opens_at: Final = monotonic() + _ECHO_SECONDS

    def __call__(self, number: int, frame: FrameType | None) -> None:
        self.has_held_back = monotonic() < self._opens_at
        if not self.has_held_back:
            self.previous(number, frame)


def _set_python_handler(handler: _Handler) -> None:
    """Change what Python calls for SIGINT. ``signal.signal`` alone would also remove a handler that
    C code has installed without Python's knowledge, as uWSGI does in its workers.
    """
    sigaction, action = ctypes.CDLL(None).sigaction, ctypes.create_string_buffer(_ACTION_BYTES)
    sigaction(signal.SIGINT, None, action)
    try:
        signal.signal(signal.SIGINT, handler)
    finally:
        sigaction(signal.SIGINT, action, None)


@contextmanager
def ignoring_echo() -> Iterator[None]:
    """Surround a stop, so that SIGINT does not interrupt its first second. Unless the program is
    already being interrupted or cancelled, it gets such a signal after the block.
    """
    previous = signal.getsignal(signal.SIGINT)
    is_main = current_thread() is main_thread()  # only that thread handles signals
    if not (is_main and callable(previous)) or isinstance(previous, _Filter):
        yield
        return
    is_interrupted = not isinstance(sys.exception(), Exception | None)
    handler = _Filter(previous)
    with suppress(ValueError):  # ``threading`` may be wrong about the main thread, as in a server
        _set_python_handler(handler)
    try:
        yield
    finally:
        if signal.getsignal(signal.SIGINT) is handler:
            _set_python_handler(previous)
        if handler.has_held_back and not is_interrupted:
            previous(signal.SIGINT, currentframe())
