"""After a timeout, the asyncio tasks of an attempt end before its retry, on a node or a worker."""

import asyncio

import pytest
import trio

import flowactor as fa

LOG: list[str] = []
OPTIONS: dict = {}


async def _mail(cleanup_seconds: float) -> None:
    try:
        await asyncio.sleep(1000)
    finally:
        await asyncio.sleep(cleanup_seconds)
        LOG.append("closed")


async def _send(cleanup_seconds: float, in_tasks: bool) -> None:
    LOG.append("began")
    if fa.step_info().attempt == 1:
        mail = _mail(cleanup_seconds)
        await (asyncio.gather(asyncio.sleep(1000), mail) if in_tasks else mail)


RETRY = fa.RetryPolicy(initial_interval=0.1)
STEPS = {
    "node": fa.step(name="send", loop="asyncio", retry=RETRY)(_send),
    "worker": fa.step(name="send_remotely", loop="asyncio", retry=RETRY, on="gpu")(_send),
}


@fa.workflow
async def newsletter(host: str, cleanup_seconds: float, in_tasks: bool = True) -> None:
    try:
        await STEPS[host].options(**OPTIONS)(cleanup_seconds, in_tasks)
    except fa.StepTimedOut:
        await STEPS["node"].options(retry=RETRY, start_to_close=0.1)(0, False)


app = fa.App([newsletter, STEPS["worker"]])


@pytest.fixture(autouse=True)
def _fresh():
    LOG.clear()
    OPTIONS.clear()


async def seconds_of(site, *arguments):
    began = trio.current_time()
    await site.client.execute(newsletter.run, *arguments)
    return trio.current_time() - began


@pytest.mark.long
@pytest.mark.parametrize("host", STEPS)
@pytest.mark.parametrize("limit", ["start_to_close", "heartbeat", "schedule_to_close"])
async def test_the_tasks_end_before_the_timeout_is_recorded(autojump_clock, sites, host, limit):
    """Neither the retry nor the workflow's next step begins during their cleanup."""
    OPTIONS[limit] = 2
    async with sites(app=app) as site:
        await site.start("w", app)
        assert 7 <= await seconds_of(site, host, 5) < 9
        assert LOG[:3] == ["began", "closed", "began"]


@pytest.mark.long
@pytest.mark.parametrize("host", STEPS)
@pytest.mark.parametrize("limit", ["start_to_close", "heartbeat"])
@pytest.mark.parametrize(("in_tasks", "seconds"), [(True, 12), (False, 2)])
async def test_the_wait_is_bounded(autojump_clock, sites, host, limit, in_tasks, seconds):
    """Tasks get the call's ``cancel_timeout``. A body without tasks is abandoned at once."""
    OPTIONS.update({limit: 2, "cancel_timeout": 10})
    async with sites(app=app) as site:
        await site.start("w", app)
        assert seconds <= await seconds_of(site, host, 30, in_tasks) < seconds + 2
        assert LOG == ["began", "began"]
        await trio.sleep(30)
