"""Runs and leaders are spread over the nodes, and a stopped group does not hold up the others."""

from contextlib import asynccontextmanager
from itertools import count, islice

import pytest
import trio

import flowactor as fa
from flowactor.client.connection import session
from flowactor.extending import without_waiting
from flowactor.identity import slot_of
from flowactor.observability.events import LeaderChanged, OwnerChanged, StepStarted
from flowactor.placement.operations import ChangeSettings
from tests.cluster.harness import OUTSIDE, cluster
from tests.cluster.many_groups import add_groups


@fa.step
async def work() -> None:
    await trio.sleep(0.05)


@fa.step
async def poll() -> None:
    OUTSIDE.bump("poll")


@fa.workflow
async def job(seconds: float = 0) -> None:
    if seconds:
        await fa.sleep(seconds)
    await work()


@fa.workflow
async def quick() -> int:
    return 1


APP = fa.App([job, quick, poll], queues=[fa.Queue(name, concurrency=12) for name in "qrs"])


LATER = [(0, {"queue": "q"}), (0, {"delay": 5}), (5, {})]


def leaders(c):
    groups = ((n, group) for n in c.running for group in c.node(n).groups.values())
    return {group.group: number for number, group in groups if group.is_leader}


@pytest.mark.parametrize(
    ("seconds", "options"),
    [(0, {}), *(pytest.param(*each, marks=pytest.mark.long) for each in LATER)],
)
async def test_a_burst_uses_every_node(autojump_clock, tmp_path, seconds, options):
    """One client starts all runs, which begin at once, from a queue, later, or after a sleep."""
    async with cluster(tmp_path, APP) as c:
        runs = [await c.client(1).start(job, seconds, **options) for _ in range(24)]
        for run in runs:
            await run.result()
        steps = [len(c.seen(StepStarted, number)) for number in c.running]
        assert sum(steps) == 24
        assert min(steps) >= 5, steps
        assert not c.seen(OwnerChanged)


@pytest.mark.long
async def test_leaders_are_spread_again_after_a_rolling_restart(autojump_clock, tmp_path):
    """Each of three nodes leads one of three groups. An operator's transfer is not undone."""
    async with cluster(tmp_path, APP) as c:
        await add_groups(c, (1, 2, 3), (1, 2, 3))
        assert sorted(leaders(c).values()) == [1, 2, 3]
        for number in (1, 2, 3):
            await c.stop(number)
            await c.start(number)
            await trio.sleep(1)
        await trio.sleep(3)
        spread = leaders(c)
        assert sorted(spread.values()) == [1, 2, 3]
        await c.client(1).cluster.transfer(1, spread[2])
        await trio.sleep(1)
        changes = len(c.seen(LeaderChanged))
        await trio.sleep(30)
        assert leaders(c) == spread | {1: spread[2]}
        assert len(c.seen(LeaderChanged)) == changes


@pytest.mark.long
@pytest.mark.parametrize("fault", ["kill", "isolate"])
async def test_a_leader_returns_after_a_failure(autojump_clock, tmp_path, fault):
    """The group's leadership goes back to the node once it has caught up."""
    async with cluster(tmp_path, APP) as c:
        await add_groups(c, (1, 2, 3), (1, 2, 3))
        spread = leaders(c)
        getattr(c, fault)(2)
        await trio.sleep(10)
        c.heal()
        await c.start()
        await trio.sleep(20)
        assert leaders(c) == spread


@asynccontextmanager
async def with_a_stopped_group(tmp_path, app, members, stop):
    """Group 1 is on node 1, which takes the requests. Group 2 has these members, and is stopped."""
    async with cluster(tmp_path, app, 1, seconds=1000) as c:
        await c.client(1).manage(ChangeSettings((("automatic", 0), ("group_size_min", 1))))
        await c.join(app)
        await trio.sleep(1)
        await add_groups(c, members)
        stop(c)
        await trio.sleep(4)
        yield c


def ids_in(c, group):
    slots = c.node(1).controller.topology.slots
    return (name for name in map("run-{}".format, count()) if slots[slot_of(name)] == group)


STOPS = [
    pytest.param((2,), lambda c: c.kill(2), id="dead"),
    pytest.param((2,), lambda c: c.isolate(2), id="frozen", marks=pytest.mark.long),
    pytest.param((1, 2), lambda c: c.kill(2), id="minority", marks=pytest.mark.long),
]


@pytest.mark.long
@pytest.mark.parametrize(("members", "stop"), STOPS)
async def test_a_stopped_group_holds_up_no_other_request(
    autojump_clock, tmp_path, monkeypatch, members, stop
):
    """Its changes fill neither the client's window nor its session, and succeed when it is back."""
    monkeypatch.setattr(session.ClientSession.__init__, "__defaults__", (64,))
    async with with_a_stopped_group(tmp_path, APP, members, stop) as c:
        client = fa.Client(c.client(1)._sender._channel)
        client._sender._small = type(client._sender._small)(16)
        async with trio.open_nursery() as nursery:
            for name in islice(ids_in(c, 2), 20):
                nursery.start_soon(lambda name=name: client.execute(quick, id=name))
            await trio.sleep(0.1)
            with trio.fail_after(2):
                for name in islice(ids_in(c, 1), 70):
                    await client.start(quick, id=name)
            c.heal()
            await c.start()
        assert await client.select(status="completed").count() == 90


@pytest.mark.long
@pytest.mark.parametrize(("members", "stop"), STOPS)
async def test_a_list_that_cannot_be_complete_fails(autojump_clock, tmp_path, members, stop):
    """The error names the group and the node. A run of another group is still found by its id."""
    async with with_a_stopped_group(tmp_path, APP, members, stop) as c:
        client = fa.Client(c.client(1)._sender._channel, request_timeout=3)
        run = await client.start(quick, id=next(ids_in(c, 1)))
        assert await run.result() == 1
        for ask in (client.list, client.select().count):
            with trio.fail_after(3), pytest.raises(fa.Unavailable, match=r"group 2.*reach node 2"):
                await ask()
        with pytest.raises(fa.Unavailable, match="group 2, which is stopped") as refusal:
            await client.start(quick, id=next(ids_in(c, 2)))
        assert not refusal.value.outcome_unknown


@pytest.mark.long
async def test_a_start_does_not_wait_for_a_stopped_queue(autojump_clock, tmp_path):
    """The run exists in its own group, so the outcome is unknown. It begins with the queue."""
    async with with_a_stopped_group(tmp_path, APP, (2,), lambda c: c.kill(2)) as c:
        slots, name = c.node(1).controller.topology.slots, next(ids_in(c, 1))
        queue = next(x for x in "qrs" if slots[slot_of(f"flowactor.Queue/{x}")] == 2)
        with trio.fail_after(1), pytest.raises(fa.Unavailable, match="group 2") as refusal:
            await without_waiting(c.client(1)).start(quick, id=name, queue=queue)
        assert refusal.value.outcome_unknown
        await c.start()
        assert await c.client(1).get_handle(name).result() == 1


@pytest.mark.long
async def test_a_polling_schedule_continues_beside_a_stopped_group(autojump_clock, tmp_path):
    """A stand-in starts its call in the groups that are up, and stops when all are back."""
    call = fa.call(poll.run, attributes={"polling": True})
    app = fa.App([poll], schedules=[fa.Schedule("poll", call, every=5, overlap="buffer_one")])
    async with with_a_stopped_group(tmp_path, app, (2,), lambda c: c.kill(2)) as c:
        await trio.sleep(60)
        before = OUTSIDE.count("poll")
        await trio.sleep(60)
        assert OUTSIDE.count("poll") - before == 12
        await c.start()
        await trio.sleep(60)
        before = OUTSIDE.count("poll")
        await trio.sleep(60)
        assert OUTSIDE.count("poll") - before == 12
