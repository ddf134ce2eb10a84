"""The page that shows schedules with their times, and changes them.

A backfill is sent twice. The first form only counts the times, and the second one confirms them.
"""

from datetime import UTC, date, datetime, timedelta
from itertools import islice, takewhile
from typing import Final

from starlette.responses import Response

from flowactor.client.search import parse_day_or_time, parse_time
from flowactor.client.views.starting import backfill_span, backfilled, bounds, time_text
from flowactor.errors import InvalidInput
from flowactor.levels import STOPPED_BACKFILLS
from flowactor.limits import NANOSECONDS
from flowactor.security import Role
from flowactor.web.visit import Visit
from flowactor.workflow import Schedule
from flowactor.workflow.starting.cron import zone_named

_TIMES_MAX: Final = 10_000
"""The page stops counting a backfill here, because a schedule accepts no more times either."""


async def show(visit: Visit) -> Response:
    """All schedules, or those whose names begin with a prefix."""
    client = visit.client
    prefix = visit.asked("prefix").strip()
    views = await client.schedules.list(prefix=prefix)
    cluster = await client.cluster.view(everywhere=True)
    problems = cluster.problems
    stopped = {each.name for each in problems if each.kind == "outbox_stalled"}
    return visit.page(
        "schedules.html",
        undeclared={each.name for each in problems if each.kind == "schedule_undeclared"},
        relays={each.name for each in cluster.outboxes} | stopped,
        backfills={
            view.name: await client.schedules.backfill_left(view.name)
            for view in views
            if view.buffered and cluster.level >= STOPPED_BACKFILLS
        },
        schedules=views,
        prefix=prefix,
        bounds=bounds,
        may_act=visit.user.may(Role.OPERATOR),
    )


async def change(visit: Visit) -> Response:
    """Pause, resume, trigger or backfill a schedule, or stop its backfill."""
    await visit.require(Role.OPERATOR, "change a schedule")
    schedules = visit.client.schedules
    name = visit.asked("name")
    match visit.form.get("action"):
        case "pause":
            await schedules.pause(name, visit.form.get("note", ""))
        case "resume":
            await schedules.resume(name)
        case "trigger":
            run = await schedules.trigger(name)
            return visit.redirect("/run", id=run.id, run=run.run_id)
        case "backfill":
            return await _backfill(visit, (await schedules.describe(name)).schedule)
        case "stop-backfill":
            await schedules.stop_backfill(name)
        case other:
            raise InvalidInput(f"a schedule has no action {other!r}")
    return visit.redirect("/schedules", f"schedule-{name}", prefix=visit.asked("prefix"))


async def _backfill(visit: Visit, schedule: Schedule) -> Response:
    """Ask for a confirmation, or start the backfill if it has the confirmed number of times."""
    name = schedule.name
    start, end = (_bound(visit, field, schedule) for field in ("start", "end"))
    times = _past_times(visit, schedule, start, end)
    if not times:
        raise InvalidInput(f"schedule {name} has no past time from {start} to {end}")
    if len(times) > _TIMES_MAX:
        raise InvalidInput(f"this period has more than {_TIMES_MAX:,} times: backfill in parts")
    if visit.form.get("confirmed") != str(len(times)):
        # The confirmation has exact bounds, so that it covers no time that passes meanwhile.
        zone = zone_named(schedule.timezone)
        first, last = (time.astimezone(zone) for time in (times[0], times[-1]))
        return visit.page(
            "backfill.html",
            schedule=schedule,
            first=first,
            last=last,
            count=len(times),
            time_text=time_text,
        )
    count = await visit.client.schedules.backfill(name, times[0], times[-1])
    first_text, last_text = backfilled(schedule, times[0], count)
    # The list of runs parses ``did`` to confirm the backfill.
    return visit.redirect("/", q=f"schedule={name}", did=f"{count} {first_text} {last_text}")


def _past_times(visit: Visit, schedule: Schedule, start: date, end: date) -> list[datetime]:
    """The times of a backfill, up to one more than a schedule accepts."""
    first, last = backfill_span(schedule, start, end)
    last = min(last, datetime.fromtimestamp(visit.site.clock.now_ns() / NANOSECONDS, UTC))
    times = schedule.times_after(first - timedelta.resolution)
    return list(islice(takewhile(lambda time: time <= last, times), _TIMES_MAX + 1))


def _bound(visit: Visit, field: str, schedule: Schedule) -> date:
    """One end of a backfill: a day, perhaps with a time of day in the schedule's time zone."""
    day, time = (visit.form.get(name, "").strip() for name in (field, f"{field}_time"))
    if not time:
        return parse_day_or_time(day)
    return parse_time(f"{day}T{time}").replace(tzinfo=zone_named(schedule.timezone))
