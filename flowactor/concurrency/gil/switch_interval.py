"""The only place that changes the interpreter's switch interval, and that restores it."""

import sys
from threading import RLock
from typing import Final

from flowactor._support.fork_safety import after_fork

SWITCH_SECONDS_MAX: Final = 0.0005
"""How long a busy thread can delay one that needs the GIL. Python's default of 5 ms would be added
to every commit under load (see ``storage.log_store``). A shorter interval only adds switches.
"""
PYTHON_SWITCH_SECONDS: Final = 0.005
"""Python's default. With the short interval, threads that compute can be a third slower."""


class _SwitchInterval:
    """All nodes and workers of a process share the interval. The longest request wins."""

    def __init__(self) -> None:
        # The interval that each owner has asked for, in seconds. 0 asks for the default.
        self._requests: Final[dict[object, float]] = {}
        # The program's own interval, and the one that this class has last set.
        self._original = self._applied = 0.0
        self._lock = RLock()

    def request(self, owner: object, seconds: float = 0) -> None:
        """Use this interval until ``release``, or by default at most ``SWITCH_SECONDS_MAX``."""
        with self._lock:
            self._requests[owner] = seconds
            self._apply()

    def release(self, owner: object) -> None:
        """Withdraw a request, if there is one. The last one restores the program's interval."""
        with self._lock:
            if self._requests.pop(owner, None) is not None:
                self._apply()

    def after_fork(self) -> None:
        """A forked child runs none of its parent's nodes."""
        self._lock = RLock()
        for owner in list(self._requests):
            self.release(owner)

    def _apply(self) -> None:
        if sys.getswitchinterval() != self._applied:  # the program has set it
            self._original = sys.getswitchinterval()
        usual = min(self._original, SWITCH_SECONDS_MAX)
        seconds = max(usual, *self._requests.values()) if self._requests else self._original
        sys.setswitchinterval(seconds + 1e-7)  # Python rounds down to whole microseconds
        self._applied = sys.getswitchinterval()


SWITCH_INTERVAL: Final = _SwitchInterval()
after_fork(SWITCH_INTERVAL.after_fork)
