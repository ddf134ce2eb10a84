"""Restarts: runs with work start at once, and the others are replayed a few at a time."""

from collections.abc import Awaitable, Callable

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs import run_actors as instances
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.limits import ACTIVATION_COMMANDS_MAX, QUEUED_RUNS_WOKEN_PER_TICK, TICK_SECONDS
from tests.cluster.harness import OUTSIDE, Cluster, cluster
from tests.cluster.workflows import gated

LIVES: list[str] = []
"""The run whose code started, for each start or replay on any node."""


@fa.workflow(version=1)
class Waits:
    def __init__(self) -> None:
        self.got = ""

    async def run(self, name: str, seconds: float) -> str:
        LIVES.append(name)
        with fa.move_on_after(seconds):
            await fa.wait_condition(lambda: self.got)
        return self.got or "nothing"

    @fa.signal
    def give(self, what: str) -> None:
        self.got = what

    @fa.query
    def look(self) -> str:
        return f"got {self.got!r}"


@fa.workflow(version=1)
class Performs:
    async def run(self, name: str) -> str:
        LIVES.append(name)
        return await gated(name)


@fa.workflow(version=1)
class AsksForALot:
    """Needs several activations, one directly after the other."""

    async def run(self, name: str) -> int:
        LIVES.append(name)
        count = await fa.variable("count", 0)
        for number in range(3 * ACTIVATION_COMMANDS_MAX):
            await count.set(number)
        return count.value


APP = fa.App([AsksForALot, Performs, Waits])

Concern = Callable[[Cluster, fa.WorkflowHandle], Awaitable[None]]


async def signalled(_: Cluster, run: fa.WorkflowHandle) -> None:
    await run.signal(Waits.give, "it")
    assert await run.result() == "it"


async def queried(_: Cluster, run: fa.WorkflowHandle) -> None:
    assert await run.query(Waits.look) == "got ''"


async def timed_out(_: Cluster, run: fa.WorkflowHandle) -> None:
    assert await run.result() == "nothing"


async def cancelled(_: Cluster, run: fa.WorkflowHandle) -> None:
    await run.cancel()
    with pytest.raises(fa.WorkflowCancelled):
        await run.result()


async def terminated(_: Cluster, run: fa.WorkflowHandle) -> None:
    await run.terminate("enough")
    with pytest.raises(fa.WorkflowTerminated):
        await run.result()


@pytest.fixture
def no_replays(monkeypatch: pytest.MonkeyPatch) -> None:
    """Do not replay runs that have no work."""
    monkeypatch.setattr(instances, "INSTANCES_WOKEN_PER_TICK", 0)
    LIVES.clear()


async def again(c: Cluster) -> None:
    """Kill all nodes and start them with their stored data."""
    await c.converge()
    await trio.sleep(1)  # rows are written behind
    c.kill(*c.running)
    await c.dead(*c.members)
    LIVES.clear()
    await c.start()
    await c.settle()


@pytest.mark.long
@pytest.mark.parametrize(
    ("concern", "woken"),
    [(signalled, 1), (queried, 1), (timed_out, 1), (cancelled, 1), (terminated, 0)],
)
async def test_only_affected_runs_wake(tmp_path, autojump_clock, no_replays, concern, woken):
    """After a restart, a run that is queried, signalled, timed out or cancelled continues, and no
    code of other runs is executed. A terminated run needs no code at all.
    """
    async with cluster(tmp_path, APP, 1) as c:
        await c.client(1).start(Waits.run, "this", 60.0, id="this")
        for number in range(5):
            await c.client(1).start(Waits.run, f"other {number}", 10**6)
        await again(c)
        assert len(c.node(1).instances) == 6
        await concern(c, c.client(1).get_handle("this", result_type=str))
        assert ["this"] * woken == LIVES


@pytest.mark.long
async def test_new_owner_wakes_runs_with_work(tmp_path, autojump_clock, no_replays):
    """The owner of two runs dies soon after all nodes restarted. The new owner executes the pending
    step of one, and does not wake the other.
    """
    async with cluster(tmp_path, APP) as c:
        performs = await c.client(1).start(Performs.run, "performs", id="performs")
        await c.client(1).start(Waits.run, "waits", 10**6, id="waits")
        await c.until(lambda: OUTSIDE.count("performs") == 1, "the step runs")
        owner = c.owner(performs)
        await again(c)
        await c.until(lambda: OUTSIDE.count("performs") == 2, "it runs again")
        assert LIVES == ["performs"], "at its owner alone"
        c.kill(owner)
        await c.dead(owner)
        await c.until(lambda: OUTSIDE.count("performs") == 3, "it runs at another node")
        OUTSIDE.open("performs")
        (number, *_) = c.running
        assert await c.client(number).get_handle("performs").result() == "performs"
        assert "waits" not in LIVES


@pytest.mark.long
async def test_every_run_wakes_eventually(tmp_path, autojump_clock, monkeypatch):
    """Without any events, the owner and the standbys replay all runs, a few at a time."""
    monkeypatch.setattr(instances, "INSTANCES_WOKEN_PER_TICK", 2)
    async with cluster(tmp_path, APP) as c:
        names = [f"waits {number}" for number in range(6)]
        for name in names:
            await c.client(1).start(Waits.run, name, 10**6)
        await again(c)
        await c.until(lambda: len(LIVES) == 3 * len(names), "all runs are replayed on every node")
        assert sorted(LIVES) == sorted(names * 3)


async def test_interrupted_activation_continues(tmp_path, autojump_clock):
    """The process dies between two activations of a run whose code had more commands. To the state
    machine the run looks as if it waits. After the restart it continues by itself.
    """
    async with cluster(tmp_path, APP, 1) as c:
        run = await c.client(1).start(AsksForALot.run, "lot", id="lot")
        machine = c.node(1).group.machine
        while not machine.runs[run.run_id].position:
            await trio.lowlevel.checkpoint()  # it is over before time passes
        assert not machine.runs[run.run_id].inbox
        c.node(1).group.flush()
        c.kill(1)
        await c.dead(1)
        await c.start(1)
        assert run.run_id in c.node(1).group.machine.runs
        lot = c.client(1).get_handle("lot", result_type=int)
        assert await lot.result() == 3 * ACTIVATION_COMMANDS_MAX - 1


async def test_slow_replays_do_not_pile_up(tmp_path, autojump_clock, monkeypatch):
    """Runs with work would have to wait behind them. Each replay that ends admits another."""
    monkeypatch.setattr(instances, "INSTANCES_WOKEN_PER_TICK", 2)
    async with cluster(tmp_path, APP, size=1) as c:
        for number in range(5):
            await c.client(1).start(Waits.run, str(number), 1e6, id=str(number))
        finished = set()
        progress = property(lambda actor: (0, 0 if actor._workflow_id in finished else 3))
        monkeypatch.setattr(RunActor, "replay_progress", progress)
        await again(c)
        for woken in (2, 3, 4, 5):
            await trio.sleep(1)
            assert len(LIVES) == woken
            finished.add(LIVES[-1])


@fa.workflow
async def waits_in_line(name: str) -> None:
    LIVES.append(name)


async def test_a_backlog_is_checked_at_a_slower_pace(tmp_path, autojump_clock):
    """Thousands of queued runs are in memory. Trying their inputs at the pace of other replays
    would leave a small machine no time for the queue itself.
    """
    app = fa.App([waits_in_line], queues=[fa.Queue("q", concurrency=1)])
    count = 12 * QUEUED_RUNS_WOKEN_PER_TICK
    async with cluster(tmp_path, app, size=1) as c:
        await c.client(1).queues.pause("q")
        for number in range(count):
            await c.client(1).start(waits_in_line, str(number), queue="q")
        await again(c)
        portions = []
        while (tried := len(LIVES)) < count:
            await trio.sleep(TICK_SECONDS / 2)
            portions.append(len(LIVES) - tried)
        assert max(portions) == QUEUED_RUNS_WOKEN_PER_TICK
