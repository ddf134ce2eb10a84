"""Lets a worker process finish its attempt when a process manager signals the whole service.

The node decides when the process ends. The signals get a handler rather than ``SIG_IGN``, which the
programs of a step would inherit. Forks get the default back, so that ``terminate()`` ends them.

The process has its own session, so a signal that reaches it went to the whole service. The programs
that it has at that moment can have been hit too (``signal_reach``).
"""

import math
import os
import signal
import threading
from types import FrameType
from typing import Final

from flowactor.concurrency.gil.system import monotonic
from flowactor.steps.attempts.stop_evidence import StopEvidence
from flowactor.steps.signal_reach import SAME_MOMENT_SECONDS, has_programs

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class StopSignals:
    """Handles SIGTERM, SIGINT and SIGCHLD for the rest of this process's life."""

    def __init__(self) -> None:
        self._forking: Final = threading.local()
        self._signalled_at = math.inf
        self._had_programs = False  # when the signal arrived
        self._child_ended_at = -math.inf
        handlers = dict.fromkeys(_SIGNALS, self._handle) | {signal.SIGCHLD: self._note_child}
        for number, handler in handlers.items():
            signal.signal(number, handler)
            signal.siginterrupt(number, False)  # C libraries may not expect EINTR
        os.register_at_fork(
            before=self._block, after_in_parent=self._unblock, after_in_child=self._reset
        )

    def begin_attempt(self) -> StopEvidence:
        """Return the evidence of a stop for the next attempt."""
        self._signalled_at = math.inf
        self._had_programs = False
        return StopEvidence(self._has_hit_programs)

    @property
    def is_replaced(self) -> bool:
        """True if users' code has installed its own handler for a stop signal."""
        return any(signal.getsignal(number) != self._handle for number in _SIGNALS)

    def _has_hit_programs(self) -> bool:
        # The two handlers may run in either order.
        has_just_ended = abs(self._signalled_at - self._child_ended_at) < SAME_MOMENT_SECONDS
        return self._had_programs or has_just_ended

    def _handle(self, _number: int, _frame: FrameType | None) -> None:
        self._had_programs = self._has_hit_programs() or has_programs()
        self._signalled_at = monotonic()

    def _note_child(self, _number: int, _frame: FrameType | None) -> None:
        self._had_programs = self._has_hit_programs()
        self._child_ended_at = monotonic()

    def _block(self) -> None:
        """A signal that reaches a fork before ``_reset`` must not be lost."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset(self) -> None:
        if signal.getsignal(signal.SIGTERM) == self._handle:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._unblock()
