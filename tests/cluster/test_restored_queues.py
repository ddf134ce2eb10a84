"""A restore keeps the order of a serial queue, and frees the slots of the runs that it has lost."""

import shutil
from itertools import count

import pytest
import trio

import flowactor as fa
from flowactor.backups.catalog import find_backup
from flowactor.identity import QUEUE_TYPE, slot_of
from flowactor.levels import RESTORED_QUEUES
from flowactor.placement.operations import ChangeSettings, CreateGroup, MoveSlots
from flowactor.stores import MemoryStore, open_store
from flowactor.transport.memory import MemoryNetwork
from tests.backups.restoring import new_node, restore
from tests.cluster.harness import InlineDisk, cluster
from tests.cluster.restoring import run_restore
from tests.features.messages.conftest import add_group
from tests.released.recordings import recording

QUEUES = [fa.Queue(f"serial-{number}", concurrency=1) for number in range(6)]
DONE = {}
IS_RESTORED = []


@fa.step
async def job(queue: str, number: int) -> None:
    if not IS_RESTORED:
        await trio.sleep_forever()
    DONE.setdefault(queue, []).append(number)


@fa.workflow
async def queued_step(queue: str, number: int) -> None:
    await job.options(queue=queue)(queue, number)


APP = fa.App([job, queued_step], queues=QUEUES)


@pytest.fixture(autouse=True)
def _reset():
    DONE.clear()
    IS_RESTORED.clear()


@recording(APP, level=RESTORED_QUEUES - 1)
async def backup_of_busy_queues(c):
    await add_group(c)
    for number in range(3):
        for queue in QUEUES:
            await c.client(1).start(job.run, queue.name, number, queue=queue)
    await trio.sleep(1)
    store = open_store(c.members[1].folder / "backups")
    store.blocks = False  # virtual time would run ahead of a thread
    await c.client(1).backup(store)


@pytest.mark.long
@pytest.mark.parametrize("is_old", [True, False])
async def test_serial_queues_keep_their_order(tmp_path, autojump_clock, is_old):
    """The job that was running is still the first, also if an older release took the backup."""
    if is_old:
        backup_of_busy_queues.unpack(tmp_path / "old")
    else:
        async with cluster(tmp_path / "old", APP, 1) as c:
            await backup_of_busy_queues.record(c)
    store = open_store(tmp_path / "old" / "backups")
    restore(store, find_backup(store, None), InlineDisk(tmp_path / "1"))
    IS_RESTORED.append(True)
    async with new_node(MemoryNetwork(), tmp_path, 1, APP):
        await trio.sleep(10)
    assert {queue.name: [0, 1, 2] for queue in QUEUES} == DONE


@pytest.mark.long
async def test_a_job_without_code_still_gives_its_slot_back(tmp_path, autojump_clock):
    """Only the time without any node is an exception."""
    store = MemoryStore()
    queue = QUEUES[0]
    async with cluster(tmp_path / "old", APP, 1) as c:
        await c.client(1).start(job.run, queue.name, 0, queue=queue)
        await trio.sleep(1)
        backup = await c.client(1).backup(store)
    restore(store, backup, InlineDisk(tmp_path / "1"))
    async with new_node(MemoryNetwork(), tmp_path, 1, fa.App([], queues=QUEUES)) as node:
        await trio.sleep(10)
        assert (await node.client.queues.describe(queue)).running == 0


@pytest.mark.long
@pytest.mark.parametrize("is_step", [False, True], ids=["runs", "steps"])
async def test_lost_runs_give_their_slots_back(tmp_path, autojump_clock, is_step):
    """A whole group is lost, with a running and a waiting job. The surviving jobs then run."""
    queue = QUEUES[0]
    queue_slot = slot_of(f"{QUEUE_TYPE}/{queue.name}")
    names = (name for n in count() if slot_of(name := f"job-{n}") != queue_slot)
    ids = [next(names) for _ in range(4)]
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await client.manage(ChangeSettings((("automatic", 0), ("balanced", 0))))
        await c.join(APP)
        await trio.sleep(1)
        await client.manage(CreateGroup((2,)))
        await c.until(lambda: 2 in c.node(1).controller.topology.reports)
        await client.manage(MoveSlots((slot_of(ids[0]), slot_of(ids[2])), 2))
        await c.until(lambda: not c.node(1).controller.topology.moves)
        for number, name in enumerate(ids):
            if is_step:
                await client.start(queued_step, queue.name, number, id=name)
            else:
                await client.start(job.run, queue.name, number, id=name, queue=queue)
            await trio.sleep(1)
        await c.stop()
        shutil.rmtree(c.members[2].data)
        run_restore(c.members[1].data)
        IS_RESTORED.append(True)
        await c.start(1)
        await trio.sleep(10)
        assert {queue.name: [1, 3]} == DONE
        view = await c.client(1).queues.describe(queue)
        assert (view.running, view.waiting) == (0, 0)
