"""Runs whose code loops without waiting: they end, and the nodes serve all others meanwhile."""

import pytest

import flowactor as fa
from flowactor.errors import EndlessLoop
from flowactor.machine.replies import RunStatus
from tests.cluster.harness import cluster
from tests.released.recordings import recording


@fa.workflow(version=1)
class Polls:
    """Polls a flag instead of waiting for it."""

    def __init__(self) -> None:
        self.done = False

    async def run(self) -> str:
        while not self.done:
            await fa.sleep(0)
        return "done"

    @fa.signal
    def finish(self) -> None:
        self.done = True

    @fa.query
    def is_done(self) -> bool:
        return self.done


@fa.workflow(version=1)
class Other:
    async def run(self) -> int:
        return 1


@fa.workflow(version=1)
class Counts:
    def __init__(self) -> None:
        self.number = 0

    async def run(self, numbers: int) -> int:
        for _ in range(numbers):
            self.number += 1
            await fa.checkpoint()
        return self.number

    @fa.query
    def count(self) -> int:
        return self.number


APP = fa.App([Polls, Other, Counts])


async def has_failed(run: fa.WorkflowHandle) -> EndlessLoop:
    """Wait until the run has failed because of its loop."""
    with pytest.raises(fa.WorkflowFailed, match=r"test_endless_loops\.py:\d") as caught:
        await run.result()
    assert isinstance(caught.value.__cause__, EndlessLoop)
    return caught.value.__cause__


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_a_loop_fails_its_run_and_no_other(tmp_path, autojump_clock, size):
    """On each node, also after a restart. The failed run still answers queries."""
    async with cluster(tmp_path, APP, size) as c:
        run = await c.client(1).start(Polls.run)
        assert await c.client(1).execute(Other.run) == 1
        assert (await has_failed(run)).file == __file__
        await c.converge()
        await c.stop()
        await c.start()
        await c.settle()
        for number in c.running:
            assert await c.client(number).execute(Other.run) == 1
            seen = c.client(number).get_handle(run.id)
            await has_failed(seen)
            assert await seen.query(Polls.is_done) is False


@pytest.mark.long
async def test_a_signal_reaches_a_run_in_its_loop(tmp_path, autojump_clock):
    """The loop is interrupted for other work of the node, such as accepting the signal. The run
    cannot end without it.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Polls.run)
        await run.signal(Polls.finish)
        assert await run.result() == "done"
        await c.converge()


@pytest.mark.long
async def test_a_run_can_be_terminated_in_its_loop(tmp_path, autojump_clock):
    """Nothing of the activation is recorded."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Polls.run)
        await run.terminate("enough")
        with pytest.raises(fa.WorkflowTerminated):
            await run.result()
        assert (await run.describe()).position == 0
        await c.converge()


@recording(APP, level=1, size=3)
async def parked_endless_loop(c):
    run = await c.client(1).start(Polls.run, id="polls")
    await c.until(lambda: c.node(1).group.machine.runs[run.run_id].reason, "it is parked")


@pytest.mark.long
async def test_a_loop_that_an_old_group_has_parked_fails(tmp_path, autojump_clock):
    """After the upgrade the run can be resumed, and fails."""
    async with parked_endless_loop.upgraded(tmp_path) as c:
        run = c.client(1).get_handle("polls")
        view = await run.describe()
        assert view.status is RunStatus.PARKED
        assert "test_endless_loops.py:" in view.reason
        assert "endless loop" in view.reason
        assert await c.client(2).execute(Other.run) == 1
        await run.resume()
        await has_failed(run)
        await c.converge()


@pytest.mark.long
async def test_a_query_waits_for_the_end_of_an_activation(tmp_path, autojump_clock):
    """Code that works hard is interrupted for other work, but not for queries of the run itself."""
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(Counts.run, 20_000)
        assert await run.query(Counts.count) in (0, 20_000)
        assert await run.result() == 20_000
