"""Queues and schedules as JSON, and a parser for the queue limits that users type."""

from datetime import datetime
from typing import Any

from attrs import asdict

from flowactor.client.search import parse_span
from flowactor.client.views.json_shapes import payload
from flowactor.errors import InvalidInput
from flowactor.workflow import QueueKeyView, QueueView, Rate, ScheduleView


def time_text(time: datetime | None) -> str | None:
    """ISO 8601, to the second."""
    return None if time is None else time.isoformat(timespec="seconds").replace("+00:00", "Z")


def queue(view: QueueView) -> dict[str, Any]:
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
    return asdict(view) | {"changed": [*view.changed], "held_until": time_text(view.held_until)}


def schedule(view: ScheduleView) -> dict[str, Any]:
    shown, call = asdict(view.schedule) | asdict(view), view.schedule.call
    del shown["schedule"], shown["start"]
    return shown | {
        "type": call.name,
        "version": call.version,
        "arguments": payload(call.arguments),
        "queue": None if call.place is None else call.place.queue,
        "since": time_text(view.schedule.since),
        "until": time_text(view.schedule.until),
        "skip": [day.isoformat() for day in view.schedule.skip],
        "next": time_text(view.next),
        "recent": [asdict(event) | {"time": time_text(event.time)} for event in view.recent],
    }


def activity(view: QueueView | ScheduleView) -> str:
    """``active``, ``paused``, or ``ended`` for a schedule that has no further time."""
    if view.paused:
        return "paused"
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


def parse_limits(**texts: str | None) -> dict[str, Any]:
    """Parse the arguments of ``Queues.change``. An empty string or ``none`` removes a limit."""
    return {name: _limit(name, text.strip()) for name, text in texts.items() if text is not None}


def _limit(name: str, text: str) -> int | Rate | None:
    if text.lower() in ("", "none"):
        return None
    (count, _, per), is_rate = text.partition("/"), name.startswith("rate")
    if count.isdecimal() and not is_rate and not per:
        return int(count)
    if count.isdecimal() and is_rate and (span := parse_span(per) or parse_span(f"1{per}")):
        return Rate(int(count), per=span)
    example = "100/60s" if is_rate else "20"
    raise InvalidInput(f"{name} is {text!r:.80}: write it as {example}, or none for no limit")
