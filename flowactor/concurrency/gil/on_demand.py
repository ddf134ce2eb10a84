"""A background thread that exists only while it has work, and that survives its own errors.

The pacer and the GIL watchdog each have such a thread. They supply a function ``look``, which does
one round of their monitoring. That function must also sleep, because it is called in a tight loop.
"""

import logging
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from threading import Lock, Thread
from typing import Final

from flowactor._support.timed_queue import sleep
from flowactor.concurrency.gil.system import monotonic, release_tool

_IDLE_SECONDS: Final = 0.4
_RECOVERY_SECONDS: Final = 0.1
_FAILED: Final = "the thread '%s' has recovered from an unexpected error. Please report this bug"


class OnDemandThread:
    """Calls ``look`` again and again, until ``has_work`` has been false for a moment.

    After an error it calls ``release``, which must let go of everything that waits for the thread,
    and then continues. So the program makes progress even if every look fails.
    """

    def __init__(
        self,
        name: str,
        has_work: Callable[[], object],
        look: Callable[[], None],
        release: Callable[[], None],
    ) -> None:
        self._name = name
        self._has_work = has_work
        self._look = look
        self._release = release
        self._running: Final = Lock()
        self._reported: Final[set[type]] = set()
        self.is_running: Final = self._running.locked

    def start(self) -> None:
        """Start the thread unless it is running. Thread-safe."""
        if not self._running.locked() and self._running.acquire(blocking=False):
            try:
                Thread(target=self._run, name=self._name, daemon=True).start()
            except RuntimeError:  # the system has no more threads
                self._running.release()
                self._release()

    def _run(self) -> None:
        has_failed = False
        try:
            while True:
                try:
                    if has_failed:
                        sleep(_RECOVERY_SECONDS)
                        self._release()
                    self._look_until_idle()
                except BaseException as error:  # noqa: BLE001  # nobody else could handle it
                    has_failed = True
                    if type(error) not in self._reported:
                        self._reported.add(type(error))
                        warn(_FAILED, self._name, error=error)
                else:
                    break
        finally:
            self._running.release()
            if self._has_work():
                self.start()

    def _look_until_idle(self) -> None:
        worked_at = monotonic()
        while monotonic() - worked_at < _IDLE_SECONDS:
            self._look()
            if self._has_work():
                worked_at = monotonic()
        release_tool()  # frees flowactor's ``sys.monitoring`` tool id once no hook needs it


def warn(message: str, *arguments: object, error: BaseException | None = None) -> None:
    """Log a warning in a thread of its own, because a handler may block or raise."""
    log = partial(logging.getLogger("flowactor").warning, message, *arguments, exc_info=error)
    with suppress(RuntimeError):  # the system has no more threads
        Thread(target=log, name="flowactor lock report", daemon=True).start()
