"""The rules for daylight saving time in runs that began below level ``ONE_CRON``.

Schedules and the timers of flows had different rules, and replays must compute the same times.
"""

import datetime as dt
from collections.abc import Iterator
from itertools import groupby, takewhile
from typing import Final

from flowactor.workflow.starting.cron import Cron, in_utc, zone_named

_HORIZON: Final = dt.timedelta(days=8 * 366)
"""How far ``old_timer_time`` searches. Leap days can be eight years apart."""


def old_schedule_times(cron: Cron, moment: dt.datetime) -> Iterator[dt.datetime]:
    """The times of a schedule after a moment.

    With six fields, a fixed time is dropped when the clocks skip it, and can run twice.
    """
    local = moment.astimezone(zone_named(cron.timezone))
    return (time.astimezone(dt.UTC) for time in cron.matches(local))


def old_timer_time(cron: Cron, moment: dt.datetime) -> dt.datetime | None:
    """The next time of a flow's timer with five fields.

    A skipped time moves by the length of the gap, and a repeated time always runs once.
    """
    zone = zone_named(cron.timezone)
    midnight = dt.datetime.combine(moment.astimezone(zone).date(), dt.time())
    walls = cron.matches(midnight - dt.timedelta(seconds=1))
    walls = takewhile(lambda wall: wall - midnight < _HORIZON, walls)
    for _, day in groupby(walls, dt.datetime.date):
        occurrences = (in_utc(wall, zone) for wall in day)
        times = [first for first, _ in occurrences if first > moment]
        if times:
            return min(times)
    return None
