"""A replica's report about the problems in its group. ``problems`` puts it into words."""

import enum

from attrs import frozen

from flowactor.codec.record_layouts import record


class Cause(enum.Enum):
    """The cause of a problem. The comments say what ``name``, ``count`` and ``detail`` are."""

    PARKED = "parked"  # no name; the runs; one of them with its reason
    REFUSED = "refused"  # a schedule; 1; the error
    FAILED_MESSAGES = "failed messages"  # an actor type; the messages
    QUEUE_PAUSED = "paused"  # a queue; its waiting runs; the note of the pause
    QUEUE_DEADLOCKED = "deadlocked"  # the same; the workflow id of a parent
    QUEUE_HELD_BY_PARKED = "held by parked runs"  # the same; no detail
    QUEUE_IDLE = "idle"  # the same; how long no run has begun

    @property
    def is_of_queue(self) -> bool:
        return self.name.startswith("QUEUE_")


@record(1150)
@frozen
class Finding:
    """One problem in one group. Since level 6."""

    cause: Cause
    name: str
    count: int
    detail: str = ""
