"""The scheduled time of a run that a schedule started. It is recorded in ``RunStarted``."""

from flowactor.identity import SCHEDULE_TYPE, actor_of
from flowactor.levels import SCHEDULED_TIMES
from flowactor.machine.events import RunStarted


def time_of_new_run(parent_id: str, workflow_id: str, level: int) -> str:
    """The time to record for a new child; empty unless its parent is a schedule.

    A schedule names each run after its time, and its message has no other field for it. So the
    message is the same at every level, and schedules keep working during an upgrade.
    """
    is_scheduled = level >= SCHEDULED_TIMES and actor_of(parent_id)[0] == SCHEDULE_TYPE
    return time_in_id(workflow_id) if is_scheduled else ""


def time_of_run(started: RunStarted, workflow_id: str) -> str:
    """The scheduled time of a run, or an empty string. Older runs have it only in their id."""
    return started.scheduled if started.level >= SCHEDULED_TIMES else time_in_id(workflow_id)


def time_in_id(workflow_id: str) -> str:
    """The time after which a schedule has named a run, or an empty string for any other id."""
    # The id is NAME@TIME, with a suffix after "~" if the run was triggered manually. The time is in
    # ISO 8601, so it begins with the year.
    text = workflow_id.partition("@")[2].partition("~")[0]
    return text if text[:4].isdecimal() else ""
