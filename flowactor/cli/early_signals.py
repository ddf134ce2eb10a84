"""Signals while a node starts. The first process of a container ignores a signal for which it has
no handler, and whoever stops the container waits in vain. So a signal finds a handler, or waits for
one: also while the process starts itself again with another hash seed.
"""

import os
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType
from typing import Final

from flowactor._support.fork_safety import FORKS
from flowactor.cli.exit_codes import Exit

SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


def hold_signals() -> None:
    """Let signals wait until ``release_signals``, also if another program replaces this one."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def release_signals() -> None:
    """Handle signals, and those that have waited."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)


@contextmanager
def ended_by_signals(code: int = Exit.OK) -> Iterator[None]:
    """While the block imports users' code, a signal ends the process at once: nothing has begun.
    After the block, signals are held.
    """
    handlers = {number: signal.signal(number, partial(_end, code)) for number in SIGNALS}
    release_signals()
    try:
        yield
        hold_signals()
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def reset_signals_in_forks() -> None:
    """Give forked children Python's default handlers. With the node's handlers they would ignore
    SIGTERM, so ``terminate()`` and ``join()`` of ``multiprocessing`` would hang.
    """
    forking = threading.local()
    depth = FORKS.depth

    def before() -> None:  # a signal that arrives before the child is ready must wait
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)

    def after() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def in_child() -> None:
        if FORKS.depth == depth + 1:  # a child may have set handlers for its own children
            signal.set_wakeup_fd(-1)
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.signal(signal.SIGINT, signal.default_int_handler)
        after()

    os.register_at_fork(before=before, after_in_parent=after, after_in_child=in_child)


def _end(code: int, _number: int, _frame: FrameType | None) -> None:
    os._exit(code)  # an exception could be caught by what is imported
