"""The policy of a start: what it does if its workflow id is taken, and when the run begins. Since
level 4.
"""

import enum

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.machine.replies import RunStatus


class IfTaken(enum.Enum):
    """The choices of ``if_running`` and ``if_closed``."""

    BY_INPUT = ""
    """Attach if the input is the same, else refuse."""
    ATTACH = "attach"
    REFUSE = "refuse"
    REPLACE = "replace"
    RETRY = "retry"
    """Attach to a run that has completed, and replace any other."""


@record(760)
@frozen
class QueuePlace:
    """The place of a run in a queue."""

    queue: str
    key: str = ""
    priority: int = 0


@record(730)
@frozen
class StartPolicy:
    """The options of a start.

    ``if_running`` applies if an open run has the workflow id, and ``if_closed`` if a finished run
    has it. To *attach* means to return that run instead of starting another. ``place`` is None for
    a run without a queue.
    """

    if_running: IfTaken = IfTaken.BY_INPUT
    if_closed: IfTaken = IfTaken.BY_INPUT
    delay_ns: int = 0
    place: QueuePlace | None = None

    def choice(self, status: RunStatus) -> IfTaken:
        """The policy for an existing run with this status. Never ``RETRY``."""
        choice = self.if_running if status.is_open else self.if_closed
        if choice is IfTaken.RETRY:
            return IfTaken.ATTACH if status is RunStatus.COMPLETED else IfTaken.REPLACE
        return choice
