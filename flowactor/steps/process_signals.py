"""Lets a worker process finish its attempt when a process manager signals the whole service.

The node decides when the process ends. The signals get a handler rather than ``SIG_IGN``, which the
programs of a step would inherit. Forks get the default back, so that ``terminate()`` ends them.
"""

import os
import signal
import threading
from types import FrameType
from typing import Final

from flowactor.steps.stopping import Disturbances

_SIGNALS: Final = (signal.SIGTERM, signal.SIGINT)


class StopSignals:
    """Handles SIGTERM and SIGINT for the rest of this process's life."""

    def __init__(self) -> None:
        self._forking: Final = threading.local()
        self._is_signalled = False
        for number in _SIGNALS:
            signal.signal(number, self._handle)
            signal.siginterrupt(number, False)  # C libraries may not expect EINTR
        os.register_at_fork(
            before=self._block, after_in_parent=self._unblock, after_in_child=self._reset
        )

    def begin_attempt(self) -> Disturbances:
        """Return the disturbances of the next attempt, for which a signal announces a stop."""
        self._is_signalled = False
        return Disturbances(lambda: self._is_signalled)

    def _handle(self, _number: int, _frame: FrameType | None) -> None:
        self._is_signalled = True

    def _block(self) -> None:
        """A signal that reaches a fork before ``_reset`` must not be lost."""
        self._forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])

    def _unblock(self) -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, self._forking.mask)

    def _reset(self) -> None:
        if signal.getsignal(signal.SIGTERM) == self._handle:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        self._unblock()
