"""``schedules``: manages schedules, which start runs at recurring times."""

from collections.abc import Iterable
from datetime import date, datetime, timedelta
from typing import Any, get_args

import click

from flowactor._support.durations import DURATION_EXAMPLES, parse_duration
from flowactor.cli.commands.queues import (
    name_argument,
    note_option,
    place_options,
    print_change,
    state_of,
)
from flowactor.cli.options import arguments, client_command
from flowactor.cli.output import Output
from flowactor.client import Client
from flowactor.client.search import parse_day_or_time
from flowactor.client.views import starting
from flowactor.errors import InvalidInput
from flowactor.workflow import Schedule, ScheduleView
from flowactor.workflow.starting.schedules import Overlap


def _span(_: click.Context, __: click.Parameter, text: str | None) -> timedelta | None:
    if text is None:
        return None
    span = parse_duration(f"{text}s" if text[-1:].isdigit() else text)
    if span is None:
        raise click.BadParameter(f"{text!r} is not a valid duration: write {DURATION_EXAMPLES}")
    return span


def _time(_: click.Context, __: click.Parameter, text: str | None) -> date | None:
    try:
        return None if text is None else parse_day_or_time(text)
    except InvalidInput as error:
        raise click.BadParameter(str(error)) from None


def _dates(_: click.Context, __: click.Parameter, times: tuple[datetime, ...]) -> list[date]:
    return [time.date() for time in times]


@click.group()
def schedules() -> None:
    """Show, create and control schedules.

    'flowactor list schedule=NAME' lists the runs of a schedule.
    """


@schedules.command("list")
@click.option("--prefix", default="", help="Show only the schedules whose names begin with this.")
@client_command
async def list_schedules(client: Client, output: Output, prefix: str) -> None:
    """Show each schedule with its next time, and how many times it has missed."""
    views = await client.schedules.list(prefix=prefix)
    if output.as_json:
        output.document({"schedules": list(map(starting.schedule, views))})
    elif views:
        _print(output, views)
    elif prefix:
        output.text(f"no schedule's name begins with {prefix!r}")
    else:
        output.text("no schedules; create one with 'flowactor schedules put'")


@schedules.command()
@name_argument
@client_command
async def show(client: Client, output: Output, name: str) -> None:
    """Show a schedule, and the outcome of its most recent occurrences."""
    _show(output, await client.schedules.describe(name))


@schedules.command()
@name_argument
@click.argument("workflow_type", metavar="TYPE")
@arguments
@click.option(
    "--cron", multiple=True, help="A cron expression, such as '0 2 * * *'. May be repeated."
)
@click.option("--timezone", default="UTC", help="The time zone of --cron, such as Europe/Paris.")
@click.option(
    "--every",
    metavar="SPAN",
    callback=_span,
    help="A fixed interval instead of --cron, such as 30s, 5m or 2h.",
)
@click.option(
    "--overlap",
    type=click.Choice(get_args(Overlap)),
    default="skip",
    help="What to do if an earlier run is still open.",
)
@click.option(
    "--catch-up",
    metavar="SPAN",
    callback=_span,
    help="How late a run may start. By default an hour, or any time for the newest missed run.",
)
@click.option(
    "--jitter",
    metavar="SPAN",
    default="0s",
    callback=_span,
    help="Delay each start by a random time up to this long.",
)
@click.option("--since", metavar="TIME", callback=_time, help="No run is due before this time.")
@click.option("--until", metavar="TIME", callback=_time, help="No run is due after this time.")
@click.option("--runs", type=int, help="End the schedule after this many runs.")
@click.option(
    "--skip",
    metavar="DATE",
    multiple=True,
    type=click.DateTime(["%Y-%m-%d"]),
    callback=_dates,
    help="A date without runs, such as 2030-12-25. May be repeated.",
)
@click.option("--paused", is_flag=True, help="Create the schedule in the paused state.")
@place_options
@client_command
async def put(
    client: Client,
    output: Output,
    workflow_type: str,
    arguments_json: str,
    paused: bool,
    queue: str | None,
    queue_key: str | None,
    priority: int | None,
    **settings: Any,
) -> None:
    """Create or replace a schedule that starts the newest version of TYPE.

    JSON is an array with its arguments, or a single argument. Times are ISO 8601, in UTC unless
    they have an offset. A date stands for that whole day in --timezone.
    """
    start = await client.call_json(
        workflow_type, arguments_json, queue=queue, key=queue_key, priority=priority
    )
    # ``settings`` has NAME and the other options, which are named like the fields of ``Schedule``.
    schedule = Schedule(start=start, **{name: x for name, x in settings.items() if x is not None})
    await client.schedules.put(schedule, paused=paused)
    _show(output, await client.schedules.describe(schedule))


@schedules.command()
@name_argument
@note_option
@client_command
async def pause(client: Client, output: Output, name: str, note: str) -> None:
    """Pause a schedule. Occurrences during the pause are skipped."""
    print_change(output, name, await client.schedules.pause(name, note), "paused", "already paused")


@schedules.command()
@name_argument
@note_option
@client_command
async def resume(client: Client, output: Output, name: str, note: str) -> None:
    """Resume a paused schedule at its next occurrence."""
    changed = await client.schedules.resume(name, note)
    print_change(output, name, changed, "resumed", "was not paused")


@schedules.command()
@name_argument
@client_command
async def trigger(client: Client, output: Output, name: str) -> None:
    """Start a run of a schedule now."""
    run = await client.schedules.trigger(name)
    if output.as_json:
        output.document({"name": name, "id": run.id, "run_id": run.run_id})
    else:
        output.text(f"{run.id} started (run {run.run_id})")


@schedules.command()
@name_argument
@click.argument("start", callback=_time)
@click.argument("end", callback=_time)
@client_command
async def backfill(client: Client, output: Output, name: str, start: date, end: date) -> None:
    """Start the runs for past occurrences, from START to END inclusive.

    Times are ISO 8601, in UTC unless they have an offset. A date stands for that whole day in the
    schedule's time zone. Occurrences that already ran are skipped.
    """
    view = await client.schedules.describe(name)
    times = await client.schedules.backfill(name, start, end)
    first, last = starting.backfilled(view.schedule, start, times)
    if output.as_json:
        output.document({"name": name, "times": times, "first": first, "last": last})
    else:
        output.text(f"{name}: occurrences to backfill: {times}")
        if times:
            output.text(f"first {first}, last {last}")
            output.text("those that already have a run are skipped")


@schedules.command(name="stop-backfill")
@name_argument
@client_command
async def stop_backfill(client: Client, output: Output, name: str) -> None:
    """Drop the occurrences of a backfill that have not started yet. Open runs continue."""
    times = await client.schedules.stop_backfill(name)
    if output.as_json:
        output.document({"name": name, "times": times})
    else:
        output.text(f"{name}: occurrences dropped: {times}")


@schedules.command()
@name_argument
@client_command
async def delete(client: Client, output: Output, name: str) -> None:
    """Delete a schedule. Its open runs continue."""
    print_change(output, name, await client.schedules.delete(name), "deleted", "no such schedule")


@schedules.command()
@name_argument
@client_command
async def reset(client: Client, output: Output, name: str) -> None:
    """Return a replaced or deleted schedule to the settings that its app declares."""
    print_change(output, name, await client.schedules.reset(name), "reset", "was not changed")


def _show(output: Output, view: ScheduleView) -> None:
    if output.as_json:
        output.document(starting.schedule(view))
        return
    _print(output, [view])
    if view.problem:
        output.text(f"cannot compute its times: {view.problem}")
    if bounds := starting.bounds(view):
        output.text(f"bounds: {bounds}")
    if rows := [(starting.time_text(each.time), each.what, each.detail) for each in view.recent]:
        output.table("Latest times", ("time", "outcome", "run or reason"), rows)


def _print(output: Output, views: Iterable[ScheduleView]) -> None:
    counts = ("running", "buffered", "started", "skipped", "missed", "refused")
    rows = [
        (
            view.name,
            view.schedule.call.task or view.schedule.call.name,
            view.schedule.when,
            starting.time_text(view.next) or "-",
            *(getattr(view, name) for name in counts),
            state_of(view),
        )
        for view in views
    ]
    output.table("Schedules", ("name", "type", "when", "next", *counts, "state"), rows)
