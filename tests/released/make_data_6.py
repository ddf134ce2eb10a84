"""Makes the fixtures of data format 6. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 6. Its clusters are like those of ``make_data_4.py``, but the cluster
of three encrypts and compresses its values.
"""

import json
from datetime import timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio
import trio.testing

import flowactor as fa
from flowactor.client.exports import ExportedHistory
from flowactor.cluster.group.compaction import Compaction
from flowactor.codec import records
from flowactor.identity import slot_of
from flowactor.security.key_file import format_ring
from flowactor.security.keys import KeyRing
from tests.cluster.harness import InlineDisk, SeededEntropy
from tests.released import make_data_2 as base
from tests.released import make_data_4 as clusters
from tests.released import workflows_v6 as v6
from tests.released.make_runs_4 import MIDNIGHT
from tests.released.opening import DATA, KEYS
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, Listener, Trip, book

RING = KeyRing(b"h" * 32).add("k1", b"1" * 32).add("k2", b"2" * 32)


class Cluster(clusters.Cluster):
    def use_key(self, key_id: str) -> None:
        (self.folder / KEYS).touch(0o600)
        (self.folder / KEYS).write_bytes(format_ring(RING.use(key_id)))

    async def serve(self, number: int, stop: trio.Event) -> None:
        address, is_three = self.addresses[number - 1], len(self.addresses) > 1
        world = fa.World(
            clock=self.clock,
            entropy=SeededEntropy((self.addresses, number, self.clock.now_ns())),
            transport=self.transport(address),
            disk=InlineDisk,
            compaction=base.SHORT_LOG if is_three else Compaction(),
            pace=lambda: base.SMALL_CHUNKS,
        )
        sealing = {"keys": self.folder / KEYS, "compress": True} if is_three else {}
        data = self.folder / f"node-{number}"
        config = fa.NodeConfig(data=data, listen=address, peers=self.addresses, **sealing)
        async with fa.Node(v6.APP, config, world):
            await stop.wait()

    def worker(self) -> fa.Worker:
        options = {"transport": self.transport(), "clock": self.clock, "entropy": self.entropy}
        return fa.Worker(v6.APP, self.addresses[0], name="darkroom", **options)


async def start_first_runs(client: fa.Client) -> None:
    """Runs with values of each new form. About half of them then move to a second group."""
    with fa.context(tenant="acme"):
        await client.execute(v6.stamping, v6.invoice(40), 0, id="stamped")
        await client.start(v6.stamping, v6.invoice(40), HOUR, id="stamping")
    await client.execute(book.run, v6.LARGE, id="large")
    await client.execute(v6.grid.run, 3, id="grid")
    plan = await client.start(v6.OldPlan.run, "ann", id="plan")
    await trio.sleep(1)
    for _ in range(2):
        await plan.signal(v6.Plan.note, "once", id="first")
    till, closed = (client.get_actor(v6.Till, key) for key in ("open", "closed"))
    await till.signal(v6.Till.insert, v6.Coin.CENT, False, id="first")
    for _ in range(3):
        await till.signal(v6.Till.insert, v6.Coin.EURO, True)
    await closed.signal(v6.Till.insert, v6.Coin.CENT, False)
    await closed.signal(v6.Till.close)
    await trio.sleep(1)
    nodes = [node.node for node in (await client.status()).nodes]
    await client.cluster.create(nodes)
    await base.balanced(client)
    await client.cluster.move([*map(slot_of, ("plan", "stamping"))], 2)
    await client.cluster.move([*map(slot_of, ("overseeing", "stamped"))], 1)
    await base.balanced(client)
    if len(nodes) > 1:  # the client's node leads neither group, so all goes over the network
        await client.cluster.transfer(1, 2)
        await client.cluster.transfer(2, 3)


async def start_last_runs(cluster: Cluster, client: fa.Client) -> None:
    """Steps that are in progress when the nodes end, and repairs."""
    till = client.get_actor(v6.Till, "open")
    first, second, _ = await till.failed_messages()
    await till.discard(first)
    await till.redeliver(second)
    await client.start(v6.overseeing, "plan", id="overseeing")
    await client.start(v6.throttled.run, id="throttled")
    await client.execute(v6.paying, False, id="paid")
    await client.start(v6.paying, True, id="paying")
    await client.start(v6.inquire.run, False, id="inquiring")
    for name in ("inquired", "inquired-twice"):
        await (await client.start(v6.inquire.run, True, id=name)).wait()
    await (await client.get_handle("inquired-twice").fork()).wait()
    await (await client.start(Trip.run, ["flight"], id="undone")).wait()
    await client.start(Trip.run, ["flight", "hotel"], id="undoing")
    await client.start(Listener.run, id="admitted", queue=v6.GATE, attributes={"queue": "other"})
    await trio.sleep(1)
    await client.start(book.run, "later", id="queued", queue=v6.GATE)
    await client.schedules.backfill(v6.DAILY, MIDNIGHT - timedelta(days=1), MIDNIGHT)
    await client.variable("invoice", v6.Invoice).set(v6.invoice(40))
    async with cluster.worker():
        await client.execute(v6.develop.run, False, id="developed")
        await (await client.start(v6.develop.run, True, id="spoiled")).wait()
        await client.status()
    blobs = fa.Blobs(cluster.folder / "blobs")
    await client.variable("letter", fa.Blob[str]).set(await blobs.put("dear ann"))
    await trio.sleep(clusters.REST_SECONDS)
    await client.backup(cluster.folder / "backups", blobs=blobs)


async def make_one(folder: Path) -> list[ExportedHistory]:
    """One node with two groups and their whole logs. Its files are taken while it runs."""
    cluster = Cluster(folder, 1)
    async with cluster.running(1), cluster.connect() as client:
        await start_first_runs(client)
        histories = await finish(cluster, client)
        base.pack_folder(folder, "one.tar.xz")
    return histories


async def make_three(folder: Path) -> list[ExportedHistory]:
    """Three nodes with logs that were cut. Node 3 lags, and has missed the rotation of the key."""
    cluster = Cluster(folder, 3)
    cluster.use_key("k1")
    async with cluster.running(1, 2):
        async with cluster.running(3), cluster.connect() as client:
            await start_first_runs(client)
        cluster.use_key("k2")
        await trio.sleep(clusters.REST_SECONDS)
        async with cluster.connect() as client:
            histories = await finish(cluster, client)
        base.pack_folder(folder, "three.tar.xz")
    return histories


async def finish(cluster: Cluster, client: fa.Client) -> list[ExportedHistory]:
    """Start the last runs, and write down what the nodes say of all runs. Returns the histories."""
    await start_last_runs(cluster, client)
    await trio.sleep(clusters.REST_SECONDS)
    handles = [client.get_handle(run.workflow_id, run.run_id) async for run in client.select()]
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
    return [await run.export() for run in handles if not run.id.startswith("Till/")]


async def in_time(make: Any, folder: Path) -> list[ExportedHistory]:
    with trio.fail_after(600):
        return await make(folder)


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "6"
    histories, frames = [], []
    for make in (make_one, make_three):
        with TemporaryDirectory(dir=clusters.MEMORY if clusters.MEMORY.is_dir() else None) as path:
            clock = trio.testing.MockClock(autojump_threshold=0)
            histories += trio.run(in_time, make, Path(path), clock=clock)
            frames += map(bytes.fromhex, Path(path, "frames-all").read_text().split())
    base.write("histories.jsonl.xz", b"".join(history.to_bytes() for history in histories))
    lines = (frame.hex().encode() + b"\n" for frame in base.chosen(frames))
    base.write("frames.txt.xz", b"".join(lines))


if __name__ == "__main__":
    main()
