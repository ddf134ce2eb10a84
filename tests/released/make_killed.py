"""Makes ``data/killed/N.tar.xz`` for each data format that has none, with the archived releases.

Run ``python -m tests.released.make_killed``. Each stage runs in a process of its own, which imports
the release and its harness. So this module imports ``flowactor`` only for what every release has.
"""

import json
import shutil
import sys
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
import trio.testing

import flowactor as fa
from tests.cluster.harness import Cluster, InlineDisk, SeededEntropy
from tests.released import workflows_killed as workflows
from tests.released.packing import pack, run_with_release
from tests.released.releases import HERE, LATEST_FORMAT, RELEASES
from tests.released.workflows_killed import Family, Ledger, Probing, Rounds, Seat, Seating

BACKUPS = 6
"""The first level whose release can take a backup."""
LEDGERS = [f"ledger-{number}" for number in range(4)]


def release_for(level: int) -> str:
    """The first release that knows this level."""
    return next(version for version, release in RELEASES.items() if release["level"] >= level)


def new_cluster(nursery: trio.Nursery, folder: Path, level: int, seed: int) -> Cluster:
    options = {"level": level} if level > 1 else {}
    return Cluster(nursery, folder, workflows.app(level), 3, seed=seed, **options)


async def add_numbers(client: fa.Client, numbers: range) -> None:
    for number in numbers:
        for name in LEDGERS:
            await client.get_handle(name).signal("add", number)


async def make_refused_requests(client: fa.Client) -> None:
    """The text of a refusal is replicated state, and depends on the level."""
    with suppress(fa.FlowactorError):
        await client.get_handle("Cart/nobody").signal("add", 1)
    with suppress(fa.FlowactorError):
        await client.start("Ledger", version=7)
    await client.start(Seating.run, 1, id="with/slash")


async def add_late(ledger: fa.WorkflowHandle, gap: int) -> None:
    for _ in range(gap):
        await trio.lowlevel.checkpoint()
    with suppress(fa.AlreadyClosed):
        await ledger.signal("add", 1)


async def race_with_ends(client: fa.Client) -> None:
    """With some gap, a signal arrives while its run is ending."""
    for gap in range(0, 40, 5):
        ledger = await client.start(Ledger.run, id=f"crowded-{gap}")
        await trio.sleep(0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(ledger.signal, "add", -1)
            nursery.start_soon(add_late, ledger, gap)


async def use_queues_and_forks(client: fa.Client, level: int) -> None:
    await client.start(Ledger.run, id="holder", queue="full")
    await client.debounce(Seating.run, 1, id="typing", quiet=0.1, queue="full")
    await trio.sleep(1)
    await client.debounce(Seating.run, 2, id="typing", quiet=0.1, queue="full")
    family = await client.start(Family.run, id="family")
    await family.wait()
    await (await family.fork()).wait()
    if level >= 5:
        queued = await client.start(Seating.run, 1, id="imported", queue="line")
        await queued.wait()
        history = await queued.export()
        await queued.delete()
        await trio.sleep(2)
        await client.import_run(history)


async def start_runs(client: fa.Client, level: int) -> list[str]:
    """Returns the ids of the runs that wait to be released."""
    names = [name for name, first in workflows.FIRST_LEVELS.items() if first <= level]
    for name in names:
        await client.start(Probing.run, name, id=name)
    if level >= 4:
        names.append((await client.start(Rounds.run, Seat(1, 2), id="rounds")).id)
    return names


async def kill_under_load(folder: Path, level: int, facts: dict) -> None:
    """Leave the directories of three killed nodes, and that of node 1 after it has caught up."""
    async with trio.open_nursery() as nursery:
        c = new_cluster(nursery, folder / "live", level, seed=1)
        await c.start()
        await c.settle()
        await trio.sleep(5)
        client = c.client(1)
        await client.cluster.create([1, 2, 3])
        await trio.sleep(30)
        assert not (await client.status()).moves
        for name in LEDGERS:
            await client.start(Ledger.run, id=name)
        await race_with_ends(client)
        await client.start(Probing.run, "x" * 40_000, id="large-input")
        if level >= 4:
            await use_queues_and_forks(client, level)
        for group in (1, 2):
            await client.cluster.transfer(group, 1)
        await trio.sleep(3)

        await make_refused_requests(client)
        await add_numbers(client, range(6))
        c.kill(3)
        await trio.sleep(30)  # its runs move to the others, which write their states

        facts["waiting"] = await start_runs(client, level)
        await add_numbers(client, range(6, 12))
        await trio.testing.wait_all_tasks_blocked()
        c.kill(2)
        facts["acknowledged"] = 12
        async with trio.open_nursery() as senders:  # these reach only the log of node 1
            for name in LEDGERS:
                senders.start_soon(client.get_handle(name).signal, "add", 12)
            await trio.testing.wait_all_tasks_blocked()
            shutil.copytree(c.members[1].data, folder / "node-1")
            senders.cancel_scope.cancel()
        await trio.sleep(3)
        c.kill(1)
        await c.dead(1, 2, 3)
    for number, name in ((1, "settled"), (2, "node-2"), (3, "node-3")):
        c.members[number].data.rename(folder / name)
    shutil.rmtree(folder / "live")


async def restart(nursery: trio.Nursery, folder: Path, level: int, *numbers: int) -> Cluster:
    """Start some nodes on copies of the killed directories."""
    c = new_cluster(nursery, folder / "live", level, seed=2)
    for number in numbers:
        shutil.copytree(folder / f"node-{number}", c.members[number].data)
    await c.start(*numbers)
    await trio.sleep(30)
    return c


async def finish_runs(folder: Path, level: int, facts: dict) -> None:
    """Note how the runs end if the release itself continues them."""
    async with trio.open_nursery() as nursery:
        c = await restart(nursery, folder, level, 1, 2, 3)
        run = c.client(1).get_handle
        facts["outcomes"] = {x: await workflows.outcome_of(run(x)) for x in facts["waiting"]}
        await c.stop()
    shutil.rmtree(folder / "live")


async def back_up_under_load(folder: Path, level: int, facts: dict) -> None:
    """Node 3 stays down, so a later release leaves the groups at their level."""
    from flowactor.stores import open_store

    store = open_store(folder / "backups")
    store.blocks = False  # virtual time would run ahead of a thread
    async with trio.open_nursery() as nursery:
        c = await restart(nursery, folder, max(level, BACKUPS), 1, 2)
        async with trio.open_nursery() as load:
            for name in LEDGERS:
                load.start_soon(add_forever, c.client(1).get_handle(name))
            await c.client(2).backup(store)
            load.cancel_scope.cancel()
        await c.stop()
    shutil.rmtree(folder / "live")
    facts["restored"] = await ledgers_of_backup(store, folder / "live", max(level, BACKUPS))
    shutil.rmtree(folder / "live")


async def add_forever(ledger: fa.WorkflowHandle) -> None:
    for number in range(100, 200):
        await ledger.signal("add", number)


async def ledgers_of_backup(store: object, folder: Path, level: int) -> dict[str, list[int]]:
    """What the release itself finds in its backup."""
    from flowactor.backups.catalog import find_backup
    from flowactor.backups.restore import restore_backup

    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, folder, workflows.app(level), 1, seed=3)
        node = c.members[1]
        settings = {"entropy": SeededEntropy(3), "now_ns": node.clock.now_ns()}
        disk = InlineDisk(node.data)
        restore_backup(store, find_backup(store, None), disk, address=node.address, **settings)
        disk.close()
        await c.start()
        ledgers = {name: await workflows.close(c.client(1).get_handle(name)) for name in LEDGERS}
        await c.stop()
    return ledgers


STAGES = {stage.__name__: stage for stage in (kill_under_load, finish_runs, back_up_under_load)}


async def run_stage(stage: str, folder: Path, level: int) -> None:
    path = folder / "facts.json"
    facts = json.loads(path.read_text()) if path.exists() else {}
    await trio.sleep_until(facts.get("seconds", 0))
    with trio.fail_after(600):
        await STAGES[stage](folder, level, facts)
    facts.setdefault("seconds", trio.current_time())
    path.write_text(json.dumps(facts, indent=1))


def make_missing() -> None:
    for level in range(1, LATEST_FORMAT + 1):
        archive = HERE / "data" / "killed" / f"{level}.tar.xz"
        if archive.exists():
            continue
        with TemporaryDirectory() as folder:
            for stage in STAGES:
                version = release_for(max(level, BACKUPS) if "back_up" in stage else level)
                run_with_release(version, __spec__.name, stage, folder, str(level))
            pack(Path(folder), archive)


if __name__ == "__main__":
    if len(sys.argv) == 1:
        make_missing()
    else:
        stage, folder, level = sys.argv[1:]
        clock = trio.testing.MockClock(autojump_threshold=0)
        trio.run(run_stage, stage, Path(folder), int(level), clock=clock)
