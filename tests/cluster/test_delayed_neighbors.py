"""A worker's queued step keeps its slot through a crash while delayed runs are overdue."""

import pytest
import trio

import flowactor as fa
from tests.features.workers.remote import open_site

pytestmark = pytest.mark.long
EVENTS = []


@fa.step(on="gpu")
async def work(name: str) -> None:
    EVENTS.append(f"{name} begins")
    await trio.sleep(40 if name == "first" else 0)
    EVENTS.append(f"{name} ends")


@fa.workflow
async def job(name: str) -> None:
    await work.options(queue="jobs")(name)


@fa.workflow
async def idle() -> None:
    pass


APP = fa.App([job, idle], queues=[fa.Queue("jobs", concurrency=1)])


async def test_an_interrupted_step_does_not_wait_for_delayed_runs(tmp_path, autojump_clock):
    """Otherwise the next step would get its slot, and it would run a second time."""
    EVENTS.clear()
    async with open_site(tmp_path, 1, APP, waiting_runs=0, seconds=900) as site:
        nodes = site.nodes
        await site.start("w", fa.App([work]), slots=4)
        for name in ("first", "second"):
            await nodes.client(1).start(job, name)
            await trio.sleep(1)
        for _ in range(200):
            await nodes.client(1).start(idle, queue="jobs", delay=15)
        await trio.sleep(13)
        nodes.kill(1)
        await nodes.dead(1)
        await trio.sleep(4)
        await nodes.start(1)
        await trio.sleep(25)
    assert EVENTS == ["first begins", "first ends", "second begins", "second ends"]
