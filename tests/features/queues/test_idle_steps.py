"""An attempt that neither executes nor can begin holds no slot of a queue."""

from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.limits import STEPS_RUNNING_MAX
from tests.cluster.harness import cluster
from tests.features.values.deploying import deploy

BEGUN: list[str] = []
QUEUE = fa.Queue("q", concurrency=1)


async def work(name: str, seconds: float) -> str:
    BEGUN.append(name)
    await trio.sleep(seconds if BEGUN.count(name) == 1 else 0)
    return name


call = fa.step(name="call", retry=fa.FAIL_ON_ERROR)(work)


@fa.step(at_most_once=True)
async def call_once(name: str, seconds: float) -> str:
    return await work(name, seconds)


@fa.step(on="nobody")
async def call_worker(name: str, seconds: float) -> str:
    return await work(name, seconds)


STEPS = {"plain": call, "once": call_once, "worker": call_worker}


@fa.workflow
async def first(kind: str, seconds: float) -> str:
    return await STEPS[kind].options(queue="q")("first", seconds)


@fa.workflow
async def second() -> str:
    return await call.options(queue="q")("second", 0)


@fa.step(slots=STEPS_RUNNING_MAX)
async def fill_slots() -> None:
    await work("busy", 50)


@fa.workflow
async def busy() -> None:
    await fill_slots()


APP = fa.App([first, second, busy], queues=[QUEUE])


@pytest.fixture(autouse=True)
def _nothing_has_begun():
    BEGUN.clear()


async def restart(c, app):
    return await deploy(c, SimpleNamespace(app=app))


@pytest.mark.parametrize("is_parked", [True, False], ids=["parked", "paused"])
async def test_a_cut_off_attempt(tmp_path, autojump_clock, is_parked):
    """A running body keeps its slot during a pause, but not after it has lost its node."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        run = await c.client(1).start(first, "plain", 500, id="first")
        await trio.sleep(1)
        if not is_parked:
            await run.pause()
        await c.client(1).start(second, id="second")
        await trio.sleep(10)
        assert BEGUN == ["first"]
        client = await restart(c, fa.App([second], queues=[QUEUE]) if is_parked else APP)
        assert await client.get_handle("second").result(timeout=30) == "second"
        client = await restart(c, APP)
        if not is_parked:
            await client.get_handle("first").resume()
        assert await client.get_handle("first").result() == "first"
        assert BEGUN == ["first", "second", "first"]


@pytest.mark.parametrize("kind", STEPS)
async def test_an_attempt_that_has_not_begun(tmp_path, autojump_clock, kind):
    """It waits for a step slot or a worker when its run is paused, and joins the queue again."""
    async with cluster(tmp_path, APP, 1, seconds=1000) as c:
        client = c.client(1)
        await client.start(busy)
        await trio.sleep(1)
        run = await client.start(first, kind, 0)
        await trio.sleep(1)
        assert (await client.queues.describe("q")).running == 1
        await run.pause()
        assert await client.execute(second, timeout=200) == "second"
        await run.resume()
        await trio.sleep(5)
        assert (await client.queues.describe("q")).running == (kind == "worker")
        assert ["busy", "second", "first"][: 2 if kind == "worker" else 3] == BEGUN
