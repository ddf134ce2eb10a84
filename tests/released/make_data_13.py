"""Makes the fixtures of data format 13. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 13. Its clusters are like the ones in ``make_data_12.py``, and begin
at level 12.
"""

import json
import logging
import os
import shutil
import subprocess
import sys
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
import trio.testing

import flowactor as fa
from flowactor.backups.catalog import find_backup
from flowactor.backups.restore import restore_backup
from flowactor.client.exports import ExportedHistory
from flowactor.codec import records
from flowactor.identity import ACTOR_VERSION, slot_of
from flowactor.storage import DirectoryDisk
from flowactor.stores import open_store
from tests.cluster.harness import SeededEntropy
from tests.released import make_data_2 as base
from tests.released import make_data_11
from tests.released import workflows_v13 as v13
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.opening import DATA
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR


class Cluster(make_data_11.Cluster):
    level = 12

    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(folder, size)
        self.app = v13.APP


async def start_repetitions(client: fa.Client) -> None:
    """Two of each kind: an operator has dealt with one, and the other still waits."""
    for name in ("asking", "answered"):
        await client.start(v13.quote.run, id=f"quote-{name}")
        await client.start(v13.booking, id=f"booking-{name}")
        await client.get_actor(v13.Till, name).signal(v13.Till.sell)
    await client.start(v13.reporting, id="reporting")
    await client.start(v13.renaming, id="renaming")
    await trio.sleep(REST_SECONDS)
    await client.variable("fixed", bool).set(True)
    await client.get_actor(v13.Till, "answered").redeliver()
    for name in ("asking", "answered"):
        await client.get_handle(f"booking-{name}").fork(id=f"retry-{name}")
    await client.get_handle("renaming").fork(id="renamed-answered")
    await client.search("type=reporting").begin("fork", at_most=1, despite_parent=True)
    answers = ("quote", "reuse"), ("retry", "rerun"), ("retry", "reuse"), ("renamed", "reuse")
    for name, answer in answers:
        await trio.sleep(REST_SECONDS)
        assert await client.get_handle(f"{name}-answered").decide(answer)


async def start_messages(client: fa.Client, nursery: trio.Nursery) -> None:
    await client.start(v13.noting, "tab", id="noting")
    await client.start(v13.approving, id="approving")
    await client.start(v13.dividing, id="dividing")
    await trio.sleep(REST_SECONDS)
    nursery.start_soon(lambda: client.get_handle("tab").update(v13.Tab.close, id="closing"))


async def start_attempts(client: fa.Client) -> None:
    await client.start(v13.paying, id="paying")
    await client.start(v13.dial.run, id="dialing")
    await client.start(v13.overstaying, id="overstaying")


async def start_tasks(client: fa.Client) -> None:
    """One set of tasks has ended, and another waits in the paused queue."""
    await client.start(fa.call(v13.announce_task), id="prepared")
    await client.execute(v13.enqueue_tasks.run, id="ended-tasks")
    await trio.sleep(REST_SECONDS)
    await client.queues.pause(v13.RENDERS)
    await client.execute(v13.enqueue_tasks.run, id="waiting-tasks")


async def start_cleanup(client: fa.Client) -> None:
    await client.start(v13.seating, id="expiring", timeout=1)
    await client.start(v13.seating, id="overdue", timeout=4 * HOUR)
    cancelled = await client.start(v13.seating, id="cancelled")
    await trio.sleep(1)
    await cancelled.cancel()


async def delay_a_move(client: fa.Client) -> None:
    """The move waits a minute for the stopped step. Then the owner delays it for ten minutes."""
    await client.start(v13.travelling, id="travelling")
    await trio.sleep(REST_SECONDS)
    await client.cluster.move([slot_of("travelling")], 2)
    await trio.sleep(120)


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
    """One node with its whole logs, or three that rotate their key, of which node 3 lags."""
    cluster = Cluster(folder, size)
    nodes = range(1, size + 1)
    if size > 1:
        cluster.use_key("k1")
    async with cluster.serving(*nodes) as client:
        await client.start(v13.linger.run, "resumed", id="interrupted")
        await client.start(v13.old_noting, "tab", id="old-noting")
        await trio.sleep(REST_SECONDS)
    cluster.level = 13
    async with cluster.serving(*nodes) as client:
        await trio.sleep(30)
        await client.start(v13.Tab.run, id="tab")
        await client.cluster.create(nodes)
        await base.balanced(client)
        await client.cluster.move([slot_of("tab"), slot_of("travelling")], 1)
        await client.cluster.move([slot_of("noting")], 2)
        await base.balanced(client)
        if size > 1:
            cluster.use_key("k2")
        await trio.sleep(30)
    cluster.skip(hours=25)
    async with cluster.serving(*nodes[:2]) as client, trio.open_nursery() as nursery:
        await trio.sleep(30)
        if size == 1:
            await delay_a_move(client)
        await start_repetitions(client)
        await start_messages(client, nursery)
        await start_attempts(client)
        await start_tasks(client)
        await start_cleanup(client)
        await trio.sleep(REST_SECONDS)
        await client.backup(folder / "backups")
        histories = await pack(cluster, client, name)
        nursery.cancel_scope.cancel()
    if size == 1:
        await make_restored(cluster)
    return histories


async def make_restored(original: Cluster) -> None:
    """The backup is restored after the timeout of the run "overdue"."""
    original.skip(hours=5)
    with TemporaryDirectory(dir=original.folder.parent) as path:
        cluster, store = Cluster(Path(path), 1), open_store(original.folder / "backups")
        cluster.clock, cluster.level = original.clock, original.level
        cluster.entropy = SeededEntropy("restored")
        with closing(DirectoryDisk(cluster.folder / "node-1")) as disk:
            settings = {"entropy": cluster.entropy, "now_ns": cluster.clock.now_ns()}
            backup = find_backup(store, None)
            restore_backup(store, backup, disk, address=cluster.addresses[0], **settings)
        async with cluster.serving(1) as client:
            await trio.sleep(30)
            await pack(cluster, client, "restored")


def make_repeatable_agent(folder: Path) -> None:
    """The script of format 7 dies in a single attempt, which level 13 would not repeat."""
    source = Path(__file__).with_name("script_v7.py").read_text()
    shutil.rmtree(folder)
    folder.mkdir()
    (folder / "script_v7.py").write_text(source.replace("maximum_attempts=1", "maximum_attempts=2"))
    assert subprocess.call([sys.executable, "script_v7.py", "then"], cwd=folder) == 7


def make_scripts(folder: Path) -> None:
    """The scripts of format 12, one that has retried a call, and one that has tasks."""
    executions = [
        ("script_v12", "then", 0),
        ("script_v12_django", "then", 0),
        ("script_v13", "first", 1),
        ("script_v13", "then", 1),
        ("script_v13_tasks", "then", 0),
    ]
    for name, when, code in executions:
        (folder / name).mkdir(exist_ok=True)
        script = shutil.copy(Path(__file__).with_name(f"{name}.py"), folder / name)
        command = [sys.executable, Path(script).name]
        assert subprocess.call(command, cwd=folder / name, env=os.environ | {"WHEN": when}) == code
    make_data_11.make_scripts(folder)
    make_repeatable_agent(folder / "script_v7")
    base.pack_folder(folder, "script.tar.xz")


def main() -> None:
    logging.getLogger("flowactor").setLevel(logging.CRITICAL)  # many calls fail on purpose
    Outside.ready = False
    base.DATA = DATA / "13"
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
    with TemporaryDirectory() as path:
        make_scripts(Path(path))


if __name__ == "__main__":
    main()
