"""Makes the fixtures of data format 11. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 11. Its clusters are like the ones in ``make_data_10.py``, but they
begin at level 10, and a further node joins and leaves them.
"""

import os
import shutil
import subprocess
import sys
from pathlib import Path
from tempfile import TemporaryDirectory

import trio
import trio.testing

import flowactor as fa
from flowactor.client.exports import ExportedHistory
from flowactor.cluster.group.compaction import Compaction
from tests.cluster.harness import InlineDisk, SeededEntropy
from tests.released import make_data_2 as base
from tests.released import make_data_7, make_data_10
from tests.released import workflows_v8 as v8
from tests.released import workflows_v11 as v11
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.make_data_8 import pack
from tests.released.opening import DATA, KEYS
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR


class Cluster(make_data_7.Cluster):
    level = 10

    def node(self, number: int, app: fa.App, **membership: object) -> fa.Node:
        address = f"127.0.0.1:{base.PORT + number}"
        is_three = len(self.addresses) > 1
        world = fa.World(
            clock=self.clock,
            entropy=SeededEntropy((self.addresses, number, self.clock.now_ns())),
            transport=self.transport(address),
            disk=InlineDisk,
            compaction=base.SHORT_LOG if is_three else Compaction(),
            pace=lambda: base.SMALL_CHUNKS,
            waiting_runs=0,
            level=self.level,
        )
        data = self.folder / f"node-{number}"
        keys = self.folder / KEYS if is_three else None
        return fa.Node(
            app, fa.NodeConfig(data=data, listen=address, keys=keys, **membership), world
        )

    async def serve(self, number: int, stop: trio.Event) -> None:
        async with self.node(number, self.app, peers=self.addresses):
            await stop.wait()

    async def host_guest(self) -> None:
        async with self.node(4, v11.GUEST_APP, join=self.addresses, leave=True):
            await trio.sleep(30)
        shutil.rmtree(self.folder / "node-4")


async def delay_tasks(client: fa.Client, numbers: range) -> None:
    """They fall due ten minutes apart, in the order of their numbers, but start in reverse."""
    for number in reversed(numbers):
        await client.start(v11.TASK, id=f"delayed-{number}", delay=26 * HOUR + 600 * number)


async def start_burst(client: fa.Client) -> None:
    async def start(name: str) -> None:
        await client.start(v8.stamp.run, "burst", id=name, queue=v11.BURSTS)

    await client.queues.pause(v11.BURSTS)
    async with trio.open_nursery() as nursery:
        for number in range(v11.BURST):
            nursery.start_soon(start, f"burst-{number}")


async def start_retries(client: fa.Client) -> None:
    for name in ("kept", "renewed", "bulk", "unresolved"):
        run = await client.start(v11.paying, id=name, attributes={"case": name})
        await run.wait()
    await client.variable("fixed", bool).set(True)
    await client.get_handle("kept").fork(id="kept-retry", keys="keep")
    await client.get_handle("renewed").fork(id="renewed-retry", keys="new")
    assert await client.search("case=bulk @unresolved=true").fork(keys="keep") == 1


async def make(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    """One node with its whole logs, or three that encrypt, of which node 3 misses a day."""
    cluster = Cluster(folder, size)
    nodes = range(1, size + 1)
    if size > 1:
        cluster.use_key("k1")
    cluster.app = v11.FIRST_APP
    async with cluster.serving(*nodes) as client:
        for number in range(v11.SLEEPERS):
            await client.start(v11.sleeping, 2, id=f"sleeping-{number}", timeout=30 * HOUR)
        await delay_tasks(client, range(0, v11.DELAYED, 2))
        await trio.sleep(REST_SECONDS)
    cluster.app, cluster.level = v11.APP, 11
    async with cluster.serving(*nodes) as client:
        await trio.sleep(30)
        await client.cluster.create(nodes)
        await base.balanced(client)
        await cluster.host_guest()
        await delay_tasks(client, range(1, v11.DELAYED, 2))
        await trio.sleep(REST_SECONDS)
    cluster.skip(hours=25)
    async with cluster.serving(*nodes[:2]) as client:
        await trio.sleep(30)
        await client.execute(v8.stamp.run, "retained", id="retained")
        await start_burst(client)
        await start_retries(client)
        await trio.sleep(REST_SECONDS)
        await client.backup(folder / "backups")
        return await pack(cluster, client, name)


def make_scripts(folder: Path) -> None:
    """The scripts of format 10, and an agent that has died in a tool."""
    own_folder = folder / "script_v11"
    own_folder.mkdir()
    script = shutil.copy(Path(__file__).with_name("script_v11.py"), own_folder)
    command = [sys.executable, Path(script).name]
    assert subprocess.call(command, cwd=own_folder, env=os.environ | {"WHEN": "then"}) == 7
    make_data_10.make_scripts(folder)


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "11"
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
