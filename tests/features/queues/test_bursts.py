"""A burst of starts keeps all groups busy, and the order of a queue keeps its meaning."""

from collections import Counter
from itertools import groupby, permutations
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.identity import QUEUE_TYPE, slot_of
from tests.cluster.harness import OUTSIDE, cluster
from tests.features.messages.conftest import add_group

pytestmark = pytest.mark.long


@fa.step
async def note(name: str) -> None:
    OUTSIDE.bump(name)


# With this rate, the runs begin in the order of their admissions.
APP = fa.App([note], queues=[fa.Queue("q", concurrency=10, rate=fa.Rate(1, per=0.05))])


async def drain(client, names):
    await client.queues.resume("q")
    for name in names:
        await client.get_handle(name).result()
    began = [name for name, _, _ in OUTSIDE.done]
    assert Counter(began) == Counter(list(names))
    return began


@pytest.mark.parametrize("has_keys", [False, True])
async def test_the_groups_of_a_burst_alternate(autojump_clock, tmp_path, has_keys):
    """Each group sends the queue its forty runs in one piece."""
    async with cluster(tmp_path, APP, 1) as c:
        await add_group(c)
        client, names = c.client(1), [f"run-{number}" for number in range(80)]
        await client.queues.pause("q")

        async def start(name):
            await client.start(note.run, name, id=name, queue="q", key=name if has_keys else "")

        async with trio.open_nursery() as nursery:
            for name in names:
                nursery.start_soon(start, name)
        await trio.sleep(1)
        slots = c.node(1).controller.topology.slots
        groups = [slots[slot_of(name)] for name in await drain(client, names)]
        assert len(list(groupby(groups))) > 20


@pytest.mark.parametrize("seed", range(2))
async def test_no_run_overtakes_one_whose_start_had_returned(autojump_clock, tmp_path, seed):
    """Forty callers on two nodes start runs one after another, with any keys and priorities."""
    choices, returned, starts = Random(seed), set(), {}
    async with cluster(tmp_path, APP, 2) as c:
        await add_group(c)
        await c.client(1).queues.pause("q")

        async def caller(number):
            for name in (f"{number}-{each}" for each in range(3)):
                key, priority = choices.choice(["", "", "a", name]), choices.choice([0, 0, 1])
                starts[name] = (key, priority, set(returned))
                client = c.client(choices.choice([1, 1, 2]))
                await client.start(note.run, name, id=name, queue="q", key=key, priority=priority)
                returned.add(name)

        async with trio.open_nursery() as nursery:
            for number in range(40):
                nursery.start_soon(caller, number)
        await trio.sleep(1)
        began = await drain(c.client(1), starts)
    for first, second in permutations(starts, 2):
        key, priority, _ = starts[first]
        other_key, other_priority, earlier = starts[second]
        is_same_line = (key, priority) == (other_key, other_priority)
        if priority > other_priority or (is_same_line and first in earlier):
            assert began.index(first) < began.index(second)


async def test_a_burst_does_not_overtake_a_run_that_joined_before_it(autojump_clock, tmp_path):
    """A report names such a run if its start was resent after a lost answer."""
    async with cluster(tmp_path, APP, 1) as c:
        client, runs = c.client(1), {}
        await client.queues.pause("q")
        for name in ("resent", "early", "second", "first"):
            runs[name] = await client.start(note.run, name, id=name, queue="q")
            await trio.sleep(1)
        began_ns = (await runs["second"].describe()).started_ns
        order = [runs[name].run_id for name in ("first", "second", "resent")]
        await client.get_handle(f"{QUEUE_TYPE}/q").signal("restore_order", order, began_ns)
        assert await drain(client, runs) == ["resent", "early", "first", "second"]


async def test_a_node_stops_during_a_burst(autojump_clock, tmp_path):
    """Starts that still wait for their queue's group report an unknown outcome."""
    errors = []
    async with cluster(tmp_path, APP, 1) as c:
        await add_group(c)
        client = c.client(1)

        async def start(name):
            try:
                await client.start(note.run, name, id=name, queue="q")
            except fa.errors.Unavailable as error:
                errors.append(error)

        await start("first")
        async with trio.open_nursery() as nursery:
            for number in range(40):
                nursery.start_soon(start, str(number))
            await trio.testing.wait_all_tasks_blocked()
            await c.stop()
    assert errors
    assert all(error.outcome_unknown for error in errors)
