"""Computes the times of a cron expression in a time zone, for schedules and the timers of flows.

``cronsim`` finds the matching wall-clock times. This module converts them to UTC, so the rule for
daylight saving time is the same for five and six fields, and for clock changes of any size.
"""

import datetime as dt
from collections import deque
from collections.abc import Iterator
from functools import cache
from itertools import groupby
from typing import Final
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

from cronsim import CronSim, CronSimError

from flowactor._support.lazy_classes import frozen
from flowactor.errors import InvalidInput
from flowactor.levels import STRICT_CRON
from flowactor.workflow.engine.run_level import has_level
from flowactor.workflow.starting.cron_spelling import (
    FIELDS,
    SHORT_FORMS,
    oversized_step,
    standard_spelling,
)

_EPOCH: Final = dt.datetime(1970, 1, 1, tzinfo=dt.UTC)


def checked_cron(expression: str, where: str) -> str:
    """The standard spelling of an expression. Nodes of earlier releases can read it, too.

    Raises:
        InvalidInput: it is invalid, ambiguous, or never matches. The message begins with ``where``.
    """
    try:
        standard = standard_spelling(expression)
        first = next(Cron(standard, "UTC").times_after(_EPOCH), None)
    except InvalidInput as error:
        raise InvalidInput(f"{where} {expression!r}: {error}") from None
    if first is None:
        raise InvalidInput(f"{where} {expression!r} never comes: no month has such a day")
    if (term := oversized_step(standard)) and has_level(STRICT_CRON):
        raise InvalidInput(
            f"{where} {expression!r}: the step of {term} is larger than its field, so only the"
            " first value would match. For an interval, use every=SECONDS in a schedule, or"
            " every(SECONDS) in a flow. To keep the present times, write only that first value"
        )
    return standard


@frozen
class Cron:
    """An expression that ``checked_cron`` has returned, in the local time of ``timezone``.

    Raises:
        InvalidInput: there is no such time zone.
    """

    expression: str
    timezone: str

    def __attrs_post_init__(self) -> None:
        zone_named(self.timezone)

    @property
    def fields(self) -> list[str]:
        """Its five or six fields."""
        return SHORT_FORMS.get(self.expression, self.expression).split()

    def times_after(self, moment: dt.datetime) -> Iterator[dt.datetime]:
        """Its times after a moment, in UTC.

        A fixed time of day runs once when the clocks change: at the end of the gap if it is
        skipped, and at its first occurrence if it is repeated. If the minute or the hour begins
        with ``*``, the expression matches whenever the clock shows one of its times.
        """
        moment = moment.astimezone(dt.UTC)
        zone = zone_named(self.timezone)
        # Fields are counted from the end, because the seconds in front are optional.
        minute, hour = self.fields[-5:-3]
        is_fixed = not minute.startswith("*") and not hour.startswith("*")
        times = self._fixed(moment, zone) if is_fixed else self._on_the_clock(moment, zone)
        # ``groupby`` removes consecutive duplicates.
        return (time for time, _ in groupby(times) if time > moment)

    def _fixed(self, moment: dt.datetime, zone: dt.tzinfo) -> Iterator[dt.datetime]:
        """Yield one UTC time for each matching wall-clock time.

        If the clocks jump from 02:00 to 03:00, then 02:30 becomes 03:00. Several times can thus
        become equal, and the caller removes the duplicates.
        """
        for wall in self.matches(moment.astimezone(zone).replace(tzinfo=None)):
            first, second = in_utc(wall, zone)
            minute = wall.replace(second=0)
            while first > second:  # the clocks skip this time
                minute += dt.timedelta(minutes=1)
                first, second = in_utc(minute, zone)
            yield first

    def _on_the_clock(self, moment: dt.datetime, zone: dt.tzinfo) -> Iterator[dt.datetime]:
        """Yield, in order, each UTC time at which the clock shows a matching time.

        If the clocks go back from 03:00 to 02:00, a half-hourly expression gives 02:00, 02:30, and
        then both again. Second occurrences wait in ``repeated`` until it is their turn.
        """
        start = moment.astimezone(zone).replace(tzinfo=None, fold=0)
        first, second = in_utc(start, zone)
        if moment < second:  # the clocks are about to go back, so earlier times come again
            start -= second - first
        repeated: deque[dt.datetime] = deque()
        for wall in self.matches(start):
            first, second = in_utc(wall, zone)
            if first > second:  # the clocks skip this time
                continue
            while repeated and repeated[0] < first:
                yield repeated.popleft()
            yield first
            if first < second:
                repeated.append(second)
        yield from repeated

    def matches(self, after: dt.datetime) -> Iterator[dt.datetime]:
        """The matching wall-clock times, before any rule for daylight saving time is applied."""
        try:
            return CronSim(" ".join(self.fields), after)
        except CronSimError as error:
            reason = str(error).lower()
            if "day-of-month" in reason and self.fields[-3] in ("30", "31"):
                raise InvalidInput(
                    "none of its months has that many days: write L for the last day of a month"
                ) from None
            raise InvalidInput(f"{reason}; {FIELDS}") from None


def in_utc(wall: dt.datetime, zone: dt.tzinfo) -> tuple[dt.datetime, dt.datetime]:
    """The first and second occurrence of a wall-clock time. They are equal unless the clocks change
    there, and in reverse order if the change skips the time (PEP 495).
    """
    first, second = (wall.replace(tzinfo=zone, fold=fold).astimezone(dt.UTC) for fold in (0, 1))
    return first, second


@cache
def zone_named(name: str) -> dt.tzinfo:
    """The time zone of this name. Raises ``InvalidInput`` if there is none."""
    try:
        return dt.UTC if name == "UTC" else ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, TypeError, OSError):
        raise InvalidInput(f"there is no time zone {name!r}: write it as 'Europe/Paris'") from None
