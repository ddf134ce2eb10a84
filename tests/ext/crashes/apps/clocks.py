"""Tools that move the clock, started before or after the node."""

import asyncio
import datetime as dt
from typing import Any

import freezegun
import pytest
import time_machine
import trio

import flowactor as fa

PAST, FUTURE = (dt.datetime(year, 1, 14, 12, tzinfo=dt.UTC) for year in (2012, 2099))
TOOLS = {
    "freezegun": freezegun.freeze_time,
    "machine": lambda x: time_machine.travel(x, tick=False),
}

pytestmark = [
    pytest.mark.parametrize("moment", [PAST, FUTURE], ids=["past", "future"]),
    pytest.mark.parametrize("tool", TOOLS),
]


@pytest.fixture
def flowactor_app():
    return fa.App([look], loop="asyncio")


@fa.step
def read() -> "tuple[dt.datetime, dt.date, Any]":
    return dt.datetime.now(dt.UTC), dt.date.today(), dt.date.today()  # noqa: DTZ011


@fa.step
async def in_asyncio(moment: dt.datetime) -> dt.datetime:
    await asyncio.sleep(0.01)
    return moment


@fa.step(loop="trio")
async def in_trio() -> None:
    with trio.move_on_after(0.01):
        await trio.sleep_forever()


@fa.workflow
async def look() -> tuple[dt.datetime, dt.datetime]:
    now, day, untyped = await read()
    assert day == untyped == now.date()
    await fa.sleep(0.05)
    await in_trio()
    return await in_asyncio(now), fa.now()


def is_close(one, other):
    return abs(one - other) < dt.timedelta(minutes=5)


def test_before_the_node(flowactor_app, tool, moment):
    """Steps see the frozen time, and the time of workflows runs on from there."""
    with TOOLS[tool](moment):
        in_step, in_workflow = fa.run(look, app=flowactor_app)
    assert in_step == moment < in_workflow
    assert is_close(in_workflow, moment)


def test_after_the_node(flowactor_client, tool, moment):
    """The time of workflows never goes back. The node still works when the tool has stopped."""
    flowactor_client.execute(look)
    later = max(moment, dt.datetime.now(dt.UTC))
    with TOOLS[tool](moment):
        in_step, in_workflow = flowactor_client.execute(look)
    assert in_step == moment
    assert is_close(in_workflow, later)
    assert is_close(flowactor_client.execute(look)[0], dt.datetime.now(dt.UTC))


@pytest.mark.asyncio
async def test_asyncio(flowactor_client, tool, moment):
    """The test's own event loop is frozen."""
    with TOOLS[tool](moment):
        assert (await flowactor_client.execute(look))[0] == moment


@pytest.mark.trio
async def test_trio(flowactor_client, tool, moment):
    """The same under pytest-trio."""
    with TOOLS[tool](moment):
        assert (await flowactor_client.execute(look))[0] == moment


@pytest.mark.asyncio
async def test_a_node_in_the_event_loop_of_the_test(flowactor_clock, tool, moment):
    """It starts, skips and stops while the time is frozen."""
    config = fa.NodeConfig(data="data", listen="127.0.0.1:0", bootstrap=True)
    with TOOLS[tool](moment):
        async with fa.Node(fa.App([read]), config) as node:
            assert (await node.client.execute(read.run))[0] == moment
            await flowactor_clock.skip(days=1)
            assert is_close(flowactor_clock.now, moment + dt.timedelta(days=1))
