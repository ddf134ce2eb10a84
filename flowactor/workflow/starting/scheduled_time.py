"""``scheduled_time``: the time for which a schedule has started the calling run."""

import datetime as dt

from flowactor.levels import SCHEDULED_TIMES
from flowactor.workflow.engine.context import current


def scheduled_time() -> dt.datetime | None:
    """Return the time for which a schedule started this run, in UTC, or None if the run was not
    started by a schedule. Call this from workflow code. The value is preserved by forks and
    continue-as-new.
    """
    scheduler = current("scheduled_time")
    text = scheduler.scheduled
    if scheduler.level < SCHEDULED_TIMES:
        # Older runs have the time only in their id: ``name@time``, or ``name@time~suffix``.
        text = scheduler.info.workflow_id.partition("@")[2].partition("~")[0]
    try:
        return dt.datetime.fromisoformat(text)
    except ValueError:
        return None
