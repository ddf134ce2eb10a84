"""Drains and moves of hash slots let steps finish, and keep no new work waiting."""

import random

import pytest
import trio

from flowactor.identity import slot_of
from flowactor.limits import DRAIN_SECONDS
from flowactor.machine.owners.waits import HandoverWait
from flowactor.observability.events import StepsCutOff
from flowactor.placement.operations import AbortMove
from tests.cluster.handovers import (
    APP_WITH_TASKS,
    EXECUTIONS,
    STEPS,
    add_group,
    branches,
    draining_cluster,
    move_away,
    seconds_of,
    start_chain,
    start_task,
    topology,
)

__all__ = ["draining_cluster"]


def generate_plan(choose):
    def chain():
        kinds = choose.choices([*STEPS, "sleep"], k=choose.randint(1, 4))
        return [(kind, choose.choice([0, 0.02, 0.5, choose.uniform(0, 5)])) for kind in kinds]

    return [chain() for _ in range(choose.randint(1, 3))]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
async def test_no_short_step_runs_twice(draining_cluster, autojump_clock, seed):
    """Generated runs meet restarts of one node or of all, moves, and moves that are aborted."""
    choose, names = random.Random(seed), []
    async with draining_cluster(slots=choose.choice([2, 1000]), seed=seed) as c:
        await add_group(c)
        for event in choose.sample(["restart", "restart", "restart all", "move", "abort"], 5):
            for _ in range(5):
                names.append(f"run-{len(names)}")
                client = c.client(choose.choice(c.running))
                await client.start(branches, generate_plan(choose), id=names[-1])
                await trio.sleep(choose.choice([0, 0.02, 0.5]))
            if event.startswith("restart"):
                nodes = c.running if event == "restart all" else [choose.choice(c.running)]
                await c.stop(*nodes)
                await c.start(*nodes)
                await c.settle()
            else:
                await move_away(c, names[::-1])
                await trio.sleep(0.3)
                for move in list(topology(c).moves.values()) if event == "abort" else ():
                    if move.can_abort:
                        await c.client(1).manage(AbortMove(move.id))
            await c.until(lambda: not topology(c).moves)
        attempts = [x for name in names for x in await c.client(1).get_handle(name).result()]
        await c.converge()
        assert list(EXECUTIONS.values()) == [1] * len(attempts)
        assert not c.seen(StepsCutOff)


@pytest.mark.long
async def test_new_work_does_not_wait_for_a_draining_node(
    draining_cluster, autojump_clock, nursery
):
    """That holds for new runs, and for the node's own runs when they wake up or end a step."""
    async with draining_cluster() as c:
        sleeper = await c.client(1).start(branches, [[("sleep", 2), ("plain", 0)]])
        await trio.sleep(0.2)
        slow = await start_chain(c, ("plain", 6), name="slow")
        await trio.sleep(0.5)
        await c.client(2).execute("plain", 0)  # advances log time
        chain = await start_chain(c, ("plain", 1), ("timed", 0))
        assert {c.owner(run) for run in (sleeper, slow, chain)} == {1}
        nursery.start_soon(c.stop, 1)
        with trio.fail_after(2):
            for number in (1, 2, 3):
                assert await c.client(number).execute("plain", 0.1) == 1
            assert (await sleeper.result(), await chain.result()) == ([1], [1, 1])
        assert await c.client(2).get_handle("slow").result() == [1]


@pytest.mark.long
async def test_idle_nodes_stop_at_once(draining_cluster, autojump_clock):
    """So does the last one, which has no majority."""
    async with draining_cluster() as c:
        await c.client(1).start(branches, [[("sleep", 3600)]])
        assert max([await seconds_of(c.stop(number)) for number in (1, 2, 3)]) < 0.5


@pytest.mark.long
async def test_a_long_step_is_cut_off_and_reported(draining_cluster, autojump_clock):
    """The short step beside it finishes."""
    async with draining_cluster() as c:
        await c.client(1).start(branches, [[("plain", 3)], [("plain", 20)]], id="job")
        await c.until(lambda: len(EXECUTIONS) == 2)
        assert DRAIN_SECONDS <= await seconds_of(c.stop(1)) < 9
        [report] = c.seen(StepsCutOff)
        assert (report.count, "--drain" in report.advice) == (1, True)
        assert await c.client(2).get_handle("job").result() == [1, 2]


@pytest.mark.long
@pytest.mark.parametrize(("seconds", "attempts"), [(2, [1, 1]), (20, [2, 1])])
async def test_a_move_waits_only_as_long_as_needed(
    draining_cluster, autojump_clock, seconds, attempts
):
    """It continues when the step has ended, or at its time limit."""
    async with draining_cluster() as c:
        await add_group(c)
        run = await start_chain(c, ("plain", seconds), ("plain", 6))
        source = topology(c).slots[slot_of("job")]
        await move_away(c, ["job"])
        waited = await seconds_of(c.until(lambda: topology(c).slots[slot_of("job")] != source))
        assert waited < min(seconds, DRAIN_SECONDS) + 1.5
        assert await run.result() == attempts


@pytest.mark.long
async def test_a_node_keeps_only_the_runs_of_its_tasks(draining_cluster, autojump_clock, nursery):
    """Its other runs and its leadership move after the time for steps."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        sleeper = await c.client(1).start(branches, [[("sleep", 3600)]])
        await trio.sleep(0.2)
        kept = await start_task(c, 30)
        await trio.sleep(2)
        await c.client(2).execute(branches, [])  # advances log time
        slow = await start_chain(c, ("plain", 3600))
        assert {c.owner(run) for run in (sleeper, slow)} == {1}
        nursery.start_soon(c.stop, 1)
        await trio.sleep(DRAIN_SECONDS + 3)
        assert c.owner(kept) == 1
        assert 1 not in {c.owner(run) for run in (sleeper, slow)}
        assert c.node(2).group.leader != 1
        assert await c.client(2).get_handle("task").result() == 1
        await c.until(lambda: 1 not in c.running)


@pytest.mark.long
async def test_nodes_that_stop_together_keep_a_majority_for_a_task(
    draining_cluster, autojump_clock
):
    """A node that is not needed for that does not wait."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        await start_task(c, 40)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(c.stop, 1)
            await trio.sleep(0.5)
            assert await seconds_of(c.stop(2)) < DRAIN_SECONDS + 2
            assert await seconds_of(c.stop(3)) > 25
        await c.start()
        assert await c.client(2).get_handle("task").result() == 1


@pytest.mark.long
async def test_an_endless_task_is_cut_off_in_the_end(draining_cluster, autojump_clock):
    """It is reported like a step."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        await start_task(c, 3600)
        c.node(1).stop_wait = HandoverWait(DRAIN_SECONDS, 20)
        assert 20 < await seconds_of(c.stop(1)) < 25
        assert [event.count for event in c.seen(StepsCutOff)] == [1]
        await c.client(2).get_handle("task").terminate()
