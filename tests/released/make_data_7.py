"""Makes the fixtures of data format 7. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 7. Its clusters are like those of ``make_data_6.py``. A third cluster
is restored from the backup of the first.
"""

import json
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from unittest.mock import patch

import httpx
import trio
import trio.testing

import flowactor as fa
from flowactor.backups.catalog import find_backup
from flowactor.backups.restore import restore_backup
from flowactor.client.exports import ExportedHistory
from flowactor.cluster.attempts.flight_recorder import FlightRecorder
from flowactor.cluster.group.compaction import Compaction
from flowactor.codec import records
from flowactor.extending import OutboxReport, encode_value, report_outbox
from flowactor.identity import slot_of
from flowactor.limits import ACTOR_HISTORY_ROWS, NANOSECONDS, SUSPICION_MAX
from flowactor.machine.operations import Suspect
from flowactor.storage import DirectoryDisk
from flowactor.stores import open_store
from flowactor.testing import check_deployment
from tests.cluster.harness import InlineDisk, SeededEntropy
from tests.released import make_data_2 as base
from tests.released import make_data_6
from tests.released import workflows_v7 as v7
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.opening import DATA, KEYS, LaterClock
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, Listener, Parcel, book

OUTCOMES: dict[str, object] = {}
"""What ``workflows_v7.conclude`` has returned in each cluster."""


class Cluster(make_data_6.Cluster):
    def __init__(self, folder: Path, size: int) -> None:
        super().__init__(folder, size)
        self.app = v7.APP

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
        async with fa.Node(self.app, config, world):
            await stop.wait()

    def skip(self, hours: int) -> None:
        """Let time pass while no node is running."""
        self.clock = LaterClock(self.clock.now_ns() + hours * HOUR * NANOSECONDS)

    @asynccontextmanager
    async def serving(self, *numbers: int) -> AsyncIterator[fa.Client]:
        """Run these nodes and a worker."""
        options = {"transport": self.transport(), "clock": self.clock, "entropy": self.entropy}
        async with self.running(*numbers), self.connect() as client:
            await client.status()
            async with fa.Worker(self.app, self.addresses[0], name="darkroom", **options):
                yield client


async def start_first_runs(cluster: Cluster, client: fa.Client) -> None:
    """A day before the rest. About half of these runs then move to a second group."""
    await client.execute(v7.saving, v7.WALLET, 0, id="saved")
    await client.get_actor(v7.Safe, "main").update(v7.Safe.deposit, "ann", v7.WALLET)
    await client.start(v7.orphan, id="orphan")
    ann = client.get_actor(v7.Account, "ann")
    for name in ("old", "reused"):
        await ann.signal(v7.Account.pay, name, id=name)
    await ann.signal(v7.Account.pay, "bounced")
    await client.get_actor(v7.Account, "bob").update(v7.Account.subscribe, "tea", id="reused")
    gone = client.variable("gone", int)
    await gone.set(1)
    await gone.set(2)
    await gone.delete()
    nodes = [node.node for node in (await client.status()).nodes]
    await client.cluster.create(nodes)
    await base.balanced(client)
    await client.cluster.move([*map(slot_of, ("billing", "saved", "gone", "broken"))], 2)
    await client.cluster.move([*map(slot_of, ("Account/ann", "fork", "lent"))], 1)
    await base.balanced(client)
    keys = cluster.folder / KEYS if len(nodes) > 1 else None
    await check_deployment(v7.APP, client, keys=keys)


async def start_last_runs(client: fa.Client) -> None:
    """Steps that are in progress when the nodes end, reused ids, and repairs."""
    await client.start(v7.saving, v7.WALLET, HOUR, id="saving")
    await client.start(v7.charge.run, "slow", id="charging")
    await client.start(v7.survey.run, ["who", "what", "where"], id="surveying")
    await client.start(v7.lent.run, id="lent")
    await client.start(v7.catching, id="catching")
    billing = await client.start(v7.Billing.run, True, id="billing")
    await trio.sleep(1)
    await billing.signal(v7.Billing.tip, "slow tip", id="tip")
    await billing.signal(v7.Billing.tip, "tip without an id")
    await billing.update(v7.Billing.add, "fee", id="fee")
    ann, bob = (client.get_actor(v7.Account, key) for key in ("ann", "bob"))
    await ann.signal(v7.Account.pay, "reused", id="reused")
    await ann.redeliver()
    for _ in range(ACTOR_HISTORY_ROWS):  # old answers are deleted together with old rows
        await bob.update(v7.Account.poke)
    await bob.update(v7.Account.subscribe, "jam", id="reused")
    await trio.sleep(1)
    await bob.signal(v7.Account.pay, "slow")
    await client.execute(book.run, "stranger", id="taken")
    await (await client.start(v7.adopting, "taken", id="adopting")).wait()
    await (await client.get_handle("adopting").fork()).wait()
    await (await client.start(Parcel.run, True, 0, id="broken")).wait()
    await (await client.get_handle("broken").fork(id="fork")).wait()
    await (await client.start(Listener.run, id="late", timeout=1)).wait()
    with suppress(fa.UnknownWorkflowType):
        await client.start("Nothing")


def blaming(run_id: str) -> Any:
    """Let starting nodes report that this run has killed them. ``make_data_2.py`` really does."""
    reported = set()
    suspect = Suspect(run_id, "", SUSPICION_MAX)
    return patch.multiple(
        FlightRecorder,
        suspects=lambda self, group: () if (self, group) in reported else (suspect,),
        reported=lambda self, group: reported.add((self, group)),
    )


async def send_json(client: fa.Client) -> None:
    """Requests with idempotency keys and fingerprints."""
    site = httpx.ASGITransport(fa.web.api(client, v7.APP))
    async with httpx.AsyncClient(transport=site, base_url="http://shop.test") as http:
        for path, body in v7.REQUESTS.items():
            answer = await http.post(path, json=body, headers={"Idempotency-Key": "once"})
            assert answer.is_success or "slow" in str(body), answer.text


async def store_values(cluster: Cluster, client: fa.Client) -> None:
    blobs = fa.Blobs(cluster.folder / "blobs")
    await client.variable("wallet", v7.Wallet).set(v7.WALLET)
    labeled = v7.Labeled("tea")
    labeled.label = "sold"
    await client.variable("labeled", v7.Labeled).set(labeled)
    await client.variable("blob", fa.Blob[v7.Wallet]).set(await blobs.put(v7.WALLET))
    await client.variable("encoded", bytes).set(encode_value(v7.WALLET, v7.Wallet))
    now = cluster.clock.now_ns() / NANOSECONDS
    await report_outbox(client, "shop", OutboxReport(3, now - 5, 1, "NotFound"), now)
    await trio.sleep(REST_SECONDS)
    await client.backup(cluster.folder / "backups", blobs=blobs)


async def make(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    """One node with its whole logs, or three with logs that were cut. Node 3 misses the second
    day and the rotation of the key. The files of the others are taken while they run.
    """
    cluster, nodes = Cluster(folder, size), range(1, size + 1)
    if size > 1:
        cluster.use_key("k1")
    async with cluster.serving(*nodes) as client:
        await start_first_runs(cluster, client)
        lethal = await client.start(Listener.run, id="lethal")
        await trio.sleep(REST_SECONDS)
    cluster.skip(hours=25)
    cluster.app = v7.APP_WITHOUT_ORPHAN
    if size > 1:
        cluster.use_key("k2")
    with blaming(lethal.run_id):
        async with cluster.serving(*nodes[:2]) as client:
            await trio.sleep(30)
            await start_last_runs(client)
            await send_json(client)
            await store_values(cluster, client)
            histories = await pack(cluster, client, name)
    if size == 1:
        await make_restored(cluster)
    cluster.skip(hours=1)
    Outside.ready = True
    async with cluster.serving(*nodes) as client:
        OUTCOMES[name] = await v7.conclude(client)
    Outside.ready = False
    return histories


async def make_restored(original: Cluster) -> None:
    """A cluster that knows that it was restored. It has a backup of its own."""
    with TemporaryDirectory(dir=original.folder.parent) as path:
        cluster, store = Cluster(Path(path), 1), open_store(original.folder / "backups")
        cluster.clock, cluster.app = original.clock, original.app
        cluster.entropy = SeededEntropy("restored")
        shutil.copytree(original.folder / "blobs", cluster.folder / "blobs")
        with closing(DirectoryDisk(cluster.folder / "node-1")) as disk:
            settings = {"entropy": cluster.entropy, "now_ns": cluster.clock.now_ns()}
            backup = find_backup(store, None)
            restore_backup(store, backup, disk, address=cluster.addresses[0], **settings)
        async with cluster.serving(1) as client:
            await trio.sleep(30)
            blobs = fa.Blobs(cluster.folder / "blobs")
            await client.backup(cluster.folder / "backups", blobs=blobs)
            await pack(cluster, client, "restored")
        with (original.folder / "frames-all").open("a") as frames:
            frames.write((cluster.folder / "frames-all").read_text())


async def pack(cluster: Cluster, client: fa.Client, name: str) -> list[ExportedHistory]:
    """Write the archive, with what the nodes say of all runs. Returns the histories."""
    await trio.sleep(REST_SECONDS)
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
    histories = [await run.export() for run in handles if not run.id.startswith(v7.ACTORS)]
    base.pack_folder(cluster.folder, f"{name}.tar.xz")
    return histories


async def in_time(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    with trio.fail_after(600):
        return await make(folder, name, size)


def make_script() -> None:
    """The folder of a script that was killed, with the script."""
    with TemporaryDirectory() as path:
        shutil.copy(Path(__file__).with_name("script_v7.py"), path)
        ended = subprocess.run([sys.executable, "script_v7.py", "then"], cwd=path, check=False)
        assert ended.returncode == 7
        base.pack_folder(Path(path), "script.tar.xz")


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "7"
    histories, frames = [], []
    for name, size in (("one", 1), ("three", 3)):
        with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as path:
            clock = trio.testing.MockClock(autojump_threshold=0)
            histories += trio.run(in_time, Path(path), name, size, clock=clock)
            frames += map(bytes.fromhex, Path(path, "frames-all").read_text().split())
    base.write("histories.jsonl.xz", b"".join(history.to_bytes() for history in histories))
    lines = (frame.hex().encode() + b"\n" for frame in base.chosen(frames))
    base.write("frames.txt.xz", b"".join(lines))
    (base.DATA / "outcomes.json").write_text(json.dumps(OUTCOMES, indent=1) + "\n")
    make_script()


if __name__ == "__main__":
    main()
