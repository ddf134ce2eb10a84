"""A retry gets the time limits of the deployed code, even for the calls that it copies."""

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.features.repair.retrying import settled

ONCE = fa.FAIL_ON_ERROR
SHORT, WORK, LONG = 4, 8, 600
charges = []


@fa.step
async def charge() -> None:
    charges.append(1)


def report_app(limit, kind, was=()):
    step_limits = {kind: limit} if kind.endswith("_to_close") else {}

    @fa.step(name="export", retry=ONCE, **step_limits)
    async def export() -> None:
        await trio.sleep(WORK)

    @fa.workflow(name="report")
    async def report() -> None:
        if kind == "fail_after":
            with fa.fail_after(limit, was=was):
                await charge()
                await export()
        elif kind == "child":
            await fa.gather(fa.execute_child(export.run, timeout=limit), charge())
        else:  # the other branch makes the retry copy the call, instead of making it anew
            await fa.gather(export(), charge())

    return fa.App([report, export])


@pytest.mark.long
@pytest.mark.parametrize("kind", ["fail_after", "start_to_close", "schedule_to_close", "child"])
async def test_a_retry_gets_the_longer_limit(tmp_path, autojump_clock, kind):
    """The limit also holds after a restart, and for the retry of a retry."""
    charges.clear()
    async with cluster(tmp_path, report_app(SHORT, kind), 1) as nodes:
        run = await nodes.client(1).start("report", id="report")
        assert await settled(run) is fa.RunStatus.FAILED
        assert await settled(await run.fork(keys="new")) is fa.RunStatus.FAILED
        await nodes.stop(1)
        await nodes.start(1, app=report_app(LONG, kind, was=SHORT))
        await nodes.client(1).get_handle("report").fork(keys="new")
        await trio.sleep(1)
        await nodes.stop(1)
        await nodes.start(1)
        assert await settled(nodes.client(1).get_handle("report")) is fa.RunStatus.COMPLETED
    assert charges == [1]


@pytest.mark.long
async def test_an_open_run_keeps_its_deadline(tmp_path, autojump_clock):
    """Only a fork gets the new duration."""
    async with cluster(tmp_path, report_app(SHORT, "fail_after"), 1) as nodes:
        await nodes.client(1).start("report", id="report")
        await trio.sleep(1)
        await nodes.stop(1)
        await nodes.start(1, app=report_app(LONG, "fail_after", was=SHORT))
        assert await settled(nodes.client(1).get_handle("report")) is fa.RunStatus.FAILED
