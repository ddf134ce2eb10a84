"""A run waits for the cleanup of a step that it has cancelled, on a node or on a worker."""

import logging

import pytest
import trio

import flowactor as fa
from flowactor.testing import replay_histories
from tests.cluster.harness import cluster

LOG: list[str] = []
WAITS = {"on_cancel": "wait", "cancel_timeout": 10}


async def _export(cleanup: float) -> None:
    LOG.append("began")
    try:
        await trio.sleep(0 if cleanup < 0 else 1000)
    finally:
        with trio.CancelScope(shield=True):
            await trio.sleep(abs(cleanup))
        LOG.append("cleaned")
    raise ConnectionError("try again")


export = fa.step(name="export", retry=fa.RetryPolicy(initial_interval=100))(_export)
export_remotely = fa.step(name="export_remotely", on="gpu")(_export)
OPTIONS: dict = {}


@fa.step
async def undo(_cleanup: float) -> None:
    LOG.append("undone")


@fa.workflow
async def job(cleanup: float, remotely: bool = False) -> None:
    async with fa.saga() as saga:
        step = export_remotely if remotely else export
        await saga.step(step.options(**OPTIONS), cleanup, undo=undo)


@fa.workflow
async def hasty() -> str:
    with fa.CancelScope() as scope:
        async with fa.open_nursery() as nursery:
            nursery.start_soon(export.options(**WAITS), 0)
            await fa.sleep(0)
            scope.cancel()
    return "done"


app = fa.App([job, hasty, export_remotely], queues=[fa.Queue("q", concurrency=1)])


@pytest.fixture(autouse=True)
def _fresh():
    LOG.clear()
    OPTIONS.clear()
    OPTIONS.update(WAITS)


async def cancelled(client, *args, **options):
    run = await client.start(job.run, *args, **options)
    await trio.sleep(2)
    await run.cancel()
    return run


async def seconds_until_its_end(run, status="cancelled"):
    before = trio.current_time()
    await run.wait()
    assert (await run.describe()).status.value == status
    return round(trio.current_time() - before)


async def test_the_compensation_follows_the_cleanup(autojump_clock, tmp_path):
    """Meanwhile the step is shown as cancelling, and keeps its slot in a queue."""
    OPTIONS["queue"] = "q"
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        run = await cancelled(c.client(1), 5)
        await trio.sleep(1)
        assert [(x.state, x.due_ns) for x in (await run.describe()).steps] == [("cancelling", 0)]
        assert (await c.client(1).queues.describe("q")).running == 1
        assert await seconds_until_its_end(run) == 4
        assert LOG == ["began", "cleaned", "undone"]


@pytest.mark.long
async def test_the_wait_is_bounded(autojump_clock, tmp_path, caplog):
    """The run continues with a warning."""
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        with caplog.at_level(logging.WARNING):
            assert await seconds_until_its_end(await cancelled(c.client(1), 30)) == 10
        assert LOG == ["began", "undone"]
        assert "step export may still be running" in caplog.text
        await trio.sleep(30)


@pytest.mark.long
async def test_a_step_that_is_not_running_is_not_awaited(autojump_clock, tmp_path):
    """It is backing off, waits in a queue, or was called in the same activation."""
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        client = c.client(1)
        assert await seconds_until_its_end(await cancelled(client, -0.1)) == 0
        OPTIONS["queue"] = "q"
        await client.queues.pause("q")
        assert await seconds_until_its_end(await cancelled(client, 5)) == 0
        assert await client.execute(hasty.run) == "done"
        assert LOG == ["began", "cleaned", "undone", "undone"]


@pytest.mark.long
async def test_a_crash_ends_the_wait_without_another_attempt(autojump_clock, tmp_path):
    """The new owner compensates."""
    async with cluster(tmp_path, app, 3, seconds=1000) as c:
        run = await cancelled(c.client(1), 9)
        await trio.sleep(1)
        c.kill(owner := c.owner(run))
        assert await seconds_until_its_end(c.client(owner % 3 + 1).get_handle(run.id)) < 6
        assert LOG[:2] == ["began", "undone"]


@pytest.mark.long
@pytest.mark.parametrize("waited", [False, True])
async def test_the_option_may_change_while_a_run_is_open(autojump_clock, tmp_path, waited):
    """A replay follows the recorded call. So does the fork of such a run."""
    OPTIONS.clear()
    OPTIONS.update(WAITS if waited else {})
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        run = await cancelled(c.client(1), 5)
        assert await seconds_until_its_end(run) == 5  # either the call or its saga waits
        history = await run.export()
        OPTIONS.clear()
        OPTIONS.update({} if waited else WAITS)
        assert replay_histories(app, [history]).agrees
        await trio.sleep(6)
        LOG.clear()
        await run.fork()
        await trio.sleep(1)
        assert LOG == ["began"]


@pytest.mark.long
@pytest.mark.parametrize("remotely", [False, True])
async def test_an_attempt_that_times_out_is_awaited(autojump_clock, sites, remotely):
    """Neither a retry nor the compensation overlaps with it."""
    OPTIONS.update(start_to_close=1, retry=fa.RetryPolicy(initial_interval=0, maximum_attempts=2))
    async with sites(app=app) as site:
        await site.start("w", app)
        run = await site.client.start(job.run, 5, remotely)
        assert await seconds_until_its_end(run, "failed") == 12
        assert LOG == ["began", "cleaned", "began", "cleaned", "undone"]


@pytest.mark.long
async def test_a_worker_reports_the_end_of_a_cancelled_body(autojump_clock, sites):
    """The node counts its slot as free afterwards."""
    async with sites(app=app) as site:
        await site.start("w", app)
        assert await seconds_until_its_end(await cancelled(site.client, 5, True)) == 5
        assert LOG == ["began", "cleaned", "undone"]
        assert [worker.running for worker in site.pool().workers()] == [0]


def test_mistakes_are_refused():
    """The wait is always bounded."""
    for options, text in (
        ({"on_cancel": "join"}, 'must be "abandon" or "wait"'),
        ({"on_cancel": "wait", "cancel_timeout": float("inf")}, "must be finite"),
        ({"on_cancel": "wait", "cancel_timeout": 0}, "greater than 0"),
    ):
        with pytest.raises(fa.ConfigurationError, match=text):
            export.options(**options)
        with pytest.raises(fa.ConfigurationError, match=text):
            fa.step(**options)(_export)
