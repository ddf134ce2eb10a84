"""Makes sure that SIGTERM and SIGINT are not lost while a node starts.

The first process of a container ignores signals for which it has no handler, so a request to stop
the container would have no effect. During startup, these signals therefore either have a handler or
are blocked, so that they stay pending. Pending signals also survive the ``exec`` with which the
process restarts itself to fix its hash seed.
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


def defer_signals() -> None:
    """Keep signals pending until ``release_signals``, even across an ``exec``."""
    signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)


def release_signals() -> None:
    """Unblock the signals, which delivers any that are pending."""
    signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)


@contextmanager
def ended_by_signals(code: int = Exit.OK) -> Iterator[None]:
    """Exit immediately with ``code`` if a signal arrives during the block.

    Use this while importing users' code, when there is nothing to shut down yet. If the block ends
    normally, signals are held afterwards.
    """
    handlers = {number: signal.signal(number, partial(_end, code)) for number in SIGNALS}
    release_signals()
    try:
        yield
        defer_signals()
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
    os._exit(code)  # an exception could be caught by the module being imported
