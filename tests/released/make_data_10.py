"""Makes the fixtures of data format 10. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 10. Its clusters are like the ones in ``make_data_9.py``, but every
waiting run becomes dormant. In the end, node 1 is draining, a move is waiting for a step, and the
disks are nearly full.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import trio
import trio.testing

import flowactor as fa
from flowactor.client.exports import ExportedHistory
from flowactor.cluster.attempts.flight_recorder import FlightRecorder
from flowactor.cluster.group.compaction import Compaction
from flowactor.extending import deliver
from flowactor.identity import slot_of
from flowactor.limits import SUSPICION_MAX
from flowactor.machine.operations import Suspect
from tests.cluster.harness import InlineDisk, SeededEntropy
from tests.released import make_data_2 as base
from tests.released import make_data_7
from tests.released import workflows_v8 as v8
from tests.released import workflows_v10 as v10
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.make_data_8 import pack
from tests.released.make_runs_4 import MIDNIGHT
from tests.released.opening import DATA, KEYS
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR

GIB = 2**30


class FillingDisk(InlineDisk):
    free_bytes = 50 * GIB

    def space(self) -> tuple[int, int]:
        return self.free_bytes, 100 * GIB


class Cluster(make_data_7.Cluster):
    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(folder, size)
        self.app = v10.APP
        self.nodes: dict[int, fa.Node] = {}

    async def serve(self, number: int, stop: trio.Event) -> None:
        address = self.addresses[number - 1]
        is_three = len(self.addresses) > 1
        world = fa.World(
            clock=self.clock,
            entropy=SeededEntropy((self.addresses, number, self.clock.now_ns())),
            transport=self.transport(address),
            disk=FillingDisk,
            compaction=base.SHORT_LOG if is_three else Compaction(),
            pace=lambda: base.SMALL_CHUNKS,
            waiting_runs=0,
        )
        config = fa.NodeConfig(
            data=self.folder / f"node-{number}",
            listen=address,
            peers=self.addresses,
            keys=self.folder / KEYS if is_three else None,
        )
        async with fa.Node(self.app, config, world) as node:
            self.nodes[number] = node
            await stop.wait()


async def start_first_runs(client: fa.Client) -> None:
    """A day before the rest. Some of these runs are dormant when they move to a second group."""
    for number in range(v10.SLEEPERS):
        await client.start(v10.sleeping, 26, id=f"sleeping-{number}")
    await client.start(v10.approving, id="approving")
    await client.start(v10.nagging_twice, id="nagging")
    await client.start(v10.task_call("shop.new"), id="reported-task")
    await trio.sleep(REST_SECONDS)
    await client.cluster.create([node.node for node in (await client.status()).nodes])
    await base.balanced(client)
    in_first_group = ("moved", "released", "suspect", "twice", "twice-retry")
    await client.cluster.move([*map(slot_of, in_first_group)], 1)
    await base.balanced(client)
    moved = await client.start(v10.walking, id="moved")
    await client.cluster.move([*map(slot_of, ("moved", "twice-again"))], 2)
    await base.balanced(client)
    await moved.result()


def sharing_blame(run_id: str) -> Any:
    """Let starting nodes report that this run was one of several suspects of a crash."""
    reported = set()
    suspect = Suspect(run_id, "linger", SUSPICION_MAX, is_shared=True, retrial=1)
    return patch.multiple(
        FlightRecorder,
        suspects=lambda self, group: () if (self, group) in reported else (suspect,),
        reported=lambda self, group: reported.add((self, group)),
    )


async def start_last_runs(client: fa.Client) -> None:
    await client.start(v10.keeping, id="keeping")
    await client.start(v10.recover.run, id="recovering")

    # An outbox repeats a signal after the id has got a new run, which must not receive it.
    earlier = await client.start(v10.OldTab.run, id="tab")
    await deliver(client, v10.OUTBOX_SIGNAL, "row-1")
    await earlier.signal(v10.OldTab.add)
    await earlier.result()
    tab = await client.start(v10.OldTab.run, id="tab", if_closed="replace")
    await deliver(client, v10.OUTBOX_SIGNAL, "row-1")
    await client.execute(v10.tipping, id="tipping")
    await tab.signal(v10.OldTab.add)


async def start_tasks(client: fa.Client) -> None:
    """The last task gets the queue's only slot, because the first two give it back."""
    await client.start(v10.task_call("shop.new"), id="parked-task")
    await client.start(v10.task_call("shop.flaky"), id="flaky-task")
    await client.execute(v10.task_call("shop.plain"), id="finished-task")
    await client.start(v8.stamp.run, "delayed", id="delayed", queue=v10.TASKS, delay=HOUR)
    await client.queues.pause(v10.INDEXING)
    for text in ("first", "second"):
        await client.debounce(v8.stamp.run, text, id="index", quiet=1, queue=v10.INDEXING)
        await trio.sleep(REST_SECONDS)


async def start_retries(client: fa.Client) -> None:
    for name, last in {"failed": "", "closing": "", "short": "bob", "twice": ""}.items():
        run = await client.start(v10.payroll, last, id=name)
        await run.wait()
    await client.get_handle("closing").fork(id="closing-retry", matching="strict")
    await client.get_handle("short").fork(id="short-retry", matching="strict")
    again = await client.get_handle("twice").fork(id="twice-again")
    await again.wait()
    await again.fork(id="twice-retry")


async def make(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    """One node with its whole logs, or three that encrypt, of which node 3 misses a day."""
    cluster = Cluster(folder, size)
    nodes = range(1, size + 1)
    if size > 1:
        cluster.use_key("k1")
    async with cluster.serving(*nodes) as client:
        await start_first_runs(client)
        suspect = await client.start(v10.linger.run, id="suspect")
        await trio.sleep(REST_SECONDS)
    cluster.skip(hours=25)
    if size > 1:
        cluster.use_key("k2")
    with sharing_blame(suspect.run_id):
        async with cluster.serving(*nodes[:2]) as client:
            await trio.sleep(30)
            await start_last_runs(client)
            await start_tasks(client)
            await start_retries(client)
            await trio.sleep(REST_SECONDS)
            await client.cluster.statistics(MIDNIGHT, 24 * HOUR, 2)  # for its frames
            with trio.move_on_after(15):  # some steps never end
                await cluster.nodes[1].drain()
            await client.backup(folder / "backups")
            await client.start(v10.walking, id="released")
            # For 7 seconds, the move waits for the step of "suspect". The other run is released.
            await client.cluster.move([*map(slot_of, ("released", "suspect"))], 2)
            await trio.sleep(1)
            with patch.object(FillingDisk, "free_bytes", GIB // 10):
                return await pack(cluster, client, name)


def make_scripts(folder: Path) -> None:
    """Two scripts have left rows in their outboxes, and one has asked for a decision."""
    executions = [
        ("script_v7.py", "then", 7),
        ("script_v9.py", "first", 1),
        ("script_v9.py", "then", 1),
        ("script_v10.py", "then", 0),
    ]
    for name, when, code in executions:
        place = folder / name.removesuffix(".py")
        place.mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name(name), place)
        arguments = [when] if name == "script_v7.py" else []
        command = [sys.executable, name, *arguments]
        ended = subprocess.run(command, cwd=place, env=os.environ | {"WHEN": when}, check=False)
        assert ended.returncode == code
    base.pack_folder(folder, "script.tar.xz")


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "10"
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
