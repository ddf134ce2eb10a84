"""Every planned change of owner waits for tasks and for steps that cannot be repeated."""

import pytest
import trio

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.limits import DRAIN_SECONDS
from flowactor.machine.migration import busy_slots
from flowactor.machine.migration.moves import MigrationPhase
from flowactor.machine.owners.waits import DEFAULT_WAITS, HandoverWait, Occasion
from flowactor.placement.operations import AbortMove
from tests.cluster.handovers import (
    APP_WITH_TASKS,
    EXECUTIONS,
    QUEUE,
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
from tests.cluster.harness import cluster

__all__ = ["draining_cluster"]

pytestmark = pytest.mark.long


def group_of(c, name):
    return topology(c).slots[slot_of(name)]


def another_id(condition):
    return next(name for name in map("other-{}".format, range(100_000)) if condition(name))


@pytest.mark.parametrize("kind", ["task", "once", "single"])
@pytest.mark.parametrize("event", ["stop", "move", "remove"])
async def test_work_that_must_not_repeat_gets_its_time(
    draining_cluster, autojump_clock, event, kind
):
    """The change then follows at once."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        if event == "move":
            await add_group(c)
        await (start_task(c, 12) if kind == "task" else start_chain(c, (kind, 12)))
        name, began = "task" if kind == "task" else "job", trio.current_time()
        if event == "stop":
            await c.stop(1)
        elif event == "move":
            source = group_of(c, name)
            await move_away(c, [name])
            await c.until(lambda: group_of(c, name) != source)
        else:
            await c.client(2).cluster.remove(1)
            await c.until(lambda: 1 not in c.running)
        assert 11 < trio.current_time() - began < 16
        assert await c.client(2).get_handle(name).result() in (1, [1])
        assert list(EXECUTIONS.values()) == [1]


async def test_a_waiting_move_holds_up_no_other_run(draining_cluster, autojump_clock):
    """Free slots move first, and the busy slot is served as usual. The move can be aborted."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        await add_group(c)
        run = await start_task(c, 12)
        source = group_of(c, "task")
        neighbor = another_id(lambda name: slot_of(name) == slot_of("task"))
        free = another_id(lambda name: group_of(c, name) == source and name != neighbor)
        await move_away(c, ["task", free])
        with trio.fail_after(2):
            assert await c.client(2).execute(branches, [[("once", 0)]], id=neighbor) == [1]
            await c.until(lambda: group_of(c, free) != source)
        await trio.sleep(2)
        [move] = c.node(1).groups[source].machine.moves.values()
        assert (move.phase, move.slots) == (MigrationPhase.WAITING, (slot_of("task"),))
        await c.client(1).manage(AbortMove(move.move))
        await c.until(lambda: move.move not in topology(c).moves)
        assert await run.result() == 1


async def test_a_move_passes_between_two_steps_that_cannot_be_repeated(
    draining_cluster, autojump_clock
):
    """The second step is called in the log entry that ends the first one."""
    async with draining_cluster() as c:
        await add_group(c)
        run = await start_chain(c, ("once", 3), ("once", 5))
        source = group_of(c, "job")
        await move_away(c, ["job"])
        assert await seconds_of(c.until(lambda: group_of(c, "job") != source)) < 5
        assert await run.result() == [1, 1]


async def test_a_move_gives_up_on_an_endless_task(draining_cluster, autojump_clock, monkeypatch):
    """The task then runs again in its new group."""
    monkeypatch.setattr(busy_slots, "LONG_WAIT_NS", 5_000_000_000)
    monkeypatch.setitem(DEFAULT_WAITS, Occasion.PLANNED, HandoverWait(DRAIN_SECONDS, 5))
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        await add_group(c)
        run = await start_task(c, 3600)
        await move_away(c, ["task"])
        assert 5 < await seconds_of(c.until(lambda: sum(EXECUTIONS.values()) == 2)) < 16
        await run.terminate()


async def test_a_removal_waits_briefly_for_ordinary_steps(draining_cluster, autojump_clock):
    """The short step finishes, and the long one continues elsewhere."""
    async with draining_cluster() as c:
        await c.client(1).start(branches, [[("plain", 3)], [("plain", 12)]], id="job")
        await c.until(lambda: len(EXECUTIONS) == 2)
        await c.client(2).cluster.remove(1)
        assert DRAIN_SECONDS <= await seconds_of(c.until(lambda: 1 not in c.running)) < 11
        assert await c.client(2).get_handle("job").result() == [1, 2]


@pytest.mark.parametrize("why", ["is dead", "has a drain"])
async def test_a_removal_that_does_not_wait(draining_cluster, autojump_clock, why):
    """Nothing waits for a dead node, and an explicit drain also limits the wait for tasks."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        await c.stop(1)
        c.members[1].drain = 1 if why == "has a drain" else None
        await c.start(1)
        await c.settle()
        await start_task(c, 3600)
        if why == "is dead":
            c.kill(1)
        await c.client(2).cluster.remove(1)
        assert await seconds_of(c.until(lambda: 1 not in c.node(2).group.machine.voters)) < 6
        await c.client(2).get_handle("task").terminate()


async def test_a_node_that_stays_after_all_gets_runs_again(draining_cluster, autojump_clock):
    """Its removal from the group is called off while it waits for a task."""
    async with draining_cluster(app=APP_WITH_TASKS) as c:
        run = await start_task(c, 10)
        await c.client(2).cluster.remove_from_group(1, 1)
        await c.until(lambda: c.node(2).group.machine.nodes[1].is_finishing)
        await c.client(2).cluster.add_to_group(1, 1)
        await c.until(lambda: c.node(2).group.machine.candidate_process(1))
        assert (c.owner(run), await run.result()) == (1, 1)


# -- the next call of a stopping node -------------------------------------------------------------


def release(seconds, *, as_child):
    """An app whose workflow has ``seconds`` as the argument of its second call."""

    @fa.workflow(name="deployed")
    async def deployed(is_last: bool) -> int:
        first = await STEPS["plain"](2)
        if is_last:
            return first
        if as_child:
            [second] = await fa.execute_child(branches, [[("plain", seconds)]])
            return second
        return await STEPS["plain"](seconds)

    return fa.App([deployed, branches], queues=[QUEUE])


@pytest.mark.parametrize("as_child", [False, True])
@pytest.mark.parametrize("size", [1, 3])
async def test_a_stopping_node_leaves_the_next_call_to_the_new_code(
    tmp_path, autojump_clock, size, as_child
):
    """It records the result of the running step, and still ends a run that has no further call."""
    EXECUTIONS.clear()
    async with cluster(tmp_path, release(0.1, as_child=as_child), size) as c:
        await c.stop()
        for member in c.members.values():
            member.drain = None
        await c.start()
        await c.settle()
        await c.client(1).start("deployed", False, id="continues")
        await c.client(1).start("deployed", True, id="ends")
        await c.until(lambda: len(EXECUTIONS) == 2)
        machine = c.node(1).group.machine
        await c.stop()
        still_open = {run.workflow_id for run in machine.runs.values()}
        assert still_open & {"continues", "ends"} == {"continues"}
        await c.start(app=release(0.2, as_child=as_child))
        with trio.fail_after(20):
            assert await c.client(1).get_handle("continues").result() == 1
        assert list(EXECUTIONS.values()) == [1, 1, 1]
