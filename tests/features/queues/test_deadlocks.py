"""A run that holds a slot, and waits for a child that needs one."""

import logging
from functools import partial

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import cluster
from tests.features.messages.conftest import add_group
from tests.features.queues.jobs import Job

long = partial(pytest.param, marks=pytest.mark.long)


@fa.workflow
class Boss:
    async def run(self, key: str, how: str = "execute") -> None:
        await fa.sleep(1)
        if how == "execute":
            await fa.execute_child(Job.run, 10, queue="q", key=key)
        elif how == "through a child":
            await fa.execute_child(Boss.run, key)
        elif how == "start":
            await (await fa.start_child(Job.run, queue="q", key=key)).result()
        elif how == "fan out":
            await fa.gather(*(fa.execute_child(Job.run, 5, queue="q") for _ in range(3)))
        else:
            await fa.start_child(Job.run, queue="q", key=key, on_parent_close="abandon")
            await fa.sleep(10)


def start_cluster(tmp_path, **limits):
    return cluster(tmp_path, fa.App([Boss, Job], queues=[fa.Queue("q", **limits)]), 1)


def reports(caplog):
    return [each.getMessage() for each in caplog.records if "deadlocked" in each.getMessage()]


@pytest.mark.parametrize(
    ("limits", "bosses", "stuck"),
    [
        pytest.param({"per_key": 1}, [("a", "a"), ("b", "c")], 1, id="own key"),
        long({"per_key": 1}, [("a", "b"), ("b", "a", "start")], 2, id="each other's key"),
        long({"concurrency": 2}, [("", ""), ("", "", "through a child")], 2, id="all slots"),
        long({"concurrency": 2}, [("", "", "fan out")], 0, id="only busy"),
        long({"per_key": 1}, [("a", "a", "abandon")], 0, id="does not wait"),
    ],
)
async def test_only_a_deadlock_is_reported(autojump_clock, tmp_path, caplog, limits, bosses, stuck):
    """The warning comes once and names the queue. A higher limit ends the deadlock."""
    caplog.set_level(logging.WARNING)
    async with start_cluster(tmp_path, **limits) as c:
        client = c.client(1)
        runs = [
            await client.start(Boss.run, *call, id=f"boss-{number}", queue="q", key=key)
            for number, (key, *call) in enumerate(bosses)
        ]
        await trio.sleep(8)
        assert (await client.queues.describe("q")).deadlocked == stuck
        await client.queues.change("q", **limits)  # the queue looks again
        await trio.sleep(3)
        assert len(reports(caplog)) == bool(stuck)
        assert all("queue q is deadlocked: 'boss-" in text for text in reports(caplog))
        await client.queues.change("q", concurrency=None, per_key=None)
        for run in runs:
            await run.result()
        assert (await client.queues.describe("q")).deadlocked == 0


@pytest.mark.long
async def test_a_deadlock_is_found_through_children_in_other_groups(autojump_clock, tmp_path):
    """Each slot is held by a run whose grandchild waits for one."""
    async with start_cluster(tmp_path, concurrency=8) as c:
        await add_group(c)
        for _ in range(8):
            await c.client(1).start(Boss.run, "", "through a child", queue="q")
        await trio.sleep(8)
        assert (await c.client(1).queues.describe("q")).deadlocked == 8


@pytest.mark.long
async def test_a_deadlock_is_found_across_groups_and_shards(autojump_clock, tmp_path):
    """The parents, their children and the shards of the queue are spread over two groups."""
    async with start_cluster(tmp_path, per_key=1, shards=3) as c:
        await add_group(c)
        for key in "abcdef":
            await c.client(1).start(Boss.run, key, queue="q", key=key)
        await trio.sleep(5)
        assert (await c.client(1).queues.describe("q")).deadlocked == 6
