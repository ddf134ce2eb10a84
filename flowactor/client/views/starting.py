"""Queues and schedules as JSON, and a parser for the queue limits that users type."""

from datetime import UTC, date, datetime, timedelta
from itertools import islice
from typing import Any

from attrs import asdict

from flowactor._support.durations import parse_duration
from flowactor.client.search import moment_ns
from flowactor.client.views.json_shapes import payload
from flowactor.errors import InvalidInput
from flowactor.workflow import QueueKeyView, QueueView, Rate, Schedule, ScheduleView
from flowactor.workflow.starting.cron import zone_named
from flowactor.workflow.starting.schedules import CATCH_UP_SECONDS, YEARS, first_moment, last_moment


def time_text(time: datetime | None) -> str | None:
    """ISO 8601, to the second."""
    return None if time is None else time.isoformat(timespec="seconds").replace("+00:00", "Z")


def queue(view: QueueView) -> dict[str, Any]:
    """A queue's settings and state as one flat object.

    Keys:
        name, concurrency, per_key, shards: its name and settings.
        rate, rate_per_key: its rate limits, or null.
        waiting, running: how many runs and steps wait in it, and how many it has admitted that have
            not finished.
        deadlocked: how many runs wait for a child that this queue can never let begin.
        oldest: when the longest-waiting run began to wait.
        paused, note: whether it is paused, and why.
        release: the release of the app whose declaration was applied last.
    """
    return asdict(view.queue) | {
        "waiting": view.waiting,
        "running": view.running,
        "deadlocked": view.deadlocked,
        "oldest": time_text(view.oldest),
        "paused": view.paused,
        "note": view.note,
        "release": view.release,
    }


def queue_key(view: QueueKeyView) -> dict[str, Any]:
    """The limits and the state of one key of a queue.

    Keys:
        key, per_key: the key, and how much of its work may run at once.
        rate_per_key: its rate limit, or null.
        changed: the names of the limits that were set for this key. The others are the queue's.
        running: how many of its runs and steps the queue has admitted that have not finished.
        held_until: when the delay of a ``RetryAfter`` ends, if it holds back the key.
    """
    return asdict(view) | {"changed": [*view.changed], "held_until": time_text(view.held_until)}


def schedule(view: ScheduleView) -> dict[str, Any]:
    """A schedule's settings and state as one flat object. Only a queued call has a ``place``.

    Keys:
        name, type, version, arguments, queue: its name, the workflow that it starts, and in which
            queue.
        cron, every, timezone, overlap, catch_up, jitter, since, until, runs, skip: its settings.
        has_default_catch_up: whether it starts its newest missed time even after ``catch_up``.
        next, runs_left: its next time, and how many more runs it may start if it has a limit.
        paused, note: whether it is paused, and the note of the last pause or resume.
        declared, release, changed: whether an app declares it, that app's release, and whether an
            operator has put these settings.
        problem: why it cannot compute its times at the moment. Usually empty.
        running, buffered: how many of its runs are open, and how many wait for the open runs to
            finish.
        started, skipped, missed, refused: how many scheduled times had each outcome.
        recent: the latest outcomes, each with the id of its run or the reason why there is none.
    """
    shown = asdict(view.schedule) | asdict(view)
    call = view.schedule.call
    is_default = view.schedule.has_default_catch_up
    del shown["schedule"], shown["start"]
    return shown | {
        "type": call.name,
        "version": call.version,
        "arguments": payload(call.arguments),
        "queue": None if call.place is None else call.place.queue,
        "catch_up": CATCH_UP_SECONDS if is_default else view.schedule.catch_up,
        "has_default_catch_up": is_default,
        "since": time_text(view.schedule.since),
        "until": time_text(view.schedule.until),
        "skip": [day.isoformat() for day in view.schedule.skip],
        "next": time_text(view.next),
        "recent": [asdict(event) | {"time": time_text(event.time)} for event in view.recent],
    }


def activity(view: QueueView | ScheduleView) -> str:
    """``active``, ``paused``, or for a schedule also ``failing`` or ``ended``."""
    if view.paused:
        return "paused"
    if isinstance(view, ScheduleView) and view.problem:
        return "failing"
    return "ended" if isinstance(view, ScheduleView) and view.next is None else "active"


def bounds(view: ScheduleView) -> str:
    """Describe a schedule's bounds for display. Empty if it has none."""
    given = view.schedule
    parts = (
        given.since and f"since {time_text(given.since)}",
        given.until and f"until {time_text(given.until)}",
        given.runs and f"{view.runs_left} of {given.runs} runs left",
        given.skip and f"not on {', '.join(map(str, given.skip))}",
    )
    return "; ".join(part for part in parts if isinstance(part, str))


def backfill_span(given: Schedule, start: date, end: date) -> tuple[datetime, datetime]:
    """The first and the last moment of a backfill, in UTC. Raises ``InvalidInput``."""
    # A value that is not a date passes this check, and is rejected below.
    if any(getattr(each, "year", YEARS[0]) not in YEARS for each in (start, end)):
        raise InvalidInput(f"a backfill must be within the years {YEARS[0]} to {YEARS[-1]}")
    zone = zone_named(given.timezone)
    first = first_moment(start, zone)
    last = last_moment(end, zone)
    if moment_ns("start", first) > moment_ns("end", last):
        raise InvalidInput(f"the start of a backfill, {start}, is after its end, {end}")
    return first.astimezone(UTC), last.astimezone(UTC)


def backfilled(given: Schedule, start: date, count: int) -> tuple[str | None, str | None]:
    """The first and the last of the ``count`` times of a backfill, in the schedule's time zone."""
    zone = zone_named(given.timezone)
    # Step back a microsecond, so that a time exactly at the start is included.
    after = first_moment(start, zone).astimezone(UTC) - timedelta.resolution
    times = [time.astimezone(zone) for time in islice(given.times_after(after), count)]
    return (time_text(times[0]), time_text(times[-1])) if times else (None, None)


def parse_limits(**texts: str | None) -> dict[str, Any]:
    """Parse the arguments of ``Queues.change``. An empty string or ``none`` removes a limit."""
    return {name: _limit(name, text.strip()) for name, text in texts.items() if text is not None}


def _limit(name: str, text: str) -> int | Rate | None:
    """Parse a count such as ``20``, or for a rate limit ``100/60s``. ``100/s`` means ``100/1s``."""
    if text.lower() in ("", "none"):
        return None
    (count, _, per) = text.partition("/")
    is_rate = name.startswith("rate")
    if count.isdecimal() and not is_rate and not per:
        return int(count)
    span = parse_duration(f"1{per}" if per.isalpha() else per)
    if count.isdecimal() and is_rate and span:
        return Rate(int(count), per=span)
    example = "100/60s" if is_rate else "20"
    raise InvalidInput(f"{name} is {text!r:.80}: write it as {example}, or none for no limit")
