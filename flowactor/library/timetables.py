"""Computes when the timer of a flow fires: once, at intervals, or by a calendar.

Workflow code computes these times, so a replay must get the same times and errors as the first
execution.
"""

import datetime as dt
import re
from abc import ABC, abstractmethod
from contextlib import suppress
from typing import Final

from attrs import frozen

from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.levels import FAITHFUL_VALUES, ONE_CRON, STRICT_CRON
from flowactor.workflow import Cron, checked_cron, has_level, old_timer_time, span_seconds, worded

_TIME: Final = re.compile(r"([01]?\d|2[0-3]):([0-5]\d)")


class Timetable(ABC):
    """The moments at which a timer fires."""

    @abstractmethod
    def next_after(self, moment: dt.datetime) -> dt.datetime | None:
        """Return the first time after ``moment``, in UTC, or None if there are no more."""


@frozen
class _Once(Timetable):
    at: dt.datetime

    def next_after(self, moment: dt.datetime) -> dt.datetime | None:
        return self.at if self.at > moment else None


_LAST: Final = dt.datetime.max  # noqa: DTZ901


@frozen
class _Every(Timetable):
    interval: dt.timedelta

    def next_after(self, moment: dt.datetime) -> dt.datetime | None:
        if self.interval > _LAST - moment.replace(tzinfo=None) and has_level(FAITHFUL_VALUES):
            return _LAST.replace(tzinfo=dt.UTC)  # None would end a timer instead of letting it wait
        return moment + self.interval


@frozen
class _Calendar(Timetable):
    cron: Cron

    def next_after(self, moment: dt.datetime) -> dt.datetime | None:
        # Older runs have timers from an earlier implementation, which replays must reproduce.
        if len(self.cron.fields) == 5 and not has_level(ONE_CRON):
            return old_timer_time(self.cron, moment)
        return next(self.cron.times_after(moment), None)


def once(at: dt.datetime) -> Timetable:
    """Fire once, at a moment that must have a time zone."""
    if at.tzinfo is None:
        raise ConfigurationError(f"{at} has no time zone: write at.replace(tzinfo=datetime.UTC)")
    return _Once(at.astimezone(dt.UTC))


def every(interval: float | dt.timedelta) -> Timetable:
    """Fire at a fixed interval, given in seconds or as a ``timedelta``. The first firing is one
    interval from the start.
    """
    try:
        span = interval if isinstance(interval, dt.timedelta) else dt.timedelta(seconds=interval)
    except OverflowError:
        if not has_level(FAITHFUL_VALUES):
            raise
        span = dt.timedelta.max if span_seconds(interval) > 0 else dt.timedelta.min
    if span <= dt.timedelta(0):
        raise ConfigurationError(f"every({interval!r}): the interval must be greater than 0")
    return _Every(span)


def daily(time: str, timezone: str = "UTC") -> Timetable:
    """Fire every day at a time such as ``"02:30"``."""
    return cron(f"{_clock(time)} * * *", timezone)


def weekly(day: str, time: str, timezone: str = "UTC") -> Timetable:
    """Fire every week on the given day, from ``"mon"`` to ``"sun"``."""
    return cron(f"{_clock(time)} * * {_one_field(day)}", timezone)


def monthly(day: int, time: str, timezone: str = "UTC") -> Timetable:
    """Fire on the given day of each month, skipping months that do not have that day."""
    return cron(f"{_clock(time)} {_one_field(day)} * *", timezone)


def _clock(time: str) -> str:
    """Convert a time such as ``"02:30"`` to the cron fields for minute and hour: ``"30 2"``."""
    match = _TIME.fullmatch(time)
    if match is None:
        raise ConfigurationError(
            f"{time!r} {worded('is not a valid time of day')}: write it as '02:30'"
        )
    hour, minute = match.groups()
    return f"{int(minute)} {int(hour)}"


def _one_field(day: object) -> str:
    """A space would begin another field of the expression, and shift all others."""
    if len(str(day).split()) != 1:
        raise ConfigurationError(f"{day!r} is not a valid day: separate days with commas only")
    return str(day)


def cron(expression: str, timezone: str = "UTC") -> Timetable:
    """Fire at the times of a cron expression. The syntax and behavior are the same as in
    ``fa.Schedule``.

    Raises:
        ConfigurationError: the expression or the time zone is invalid.
    """
    fields = expression.split()
    normalized = [",".join(map(_regular_term, field.split(","))) for field in fields]
    is_malformed = len(fields) == 5 and normalized != fields
    meant = " ".join(normalized) if is_malformed else expression
    try:
        timetable = _Calendar(Cron(checked_cron(meant, "cron"), timezone))
    except InvalidInput as error:
        raise ConfigurationError(str(error)) from None
    if is_malformed and has_level(STRICT_CRON):
        raise ConfigurationError(f"cron {expression!r} is malformed: write {meant!r}")
    return timetable


def _regular_term(term: str) -> str:
    """Translate the terms that earlier releases accepted in flows, such as ``5-`` and ``*/+2``.
    Their open runs may still use them, and otherwise the error suggests the translation.
    """
    span, _, step = term.partition("/")
    first, _, last = span.partition("-")
    if first == "*":
        last = ""
    first, last, step = map(_digits, (first, last, step))
    return first + (last and f"-{last}") + (step and f"/{step}")


def _digits(text: str) -> str:
    """Normalize a number such as ``"+2"`` to plain digits. Return other strings unchanged."""
    if not (text.isascii() and text.isdecimal()):
        with suppress(ValueError):
            return str(int(text))
    return text
