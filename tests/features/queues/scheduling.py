"""A schedule that fires every minute, and helpers that wait for its runs."""

import datetime as dt

import trio

import flowactor as fa
from tests.features.queues.jobs import Report

at = dt.datetime.fromisoformat


def minutely(name="s", seconds=0, **options):
    return fa.Schedule(name, fa.call(Report.run, seconds), cron="* * * * *", **options)


async def starts(client, name, zero):
    """For each run, the minute that it is for and the second in which it started."""
    return sorted(
        [
            (
                (at(run.workflow_id.partition("@")[2]) - zero).seconds // 60,
                int(run.started_ns / 1e9 - zero.timestamp()),
            )
            async for run in client.search(f"schedule={name}")
        ]
    )


async def until(c, time, later):
    await trio.sleep(time.timestamp() - c.node(1).group.clock.now_ns() / 1e9 + later)


async def until_next(c, name="s", later=0.0):
    zero = (await c.client(1).schedules.describe(name)).next
    await until(c, zero, later)
    return zero
