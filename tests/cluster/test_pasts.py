"""A cluster that has replaced its founder, was restored or was split behaves like a fresh one."""

from contextlib import asynccontextmanager

import pytest
import trio

import flowactor as fa
from flowactor.machine.notices import OwnerChanged, RunParked
from flowactor.observability.events import RunDiverged, RunEnded, RunFailed
from tests.cluster import pasts
from tests.cluster.harness import OF_PROGRAM, OUTSIDE, cluster

ABOUT_RUNS = (OwnerChanged, RunParked, RunEnded, RunFailed, RunDiverged)


@asynccontextmanager
async def lifespan():
    yield "pool"


@fa.step
async def charge() -> str:
    OUTSIDE.bump("charge")
    return f"{fa.resources(str)} {OF_PROGRAM.get()}"


@fa.workflow
async def checkout() -> str:
    return await charge.options(queue=pasts.RETIRED)()


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=pytest.mark.long)])
@pytest.mark.parametrize(
    "past",
    [
        pasts.replaced,
        pytest.param(pasts.restored, marks=pytest.mark.long),
        pytest.param(pasts.split, marks=pytest.mark.long),
    ],
)
async def test_the_past_changes_no_decision(autojump_clock, tmp_path, past, size):
    """Starts by name get the members' version and retention, and their steps find the resources
    and the retired queue. So repeating a start charges nothing.
    """
    async with cluster(tmp_path, fa.App([checkout], lifespan=lifespan), size, past=past) as c:
        for _ in range(2):
            for number in range(6):
                client = c.client(1 + number % size)
                assert await client.execute("checkout", id=f"order-{number}") == "pool True"
            await trio.sleep(5)
        assert OUTSIDE.count("charge") == 6


@fa.workflow
async def late() -> None:
    await fa.sleep(20)
    raise ValueError("too late")


@fa.workflow(name="late")
async def edited_late() -> None:
    await fa.sleep(1)
    await fa.sleep(2)


@pytest.mark.parametrize("how", ["joins", "restarts"])
async def test_a_node_that_catches_up_reports_no_old_events(autojump_clock, tmp_path, how):
    """Runs that were parked, resumed and have failed long ago are not news, but later runs are."""
    app = fa.App([late])
    async with cluster(tmp_path, app, 1) as c:
        run = await c.client(1).start(late)
        await trio.sleep(1)
        for deployed in (fa.App([]), app):
            await c.stop()
            await c.start(app=deployed)
            await trio.sleep(2)
        await c.client(1).get_handle(run.id).wait()
        assert (len(c.seen(RunParked)), len(c.seen(RunFailed))) == (1, 1)
        c.events.clear()
        if how == "joins":
            number = await c.join(fa.App([edited_late]))
        else:
            c.kill(number := 1)
            await c.dead(1)
            await c.start()
        await trio.sleep(5)
        assert c.seen(ABOUT_RUNS) == []
        await (await c.client(1).start(late)).terminate()
        await c.until(lambda: c.seen(RunEnded, number))


async def test_a_timeout_during_an_outage_is_news(autojump_clock, tmp_path):
    """The run ends before its restarted node has announced itself."""
    async with cluster(tmp_path, fa.App([late]), 1) as c:
        await c.client(1).start(late, timeout=5)
        await c.stop()
        await trio.sleep(10)
        await c.start()
        await c.until(lambda: c.seen(RunEnded))
