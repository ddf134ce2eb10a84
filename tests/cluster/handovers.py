"""Workflows whose steps count their executions, and clusters whose nodes drain by default."""

from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

import flowactor as fa
from flowactor.extending import as_job
from flowactor.identity import slot_of
from flowactor.placement.operations import CreateGroup, MoveSlots
from tests.cluster.harness import cluster

EXECUTIONS = Counter()
QUEUE = fa.Queue("limited", concurrency=3)


async def work(seconds: float) -> int:
    EXECUTIONS[fa.step_info().idempotency_key] += 1
    await trio.sleep(seconds)
    return fa.step_info().attempt


STEPS = {
    "plain": fa.step(name="plain")(work),
    "timed": fa.step(name="timed", start_to_close=600)(work),
    "once": fa.step(name="once", at_most_once=True)(work),
    "single": fa.step(name="single", retry=fa.RetryPolicy(maximum_attempts=1))(work),
    "queued": fa.step(name="queued")(work).options(queue=QUEUE),
}


@fa.workflow
async def branches(plan: list[list[tuple[str, float]]]) -> list[int]:
    """Runs chains of steps and sleeps side by side, and returns the attempt of each step."""
    attempts = []

    async def follow(chain):
        for kind, seconds in chain:
            if kind == "sleep":
                await fa.sleep(seconds)
            else:
                attempts.append(await STEPS[kind](seconds))

    await fa.gather(*map(follow, plan))
    return attempts


@fa.workflow
async def task(seconds: float) -> int:
    return await STEPS["plain"](seconds)


APP = fa.App([branches, STEPS["plain"]], queues=[QUEUE])
APP_WITH_TASKS = fa.App([branches, as_job(task, is_task=True)], queues=[QUEUE])


@pytest.fixture
def draining_cluster(tmp_path):
    @asynccontextmanager
    async def start(slots=1000, app=APP, **options):
        EXECUTIONS.clear()
        async with cluster(tmp_path, app, **options) as c:
            await c.stop()
            for member in c.members.values():
                member.drain, member.slots = None, slots
            await c.start()
            await c.settle()
            yield c

    return start


async def start_chain(c, *chain, name="job"):
    """Start a run on node 1, and wait until its first step is executing."""
    before = len(EXECUTIONS)
    run = await c.client(1).start(branches, [list(chain)], id=name)
    await c.until(lambda: len(EXECUTIONS) > before)
    return run


async def seconds_of(awaitable):
    began = trio.current_time()
    await awaitable
    return trio.current_time() - began


def topology(c):
    return c.node(c.running[0]).controller.topology


async def add_group(c):
    await c.client(1).manage(CreateGroup((1, 2, 3)))
    await c.until(lambda: Counter(topology(c).slots)[2] == 512 and not topology(c).moves)


async def move_away(c, names):
    """Begin to move those of these runs that are in the same group as the first."""
    table = topology(c).slots
    source = table[slot_of(names[0])]
    slots = sorted({slot for slot in map(slot_of, names) if table[slot] == source})
    await c.client(1).manage(MoveSlots(tuple(slots), 3 - source))


async def start_task(c, seconds):
    """Start a task on node 1, and wait until it is executing."""
    before = len(EXECUTIONS)
    run = await c.client(1).start(task, seconds, id="task")
    await c.until(lambda: len(EXECUTIONS) > before)
    owners = {
        each.owner
        for group in c.node(1).groups.values()
        for each in group.machine.runs.values()
        if each.workflow_id == "task"
    }
    assert owners == {1}
    return run
