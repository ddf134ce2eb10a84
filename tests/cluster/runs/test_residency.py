"""Idle runs leave memory, and nobody notices."""

import logging
from collections.abc import Awaitable, Callable

import pytest
import trio
from attrs import define
from hypothesis import given
from hypothesis import strategies as st

import flowactor as fa
from flowactor.cluster.runs.residency import IdleRuns
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.limits import ACTIVATION_COMMANDS_MAX, NANOSECONDS
from flowactor.machine.notices import RunParked
from flowactor.observability.events import ActorFailed, RunDiverged
from tests.cluster.harness import OUTSIDE, Cluster, cluster
from tests.cluster.runs.residency import WAIT_SECONDS, Collects, in_memory

NONE_KEPT = {1: 0, 2: 0, 3: 0}


@fa.workflow(version=1)
class AsksForALot:
    """Needs several activations, one directly after the other."""

    async def run(self) -> int:
        count = await fa.variable("count", 0)
        for number in range(3 * ACTIVATION_COMMANDS_MAX):
            await count.set(number)
        await fa.sleep(WAIT_SECONDS)
        return count.value


APP = fa.App([AsksForALot, Collects])


async def all_dropped(c: Cluster) -> None:
    await c.until(lambda: in_memory(c) == [0] * len(c.running), "no run is in memory")
    assert all(len(c.node(number).instances) for number in c.running)


# -- runs that come back --------------------------------------------------------------------------

Event = Callable[[fa.WorkflowHandle], Awaitable[object]]


async def signalled(run: fa.WorkflowHandle) -> None:
    await run.signal(Collects.note, "end")
    assert await run.result() == ["first", "end"]


async def queried(run: fa.WorkflowHandle) -> None:
    assert await run.query(Collects.look) == ["first"]


async def timed_out(run: fa.WorkflowHandle) -> None:
    await trio.sleep(WAIT_SECONDS)
    assert await run.query(Collects.look) == ["first", "time is up"]


async def cancelled(run: fa.WorkflowHandle) -> None:
    await run.cancel()
    with pytest.raises(fa.WorkflowCancelled):
        await run.result()


async def terminated(run: fa.WorkflowHandle) -> None:
    await run.terminate("enough")
    with pytest.raises(fa.WorkflowTerminated):
        await run.result()


@pytest.mark.long
@pytest.mark.parametrize("event", [signalled, queried, timed_out, cancelled, terminated])
async def test_dropped_run_goes_on(tmp_path, autojump_clock, event: Event):
    """A run that no node has in memory continues when something happens to it. Other runs stay out
    of memory.
    """
    OUTSIDE.open("clean-up")
    async with cluster(tmp_path, APP, idle_runs=NONE_KEPT) as c:
        run = await c.client(1).start(Collects.run, "result")
        await c.client(2).start(Collects.run, "result")
        await run.signal(Collects.note, "first")
        await all_dropped(c)
        await event(run)
        await all_dropped(c)
        assert not c.seen(RunDiverged) + c.seen(RunParked) + c.seen(ActorFailed)


@pytest.mark.long
async def test_step_keeps_its_run_in_memory(tmp_path, autojump_clock):
    """A run is not dropped while its step is executed, neither by its owner nor by the standbys."""
    async with cluster(tmp_path, APP, idle_runs=NONE_KEPT) as c:
        run = await c.client(1).start(Collects.run, "long")
        await run.signal(Collects.note, "step")
        await c.until(lambda: OUTSIDE.count("long") == 1, "the step runs")
        await trio.sleep(5)
        assert in_memory(c) == [1, 1, 1]
        OUTSIDE.open("long")
        await all_dropped(c)
        assert await run.query(Collects.look) == ["step", "long"]
        assert OUTSIDE.attempts("long") == [1]


@pytest.mark.long
async def test_new_owner_of_a_dropped_run(tmp_path, autojump_clock):
    """The owner dies while no node has the run in memory, and another node continues it."""
    async with cluster(tmp_path, APP, idle_runs=NONE_KEPT) as c:
        run = await c.client(1).start(Collects.run, "result")
        await all_dropped(c)
        owner = c.owner(run)
        c.kill(owner)
        await c.until(lambda: c.owner(run) not in (0, owner), "it has a new owner")
        again = c.client(c.running[0]).get_handle(run.id, result_type=list)
        await again.signal(Collects.note, "end")
        OUTSIDE.open("clean-up")
        assert await again.result() == ["end"]


@pytest.mark.long
async def test_unfinished_activation_keeps_its_run_in_memory(tmp_path, autojump_clock):
    """To the state machine, a run whose activation was cut short looks as if it waits. It is not
    dropped before it really does.
    """
    async with cluster(tmp_path, APP, idle_runs=NONE_KEPT) as c:
        run = await c.client(1).start(AsksForALot.run)
        await all_dropped(c)
        assert await run.result() == 3 * ACTIVATION_COMMANDS_MAX - 1


@pytest.mark.long
async def test_clean_up_does_not_run(tmp_path, autojump_clock, caplog):
    """When a run is dropped, Python ends its suspended code. Its ``finally`` block executes no step
    and logs nothing.
    """
    caplog.set_level(logging.INFO)
    async with cluster(tmp_path, APP, idle_runs=NONE_KEPT) as c:
        run = await c.client(1).start(Collects.run, "result")
        await all_dropped(c)
        assert not OUTSIDE.count("clean-up")
        assert not [record for record in caplog.records if record.name == "flowactor.run"]
        OUTSIDE.open("clean-up")
        await run.signal(Collects.note, "end")
        await run.result()
        assert OUTSIDE.attempts("clean-up") == [1]


@pytest.mark.long
async def test_nodes_with_different_limits_agree(tmp_path, autojump_clock):
    """A node that drops all idle runs, one that keeps a single one, and one that keeps all have the
    same state and the same histories.
    """
    OUTSIDE.open("result")
    OUTSIDE.open("clean-up")
    async with cluster(tmp_path, APP, idle_runs={1: 0, 2: 1, 3: 100}) as c:
        runs = [await c.client(number).start(Collects.run, "result") for number in (1, 2, 3)]
        for text in ("a", "step", "b"):
            for run in runs:
                await run.signal(Collects.note, text)
                await trio.sleep(1)
        await c.converge()
        assert in_memory(c) == [0, 1, 3]
        await trio.sleep(WAIT_SECONDS)
        seen = ["a", "step", "result", "b", "time is up"]
        for run in runs:
            for number in c.running:
                assert await c.client(number).get_handle(run.id).query(Collects.look) == seen
            await run.signal(Collects.note, "end")
            assert await run.result() == [*seen, "end"]
        await c.converge()
        assert not c.seen(RunDiverged)


# -- which runs are dropped -----------------------------------------------------------------------


@define(eq=False)
class Actor:
    """An idle run, as far as ``IdleRuns`` looks at it."""

    name: str
    is_owner: bool = False
    activations: int = 0
    is_idle: bool = True


@define
class Clock:
    seconds: float = 0.0

    def monotonic_ns(self) -> int:
        return round(self.seconds * NANOSECONDS)


class Memory:
    """``IdleRuns``, and what it dropped."""

    def __init__(self, kept_max: int) -> None:
        self.clock = Clock()
        self.dropped: list[str] = []
        self.idle = IdleRuns(self.clock, kept_max, seconds_per_activation=5)

    def add(self, actor: Actor) -> None:
        self.clock.seconds += 1
        self.idle.add(actor, lambda actor: self.dropped.append(actor.name))


def test_standbys_are_dropped_first():
    """Then owned runs are, and the longest idle ones first."""
    memory = Memory(3)
    for name in "abc":
        memory.add(Actor(f"owned {name}", is_owner=True))
    for name in "xyz":
        memory.add(Actor(f"followed {name}"))
    assert memory.dropped == ["followed x", "followed y", "followed z"]
    memory.add(Actor("owned d", is_owner=True))
    assert memory.dropped[3:] == ["owned a"]


def test_run_with_a_long_history_stays_longer():
    """It has to be idle for 5 seconds for each activation that would be replayed."""
    memory = Memory(0)
    memory.add(Actor("long", activations=100))
    memory.add(Actor("short", activations=1))
    memory.clock.seconds += 10
    memory.add(Actor("new"))
    assert memory.dropped == ["short", "new"]
    memory.clock.seconds += 500
    memory.add(Actor("newer"))
    assert memory.dropped == ["short", "new", "long", "newer"]


def test_run_with_messages_is_not_dropped():
    """It is not idle any more, although its turn has not come yet."""
    memory = Memory(1)
    busy = Actor("busy")
    memory.add(busy)
    busy.is_idle = False
    memory.add(Actor("idle"))
    assert (memory.dropped, len(memory.idle)) == ([], 1)


@pytest.mark.long
@given(
    st.integers(0, 5),
    st.lists(st.tuples(st.integers(0, 9), st.sampled_from(["idle", "busy"])), max_size=60),
)
def test_idle_runs_are_limited(kept_max, turns):
    """However runs come and go, no more than the limit stay, and only idle ones are dropped."""
    memory, actors = Memory(kept_max), [Actor(str(n), is_owner=n % 2 == 0) for n in range(10)]
    idle: set[str] = set()
    for number, state in turns:
        actor = actors[number]
        if state == "busy":
            memory.idle.discard(actor)
            idle.discard(actor.name)
            continue
        idle.add(actor.name)
        memory.dropped.clear()
        memory.add(actor)
        for name in memory.dropped:
            idle.remove(name)
        assert len(memory.idle) == len(idle) <= kept_max


@pytest.mark.parametrize("wrong", [-1, 1.5, True, "many"])
def test_wrong_limit_is_refused(tmp_path, wrong):
    """The message names the setting."""
    with pytest.raises(fa.ConfigurationError, match="idle_runs"):
        fa.NodeConfig(data=tmp_path, idle_runs=wrong).check()


async def test_ticks_do_not_look_at_idle_runs(tmp_path, autojump_clock, monkeypatch):
    """Only runs at work can have a lost proposal. Asking 20,000 idle ones takes 35 ms."""
    asked = set()
    async with cluster(tmp_path, APP, size=1) as c:
        runs = [await c.client(1).start(Collects.run, "step") for _ in range(3)]
        await runs[0].signal(Collects.note, "step")
        await c.until(lambda: OUTSIDE.count("step"), "the step runs")
        monkeypatch.setattr(RunActor, "awaits_commit", property(lambda a: asked.add(a.run_id)))
        await trio.sleep(3)
        assert asked == {runs[0].run_id}
        assert in_memory(c) == [3]
