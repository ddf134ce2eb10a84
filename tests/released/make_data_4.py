"""Makes the fixtures of data format 4. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 4.

The nodes have real directories, and run in this process, in virtual time and over links in memory.
"""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import trio
import trio.testing

import flowactor as fa
from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.runs.message_delivery import Courier
from flowactor.codec import records
from flowactor.identity import slot_of
from flowactor.limits import NANOSECONDS
from flowactor.transport.memory import MemoryNetwork, MemoryTransport
from tests.cluster.harness import InlineDisk, SeededEntropy
from tests.released import make_data_2 as base
from tests.released import make_runs_4 as runs
from tests.released.opening import DATA, LaterClock
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import APP

MEMORY = Path("/dev/shm")
"""Where syncs of files cost no time."""
REST_SECONDS = 5
"""After that time every run waits, carts are idle, and the state files are written."""


class Cluster:
    """The nodes of one cluster. All that they and their clients send is recorded."""

    def __init__(self, folder: Path, size: int) -> None:
        self.folder = folder
        self.addresses = tuple(f"127.0.0.1:{base.PORT + n}" for n in range(1, size + 1))
        self.network = MemoryNetwork()
        self.entropy = SeededEntropy(size)
        self.clock = LaterClock(int(runs.MIDNIGHT.timestamp() + 10) * NANOSECONDS)

    def transport(self, *address: str) -> Any:
        inner = MemoryTransport(self.network, *address)
        return base.Recorder(self.folder / "frames-all", inner=inner)

    async def serve(self, number: int, stop: trio.Event) -> None:
        address = self.addresses[number - 1]
        world = fa.World(
            clock=self.clock,
            entropy=SeededEntropy((self.addresses, number, self.clock.now_ns())),
            transport=self.transport(address),
            disk=InlineDisk,
            compaction=base.SHORT_LOG if len(self.addresses) > 1 else Compaction(),
            pace=lambda: base.SMALL_CHUNKS,
        )
        data = self.folder / f"node-{number}"
        config = fa.NodeConfig(data=data, listen=address, peers=self.addresses)
        async with fa.Node(APP, config, world):
            await stop.wait()

    @asynccontextmanager
    async def running(self, *numbers: int) -> AsyncIterator[None]:
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            for number in numbers:
                nursery.start_soon(self.serve, number, stop)
            yield
            stop.set()

    def connect(self) -> Any:
        return fa.connect(self.addresses[0], transport=self.transport(), entropy=self.entropy)


async def fill(client: fa.Client) -> None:
    """Some of the first runs move to a second group. Parents and children are in both."""
    await runs.start_actors(client)
    await runs.start_filed(client)
    nodes = [node.node for node in (await client.status()).nodes]
    await client.cluster.create(nodes)
    await base.balanced(client)
    await client.cluster.move([*map(slot_of, ("parent", "left-last", "undelivered"))], 1)
    await client.cluster.move([*map(slot_of, ("parent-last", "left", "unreached"))], 2)
    await base.balanced(client)
    if len(nodes) > 1:  # the client's node leads neither group, so all goes over the network
        await client.cluster.transfer(1, 2)
        await client.cluster.transfer(2, 3)
    await runs.start_families(client)
    await runs.start_talks(client)
    await runs.start_queued(client)


async def make_one(folder: Path) -> list[Any]:
    """One node with two groups and their whole logs, stopped in good order."""
    cluster = Cluster(folder, 1)
    async with cluster.running(1), cluster.connect() as client:
        await fill(client)
        await runs.start_repaired(client)
        histories = await keep_facts(cluster, client)
    base.pack_folder(folder, "one.tar.xz")
    return histories


async def make_three(folder: Path) -> list[Any]:
    """Three nodes with two groups and logs that were cut. Node 3 was stopped and lags. The files of
    the others are taken while they run, as a kill would leave them.
    """
    cluster = Cluster(folder, 3)
    async with cluster.running(1, 2):
        async with cluster.running(3), cluster.connect() as client:
            await fill(client)
        async with cluster.connect() as client:
            await runs.start_repaired(client)
            histories = await keep_facts(cluster, client)
        base.pack_folder(folder, "three.tar.xz")
    return histories


async def keep_facts(cluster: Cluster, client: fa.Client) -> list[Any]:
    """What the nodes say of their runs, beside their directories. Returns the histories."""
    await trio.sleep(REST_SECONDS)
    patch.object(Courier, "is_busy", new=False).start()  # from now on messages stay on their way
    await runs.start_undelivered(client)
    await trio.sleep(REST_SECONDS)
    found = [run async for run in client.select()]
    found += [run async for run in client.select(type="flowactor.Bulk")]
    handles = [client.get_handle(run.workflow_id, run_id=run.run_id) for run in found]
    views = [await run.describe() for run in handles]
    views.sort(key=lambda run: not run.repair.replaced_by)  # the current run of an id comes last
    facts = {
        "addresses": cluster.addresses,
        "cluster": records.encode(await client.status()).hex(),
        "runs": [records.encode(view).hex() for view in views],
        "now_ns": cluster.clock.now_ns(),
        "variables": {},
        "session": {},
    }
    (cluster.folder / "facts.json").write_text(json.dumps(facts, indent=1))
    return [await run.export() for run in handles if not run.id.startswith("Cart/")]


async def in_time(make: Any, folder: Path) -> list[Any]:
    with trio.fail_after(300):
        return await make(folder)


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "4"
    histories, frames = [], []
    for make in (make_one, make_three):
        with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as temporary:
            clock = trio.testing.MockClock(autojump_threshold=0)
            histories += trio.run(in_time, make, Path(temporary), clock=clock)
            patch.stopall()
            frames += map(bytes.fromhex, Path(temporary, "frames-all").read_text().split())
    base.write("histories.jsonl.xz", b"".join(history.to_bytes() for history in histories))
    lines = (frame.hex().encode() + b"\n" for frame in base.chosen(frames))
    base.write("frames.txt.xz", b"".join(lines))


if __name__ == "__main__":
    main()
