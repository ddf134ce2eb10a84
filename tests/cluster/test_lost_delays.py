"""A queue stops expecting a delayed run that a restore has lost, and keeps expecting all others."""

import shutil
from itertools import count

import pytest
import trio

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.limits import SLOTS
from flowactor.machine.queues import policy
from flowactor.placement.operations import ChangeSettings, CreateGroup
from tests.cluster.harness import Member, cluster
from tests.cluster.restoring import run_restore

pytestmark = pytest.mark.long

BEGUN = []


@fa.step
async def note(name: str) -> None:
    BEGUN.append(name)


APP = fa.App([note], queues=[fa.Queue("jobs", concurrency=1)])


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    """The queue asks soon, and needs several rounds for five runs."""
    monkeypatch.setattr(policy, "AT_ONCE_MAX", 2)
    monkeypatch.setattr(policy, "OVERDUE_SECONDS_MIN", 1)
    BEGUN.clear()


async def split(c, folder):
    """Add node 2 with group 2. Returns the number of the queue's group, and of the other group."""
    await c.client(1).manage(ChangeSettings((("automatic", 0), ("slots_per_move", 128))))
    c.members[2] = Member(2, APP, folder, seed="memory:1")
    await c.start(2)
    await trio.sleep(1)
    await c.client(1).manage(CreateGroup((2,)))
    controller = c.node(1).controller
    await c.until(lambda: list(controller.topology.slots).count(2) == SLOTS // 2)
    await c.until(lambda: not controller.topology.moves)
    home = controller.topology.slots[slot_of("flowactor.Queue/jobs")]
    return home, 3 - home


def ids_in(c, group):
    slots = list(c.node(1).controller.topology.slots)
    return (name for name in map(str, count()) if slots[slot_of(name)] == group)


async def enqueue(client, name, **options):
    await client.start(note.run, name, id=name, queue="jobs", **options)
    return name


@pytest.mark.parametrize(("lost", "key"), [("start", "a"), ("terminate", ""), ("pause", "a")])
async def test_a_restore_does_not_block_the_queue(tmp_path, autojump_clock, caplog, lost, key):
    """An older copy lacks either the runs, or the queue's news that they will not join."""
    async with cluster(tmp_path, APP, 1) as c:
        home, other = await split(c, tmp_path)
        ids = ids_in(c, other)
        older = c.members[other if lost == "start" else home].data

        async def take_copy():
            await c.stop()
            shutil.copytree(older, tmp_path / "copy")
            await c.start()

        survivor = await enqueue(c.client(1), next(ids), key=key, delay=25)
        if lost == "start":
            await take_copy()
        names = [await enqueue(c.client(1), next(ids), key=key, delay=15) for _ in range(5)]
        if lost != "start":
            await take_copy()
            for name in names:
                await getattr(c.client(1).get_handle(name), lost)()
        await trio.sleep(1)
        await c.stop()
        shutil.rmtree(older)
        shutil.copytree(tmp_path / "copy", older)
        run_restore(c.members[1].data, c.members[2].data)
        await trio.sleep(30)
        await c.start()
        await enqueue(c.client(1), "later", key=key)
        await trio.sleep(10)
        assert [survivor, "later"] == BEGUN
        assert caplog.text.count("no longer waits for the delayed run") == len(names)


async def test_late_runs_keep_their_order(tmp_path, autojump_clock, caplog):
    """The queue keeps waiting for runs whose group is down, and ignores outdated answers."""
    async with cluster(tmp_path, APP, 1, waiting_runs=0) as c:
        home, other = await split(c, tmp_path)
        ids = ids_in(c, other)
        names = [await enqueue(c.client(1), next(ids), delay=15 + n / 10) for n in range(5)]
        names.append(await enqueue(c.client(1), next(ids_in(c, home)), delay=17))
        await trio.sleep(10)
        c.kill(other)
        await c.dead(other)
        await trio.sleep(25)
        assert not BEGUN
        await c.start(other)
        await trio.sleep(10)
        assert names == BEGUN
        assert "no longer waits" not in caplog.text


async def test_no_run_waits_for_one_that_is_far_from_due(tmp_path, autojump_clock, caplog):
    """A wrong clock has moved the log time of the queue's group ahead, which is permanent."""
    async with cluster(tmp_path, APP, 1) as c:
        home, other = await split(c, tmp_path)
        ids = ids_in(c, home)
        c.members[home].clock.ahead_seconds = 3600
        first = await enqueue(c.client(home), next(ids))
        await trio.sleep(1)
        c.members[home].clock.ahead_seconds = 0
        delayed = await enqueue(c.client(other), next(ids_in(c, other)), delay=75)
        await trio.sleep(1)
        second = await enqueue(c.client(home), next(ids))
        await trio.sleep(5)
        assert [first, second] == BEGUN
        assert "clocks" in caplog.text
        await trio.sleep(75)
        assert [first, second, delayed] == BEGUN
