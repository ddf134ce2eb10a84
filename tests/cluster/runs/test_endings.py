"""Timeouts of runs, and graceful shutdown of nodes with open runs."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.machine.replies import RunStatus
from flowactor.observability.events import (
    ActorFailed,
    NodeStopped,
    Recovered,
    StepFinished,
    StorageFailed,
)
from tests.cluster.harness import OUTSIDE, cluster


@fa.step
async def nap(seconds: float) -> float:
    OUTSIDE.bump("nap")
    await trio.sleep(seconds)
    OUTSIDE.bump("woke")
    return seconds


@fa.workflow(version=1)
class Naps:
    async def run(self, naps: int, seconds: float) -> int:
        for _ in range(naps):
            await nap(seconds)
        return naps


@fa.workflow(version=1)
class Waits:
    def __init__(self) -> None:
        self.word = ""

    async def run(self) -> str:
        await fa.wait_condition(lambda: self.word)
        return self.word

    @fa.signal
    def say(self, word: str) -> None:
        self.word = word


APP = fa.App([Naps, Waits])


@pytest.mark.long
async def test_workflow_timeout(tmp_path, autojump_clock):
    """A run times out on time, even if the leader was killed a second before. All nodes
    report it, and the body of its step is cancelled.
    """
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Naps.run, 1, 3600, timeout=30)
        await trio.sleep(29)
        leader = c.leader()
        c.kill(leader)
        await c.dead(leader)
        for number in c.running:
            seen = c.client(number).get_handle(run.id)
            with pytest.raises(fa.WorkflowTimedOut, match="within its timeout of 30 s"):
                await seen.result()
            view = await seen.describe()
            assert view.status is RunStatus.TIMED_OUT
            assert 30 * NANOSECONDS <= view.closed_ns - view.started_ns < 33 * NANOSECONDS
        await trio.sleep(5)
        assert OUTSIDE.count("woke") == 0
        assert {event.outcome for event in c.seen(StepFinished, *c.running)} <= {"cancelled"}
        await c.converge()


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_workflow_timeout_in_its_third_step(tmp_path, autojump_clock, size):
    """Three steps of 400 ms, with a timeout of one second for the run."""
    async with cluster(tmp_path, APP, size) as c:
        run = await c.client(1).start(Naps.run, 3, 0.4, timeout=1)
        with pytest.raises(fa.WorkflowTimedOut):
            await run.result()
        assert (OUTSIDE.count("nap"), OUTSIDE.count("woke")) == (3, 2)


@pytest.mark.long
async def test_completed_run_does_not_time_out(tmp_path, autojump_clock):
    """A run that completed in time stays completed when its timeout would have ended."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(2).start(Naps.run, 1, 0.1, timeout=3)
        assert await run.result() == 1
        await trio.sleep(5)
        assert (await run.describe()).status is RunStatus.COMPLETED
        await c.converge()


@pytest.mark.long
@pytest.mark.parametrize("size", [1, 3])
async def test_graceful_shutdown_with_open_runs(tmp_path, autojump_clock, size):
    """Nodes that are stopped cancel their step bodies, report no failure, and have stored all that
    they had applied. After a start every run continues.
    """
    async with cluster(tmp_path, APP, size) as c:
        sleepers = [await c.client(size).start(Naps.run, 1, 10) for _ in range(5)]
        waiters = [await c.client(1).start(Waits.run) for _ in range(5)]
        await c.until(lambda: OUTSIDE.count("nap") == 5, "all steps have begun")
        await c.converge()
        applied = {number: c.node(number).group.applied for number in c.running}
        await c.stop()
        assert c.running == []
        assert [member.failure for member in c.members.values()] == [None] * size
        assert len(c.seen(NodeStopped)) == size
        assert not c.seen(ActorFailed) + c.seen(StorageFailed)
        # Runs are reassigned before a node stops, so some steps start again elsewhere.
        outcomes = [event.outcome for event in c.seen(StepFinished)]
        assert outcomes == ["cancelled"] * max(5, len(outcomes))

        await c.start()
        for number, before in applied.items():
            recovered = next(r for r in c.seen(Recovered, number) if r.group == 1)
            assert recovered.applied >= before
        await c.settle()
        for run in waiters:
            await c.client(1).get_handle(run.id).signal(Waits.say, "hello")
        for run in sleepers:
            assert await c.client(1).get_handle(run.id).result() == 1
        for run in waiters:
            assert await c.client(size).get_handle(run.id).result() == "hello"
        assert len(OUTSIDE.attempts("woke")) == 5
        assert min(OUTSIDE.attempts("woke")) > 1


@pytest.mark.long
async def test_runs_of_a_stopped_owner_continue(tmp_path, autojump_clock):
    """After a graceful shutdown of their owner, runs end in time on other nodes."""
    async with cluster(tmp_path, APP) as c:
        run = await c.client(1).start(Naps.run, 2, 1)
        await c.until(lambda: OUTSIDE.count("nap"), "the first nap has begun")
        owner = c.owner(run)
        await c.stop(owner)
        begun = trio.current_time()
        other = c.running[0]
        assert await c.client(other).get_handle(run.id).result() == 2
        assert trio.current_time() - begun < 6
        assert OUTSIDE.count("woke") == 2
