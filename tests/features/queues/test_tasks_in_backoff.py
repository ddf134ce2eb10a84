"""A task holds no slot of its queue during a backoff, and needs a new one for its next attempt."""

from contextlib import suppress
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.extending import as_job, give_reason
from flowactor.machine.attempts.reasons import Reason
from tests.cluster.harness import cluster
from tests.features.workers.remote import open_site

pytestmark = pytest.mark.long

BEGUN: list[tuple[str, int]] = []
"""The id of each attempt's run, and how many attempts were executing once it had begun."""
EXECUTING: set[str] = set()
ALERTS: list[str] = []


@fa.step
async def call(delays: list[int]) -> None:
    info = fa.step_info()
    EXECUTING.add(info.workflow_id)
    BEGUN.append((info.workflow_id, len(EXECUTING)))
    try:
        await trio.sleep(1)
    finally:
        EXECUTING.remove(info.workflow_id)
    if info.attempt <= len(delays):
        raise fa.RetryAfter(delays[info.attempt - 1])


@fa.workflow
async def task(delays: list[int]) -> None:
    await call(delays)


@fa.step(on="elsewhere")
async def remote_call() -> None:
    BEGUN.append((fa.step_info().workflow_id, 1))
    await trio.sleep(30)


@fa.workflow
async def remote_task() -> None:
    await remote_call()


@fa.step
async def give_back(delay: int) -> None:
    info = fa.step_info()
    await trio.sleep(1)
    if (info.workflow_id, info.attempt) == ("a", 1):
        error = fa.RetryAfter(delay)
        give_reason(error, Reason.NOT_BEGUN)
        raise error
    BEGUN.append((info.workflow_id, 1))


@fa.workflow
async def unbegun_task(delay: int) -> None:
    await give_back(delay)


@fa.step
async def alert(failed: fa.FailedRun) -> None:
    ALERTS.append(failed.workflow_id)


@pytest.fixture(autouse=True)
def _nothing_has_begun():
    BEGUN.clear()
    ALERTS.clear()


def app_with(concurrency, **options):
    queue = fa.Queue("q", concurrency=concurrency, per_key=1)
    return fa.App([as_job(task, is_task=True), call], queues=[queue], **options)


@pytest.mark.parametrize(
    ("code", "key", "order"),
    [(task, None, "abcabc"), (task, "k", "aabbcc"), (call.run, None, "aabbcc")],
)
async def test_a_retry_joins_the_end_of_the_line(tmp_path, autojump_clock, code, key, order):
    """But the runs of a key keep their order, and so do jobs that are not tasks."""
    async with cluster(tmp_path, app_with(1), 1, seconds=100) as c:
        for name in "abc":
            last = await c.client(1).start(code, [0], id=name, queue="q", key=key)
        await last.result()
    assert [name for name, _ in BEGUN] == list(order)


async def test_a_task_keeps_its_slot_when_its_worker_stops(tmp_path, autojump_clock):
    """So a deploy does not send the first task of a serial queue behind the backlog."""
    app = fa.App([as_job(remote_task, is_task=True)], queues=[fa.Queue("q", concurrency=1)])
    async with open_site(tmp_path, app=app) as site:
        await site.start("old", fa.App([remote_call]), drain=1)
        runs = [await site.client.start(remote_task, id=name, queue="q") for name in "abc"]
        await site.until(lambda: BEGUN)
        await site.stop("old")
        await site.start("new", fa.App([remote_call]))
        for run in runs:
            await run.result()
    assert [name for name, _ in BEGUN] == list("aabc")


@pytest.mark.parametrize(("delay", "order"), [(0, "abc"), (1, "bca")])
async def test_a_task_that_is_given_back_keeps_its_slot(tmp_path, autojump_clock, delay, order):
    """A draining host gives it back without a delay. A wait for missing code frees the slot."""
    app = fa.App([as_job(unbegun_task, is_task=True)], queues=[fa.Queue("q", concurrency=1)])
    async with cluster(tmp_path, app, 1, seconds=100) as c:
        runs = [await c.client(1).start(unbegun_task, delay, id=x, queue="q") for x in "abc"]
        for run in runs:
            await run.result()
    assert [name for name, _ in BEGUN] == list(order)


async def test_alerts_and_operators_reach_a_task_in_backoff(tmp_path, autojump_clock):
    """A cancellation needs no slot, whereas an early retry does."""
    app = app_with(1, on_failure=alert, alert_after=5)
    async with cluster(tmp_path, app, 1, seconds=100) as c:
        client = c.client(1)
        cancelled, hurried = [await client.start(task, [600], id=x, queue="q") for x in "ab"]
        await trio.sleep(10)
        assert ALERTS == ["a", "b"]
        assert not await client.search("@running_in=q").count()
        await client.queues.pause("q")
        await cancelled.cancel()
        assert (await cancelled.describe()).status is fa.RunStatus.CANCELLED
        assert await hurried.retry_now()
        await trio.sleep(5)
        assert len(BEGUN) == 2
        await client.queues.resume("q")
        await hurried.result(timeout=5)


@pytest.mark.parametrize("seed", range(3))
async def test_no_slot_is_lost_or_shared(tmp_path, autojump_clock, seed):
    """Whatever an operator does to failing tasks, the limit holds and the queue drains."""
    random = Random(seed)
    async with cluster(tmp_path, app_with(2), 1, seconds=1000) as c:
        client = c.client(1)
        runs = []
        for key in random.choices((None, None, "a", "b"), k=10):
            delays = random.choices((0, 2, 9), k=random.randrange(4))
            runs.append(await client.start(task, delays, queue="q", key=key))
        for run in random.choices(runs, k=40):
            await trio.sleep(random.random())
            actions = [*[run.pause, run.resume, run.retry_now] * 4, run.cancel, run.terminate]
            with suppress(fa.AlreadyClosed):
                await random.choice(actions)()
        for run in runs:
            with suppress(fa.AlreadyClosed):
                await run.resume()
        for run in runs:
            await run.wait()
        await trio.sleep(2)  # the queue may be in another group
        queue = await client.queues.describe("q")
    assert (queue.waiting, queue.running) == (0, 0)
    assert max(executing for _, executing in BEGUN) == 2
