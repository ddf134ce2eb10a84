"""The wait of a stopping node or worker for its background tasks: its settings and its log."""

import logging
import math
from collections.abc import Callable, Sequence
from typing import Final

import trio

from flowactor._support.lazy_classes import frozen
from flowactor.limits import TASK_DRAIN_SECONDS
from flowactor.workflow import App

_LOGGER: Final = logging.getLogger("flowactor")
_REPEAT_SECONDS: Final = 30.0
_NAMES_MAX: Final = 10


@frozen
class TaskWait:
    """How a stopping node or worker waits for background tasks.

    Attributes:
        seconds: the longest wait.
        on_wait: called with the seconds for which tasks may still delay the stop, and with 0 when
            they no longer do.
    """

    seconds: float = 0.0
    on_wait: Callable[[float], None] = lambda _: None


def default_task_wait(app: App, on_wait: Callable[[float], None] = lambda _: None) -> TaskWait:
    """The wait of the commands ``node`` and ``worker``. An app without tasks has none."""
    has_tasks = any(definition.is_task for definition in app.definitions)
    return TaskWait(TASK_DRAIN_SECONDS if has_tasks else 0.0, on_wait)


class WaitingLog:
    """Logs the tasks at once, and then every 30 seconds.

    Args:
        seconds: the longest wait, from now on.
    """

    def __init__(self, seconds: float) -> None:
        self._deadline: Final = trio.current_time() + seconds
        self._logged_at = -math.inf

    def note(self, tasks: Sequence[str]) -> None:
        """Say which tasks are running now."""
        now = trio.current_time()
        if not tasks or now < self._logged_at + _REPEAT_SECONDS:
            return
        self._logged_at = now
        more = len(tasks) - _NAMES_MAX
        _LOGGER.info(
            "stopping: waiting up to %d s for these tasks, or until a second signal: %s%s",
            round(self._deadline - now),
            ", ".join(tasks[:_NAMES_MAX]),
            f" and {more} more" if more > 0 else "",
        )
