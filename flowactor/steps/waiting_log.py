"""Logs the attempts for which a stopping node or worker waits longer than for ordinary steps."""

import logging
import math
from collections.abc import Sequence
from typing import Final

import trio

_LOGGER: Final = logging.getLogger("flowactor")
_REPEAT_SECONDS: Final = 30.0
_NAMES_MAX: Final = 10


class WaitingLog:
    """Logs them at once, and then every 30 seconds.

    Args:
        seconds: the longest wait, from now on.
    """

    def __init__(self, seconds: float) -> None:
        self._deadline: Final = trio.current_time() + seconds
        self._logged_at = -math.inf

    def note(self, names: Sequence[str]) -> None:
        """Say which tasks and steps are running now."""
        now = trio.current_time()
        if not names or now < self._logged_at + _REPEAT_SECONDS:
            return
        self._logged_at = now
        more = len(names) - _NAMES_MAX
        _LOGGER.info(
            "stopping: waiting up to %d s for this work, or until a second signal: %s%s",
            round(self._deadline - now),
            ", ".join(names[:_NAMES_MAX]),
            f" and {more} more" if more > 0 else "",
        )
