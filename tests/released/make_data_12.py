"""Makes the fixtures of data format 12. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 12. Its clusters are like the ones in ``make_data_11.py``, and begin
at level 11. It also saves the states in which a table has rows that are deleted soon afterwards.
"""

import json
import logging
import os
import shutil
import subprocess
import sys
from contextlib import closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
import trio.testing

import flowactor as fa
from flowactor.client.exports import ExportedHistory
from flowactor.codec import records
from flowactor.identity import ACTOR_VERSION
from flowactor.steps.task_wait import TaskWait
from flowactor.storage import DirectoryDisk
from tests.released import make_data_2 as base
from tests.released import make_data_11
from tests.released import workflows_v8 as v8
from tests.released import workflows_v12 as v12
from tests.released.applying import applied, state_of, tables_of
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.opening import DATA, unpack
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v2 import Crowded
from tests.released.workflows_v4 import HOUR
from tests.released.workflows_v5 import Desk, Diary, Shelf

PASSING_TABLES = {
    *("clearings", "failed_backlogs", "fresh_entries", "newcomers", "old_histories"),
    *("queue_turns", "refused_ends", "remains", "wake_outages"),
}


class Cluster(make_data_11.Cluster):
    level = 11

    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(folder, size)
        self.app = v12.APP
        self.nodes: dict[int, fa.Node] = {}

    async def serve(self, number: int, stop: trio.Event) -> None:
        async with self.node(number, self.app, peers=self.addresses) as self.nodes[number]:
            await stop.wait()

    async def host_guest(self) -> None:
        async with self.node(4, self.app, join=self.addresses, leave=True):
            await trio.sleep(30)
        shutil.rmtree(self.folder / "node-4")


async def say(run: fa.WorkflowHandle[list[str]], gap: int) -> None:
    for _ in range(gap):
        await trio.lowlevel.checkpoint()
    with suppress(fa.AlreadyClosed):
        await run.signal(Crowded.say, "word")


async def leave_passing_rows(client: fa.Client) -> None:
    """Cause work that takes several log entries."""
    desk = await client.start(Desk.run, 130, id="desk")
    await trio.sleep(REST_SECONDS)
    await desk.update(Desk.ask)
    shelf = client.get_actor(Shelf, "one")
    await shelf.update(Shelf.fill, 0, 2000)
    await shelf.delete()
    await shelf.update(Shelf.fill, 1900, 1)
    diary = await client.start(Diary.run, 300, id="diary")
    await diary.result()
    await diary.delete()
    greeting = await client.start(v12.greeting, 1600, id="greeting")
    await greeting.result()
    await greeting.delete()
    await trio.sleep(REST_SECONDS)
    await client.get_actor(v12.Grumpy, "one").discard()
    await client.execute(v12.fanning, id="fanning")
    for gap in range(60):  # with some gap, the second word arrives as the run is ending
        crowded = await client.start(Crowded.run, id=f"crowded-{gap}")
        await trio.sleep(0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(say, crowded, 0)
            nursery.start_soon(say, crowded, gap)


async def start_retries(client: fa.Client) -> None:
    """All three retries ask about the key of their charge, and two get an answer."""
    answers = {"asking": None, "kept": "reuse", "renewed": "rerun"}
    for name in answers:
        await (await client.start(v12.ordering, name, id=name)).wait()
    await client.variable("fixed", bool).set(True)
    for name, answer in answers.items():
        retry = await client.get_handle(name).fork(id=f"{name}-retry", keys="keep")
        await trio.sleep(REST_SECONDS)
        assert answer is None or await retry.decide(answer)


async def pack(cluster: Cluster, client: fa.Client, name: str) -> list[ExportedHistory]:
    """Write the archive, with what the nodes say of all runs. Returns the histories."""
    await trio.sleep(REST_SECONDS)
    handles = [client.get_handle(run.workflow_id, run.run_id) async for run in client.select()]
    views = {run: await run.describe() for run in handles}
    facts = {
        "addresses": cluster.addresses,
        "cluster": records.encode(await client.status()).hex(),
        "runs": [records.encode(view).hex() for view in views.values()],
        "now_ns": cluster.clock.now_ns(),
        "variables": {},
        "session": {},
    }
    (cluster.folder / "facts.json").write_text(json.dumps(facts, indent=1))
    histories = [await run.export() for run in handles if views[run].version != ACTOR_VERSION]
    base.pack_folder(cluster.folder, f"{name}.tar.xz")
    return histories


async def make(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    """One node with its whole logs, or three that encrypt, of which node 3 misses a day."""
    cluster = Cluster(folder, size)
    nodes = range(1, size + 1)
    if size > 1:
        cluster.use_key("k1")
    async with cluster.serving(*nodes) as client:
        for number in range(v12.SLEEPERS):
            await client.start(v12.sleeping, id=f"sleeping-{number}", timeout=30 * HOUR)
        await client.start(v12.posting, v12.Address("Oslo"), id="recovered", delay=26 * HOUR)
        await client.debounce(v8.stamp.run, "old", id="expired", quiet=1)
        await trio.sleep(REST_SECONDS)
    cluster.app, cluster.level = v12.BROKEN_APP, 12
    async with cluster.serving(*nodes) as client:
        await trio.sleep(30)
        await client.cluster.create(nodes)
        await base.balanced(client)
        await cluster.host_guest()
        assert (await client.get_handle("recovered").describe()).status is fa.RunStatus.PARKED
        await (await client.start("crediting", id="replaced")).wait()
        if size == 1:
            await leave_passing_rows(client)
        await trio.sleep(REST_SECONDS)
    cluster.skip(hours=25)
    cluster.app = v12.APP
    async with cluster.serving(*nodes[:2]) as client:
        await trio.sleep(30)
        await client.debounce(v8.stamp.run, "new", id="pending", quiet=HOUR)
        await start_retries(client)
        await client.get_handle("replaced").fork(id="replaced-retry", keys="new")
        await client.start(v12.mailing, id="mailing")
        travelling = await client.start(v12.travelling, id="travelling")
        for number in range(4):
            await client.start(v12.TASK, id=f"task-{number}")
        await trio.sleep(REST_SECONDS)
        await client.backup(folder / "backups")
        async with trio.open_nursery() as nursery:
            if size > 1:  # the node keeps its tasks, and hands over its other runs
                node = cluster.nodes[2 if (await travelling.describe()).owner == 1 else 1]
                node.task_wait = TaskWait(600)
                nursery.start_soon(node.drain, 1)
            histories = await pack(cluster, client, name)
            nursery.cancel_scope.cancel()
        return histories


def make_moments(folder: Path) -> None:
    """For each of ``PASSING_TABLES``, a group's state when that table first had a row."""
    disk = DirectoryDisk(unpack("12/one.tar.xz", folder / "one").directory(1))
    missing = set(PASSING_TABLES)
    for group in (0, 1, 2):
        scratch = folder / f"scratch-{group}"
        with closing(state_of(DirectoryDisk(scratch), group)) as state:
            for _ in applied(disk, group, state, state_of(disk, group).applied_index):
                for table in [x for x in tables_of(group) if x in missing and state.scan(x)]:
                    missing.remove(table)
                    state.flush()
                    shutil.copytree(scratch, folder / "moments" / str(group) / table)
    assert not missing, missing
    base.pack_folder(folder / "moments", "moments.tar.xz")


def make_scripts(folder: Path) -> None:
    """The scripts of format 11, a graph that waits for an approval, and a Django project."""
    for name in ("script_v12", "script_v12_django"):
        (folder / name).mkdir()
        script = shutil.copy(Path(__file__).with_name(f"{name}.py"), folder / name)
        command = [sys.executable, Path(script).name]
        subprocess.check_call(command, cwd=folder / name, env=os.environ | {"WHEN": "then"})
    make_data_11.make_scripts(folder)


def main() -> None:
    logging.getLogger("flowactor").setLevel(logging.CRITICAL)  # many messages fail on purpose
    Outside.ready = False
    base.DATA = DATA / "12"
    histories = []
    frames = []
    for name, size in (("one", 1), ("three", 3)):
        with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as path:
            clock = trio.testing.MockClock(autojump_threshold=0)
            histories += trio.run(make, Path(path), name, size, clock=clock)
            frames += map(bytes.fromhex, Path(path, "frames-all").read_text().split())
    base.write("histories.jsonl.xz", b"".join(history.to_bytes() for history in histories))
    lines = (frame.hex().encode() + b"\n" for frame in base.chosen(frames))
    base.write("frames.txt.xz", b"".join(lines))
    for make_other in (make_moments, make_scripts):
        with TemporaryDirectory() as path:
            make_other(Path(path))


if __name__ == "__main__":
    main()
