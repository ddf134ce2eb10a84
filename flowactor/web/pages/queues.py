"""The pages that show queues with their depth and limits, and schedules with their times."""

from datetime import UTC, date, datetime
from typing import Final

from starlette.responses import Response

from flowactor.client.queue_lines import longest_lines
from flowactor.client.search import parse_day_or_time, parse_time
from flowactor.client.views.starting import backfilled, bounds, parse_limits
from flowactor.errors import FlowactorError, InvalidInput
from flowactor.limits import NANOSECONDS
from flowactor.protocol.statistics import OpenTasks
from flowactor.security import Role
from flowactor.web.task_rows import task_rows
from flowactor.web.visit import Visit
from flowactor.workflow import Schedule
from flowactor.workflow.starting.cron import zone_named

_KEYS_SHOWN_MAX: Final = 20


async def show_queues(visit: Visit) -> Response:
    """All queues."""
    queues = await visit.client.queues.list()
    prefix = visit.asked("key")
    may_act = visit.user.may(Role.OPERATOR)
    keys = {
        view.name: await longest_lines(visit.client, view, prefix, _KEYS_SHOWN_MAX)
        for view in queues
    }
    now_open = await _open_tasks(visit) if queues else ()
    tasks = {
        view.name: task_rows(each for each in now_open if each.queue == view.name)
        for view in queues
    }
    return visit.page(
        "queues.html", queues=queues, keys=keys, tasks=tasks, prefix=prefix, may_act=may_act
    )


async def _open_tasks(visit: Visit) -> tuple[OpenTasks, ...]:
    """The Django tasks of all queues. They are left out if some of them cannot be counted."""
    now = datetime.fromtimestamp(visit.site.clock.now_ns() // NANOSECONDS, UTC)
    try:
        found = await visit.client.cluster.statistics(now, bucket=1, buckets=1)
    except FlowactorError:
        return ()
    # ``missing`` lists the Raft groups whose runs were not counted.
    return () if found.missing else found.open_tasks


async def change_queue(visit: Visit) -> Response:
    """Pause, resume or change a queue or one of its keys."""
    await visit.require(Role.OPERATOR, "change a queue")
    queues = visit.client.queues
    name = visit.asked("name")
    get = visit.form.get
    # None means the whole queue. The key in the URL is preferred, because it is exact.
    key = visit.asked("key") or get("key")  # a browser changes the line breaks in a form's fields
    match get("action"):
        case "pause":
            await queues.pause(name, get("note", ""))
        case "resume":
            await queues.resume(name, key=key)
        case "change":
            texts = {each: get(each) for each in ("concurrency", "per_key", "rate", "rate_per_key")}
            if key is not None:  # an empty field leaves the key's limit as it is
                texts = {each: text for each, text in texts.items() if text and text.strip()}
            await queues.change(name, key=key, **parse_limits(**texts))
        case "reset":
            await queues.reset(name, key=key or "")
        case other:
            raise InvalidInput(f"a queue has no action {other!r}")
    return visit.redirect("/queues")


async def show_schedules(visit: Visit) -> Response:
    """All schedules, or those whose names begin with a prefix."""
    prefix = visit.asked("prefix").strip()
    may_act = visit.user.may(Role.OPERATOR)
    views = await visit.client.schedules.list(prefix=prefix)
    problems = (await visit.client.cluster.view(everywhere=True)).problems
    undeclared = {each.name for each in problems if each.kind == "schedule_undeclared"}
    return visit.page(
        "schedules.html",
        undeclared=undeclared,
        schedules=views,
        prefix=prefix,
        bounds=bounds,
        may_act=may_act,
    )


async def change_schedule(visit: Visit) -> Response:
    """Pause, resume, trigger or backfill a schedule."""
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
            schedule = (await schedules.describe(name)).schedule
            start, end = (_bound(visit, field, schedule) for field in ("start", "end"))
            if not (count := await schedules.backfill(name, start, end)):
                raise InvalidInput(f"schedule {name} has no past time from {start} to {end}")
            first, last = backfilled(schedule, start, count)
            # The list of runs parses ``did`` to confirm the backfill.
            return visit.redirect("/", q=f"schedule={name}", did=f"{count} {first} {last}")
        case other:
            raise InvalidInput(f"a schedule has no action {other!r}")
    return visit.redirect("/schedules", prefix=visit.asked("prefix"))


def _bound(visit: Visit, field: str, schedule: Schedule) -> date:
    """One end of a backfill: a day, perhaps with a time of day in the schedule's time zone."""
    day, time = (visit.form.get(name, "").strip() for name in (field, f"{field}_time"))
    if not time:
        return parse_day_or_time(day)
    return parse_time(f"{day}T{time}").replace(tzinfo=zone_named(schedule.timezone))
