"""Makes the fixtures of data format 8. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 8. Its clusters resemble the ones in ``make_data_7.py``. Each of the
three nodes has its own zone. A third cluster is one machine with two real processes.
"""

import json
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
from flowactor.codec import records
from flowactor.extending import deliver
from flowactor.identity import slot_of
from tests.cluster.harness import InlineDisk, SeededEntropy
from tests.processes.nodes import ROOT, NodeProcess
from tests.released import make_data_2 as base
from tests.released import make_data_7
from tests.released import workflows_v8 as v8
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.opening import DATA, KEYS
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import Listener


class Cluster(make_data_7.Cluster):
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
        more = {"keys": self.folder / KEYS, "zone": f"zone-{number}"} if is_three else {}
        data = self.folder / f"node-{number}"
        config = fa.NodeConfig(data=data, listen=address, peers=self.addresses, **more)
        async with fa.Node(self.app, config, world):
            await stop.wait()


async def start_first_runs(client: fa.Client) -> None:
    """A day before the rest. About half of these runs then move to a second group."""
    await client.execute(v8.chatting, [], True, id="chatted")
    await client.start(v8.orphan, id="orphan")
    for number in range(v8.TURNS):
        await client.get_actor(v8.Diary, "ann").update(v8.Diary.write, "calm", id=f"old-{number}")
    await client.cluster.configure(failures=1)
    await client.cluster.create([node.node for node in (await client.status()).nodes])
    await base.balanced(client)
    await client.cluster.move([*map(slot_of, ("chatted", "Diary/ann", "fanned-2", "payroll"))], 2)
    await client.cluster.move([*map(slot_of, ("fanning", "fanned-1", "fanned-3", "retry"))], 1)
    await base.balanced(client)


async def start_last_runs(client: fa.Client) -> None:
    await client.start(v8.chatting, [], True, id="chatting")
    await client.start(v8.draft.run, id="drafting")
    await client.get_actor(v8.Diary, "ann").update(v8.Diary.write, None, id="new")
    await client.start(v8.shipping, "ann", "bob", v8.Speed.FAST, v8.Vat.FULL, id="shipping")
    await client.queues.change(v8.CRM, key="vip", per_key=10, rate_per_key=fa.Rate(50, per=1))
    await client.start(v8.syncing, "acme", id="syncing")
    await client.start(v8.backing_off, id="throttled")
    await client.start(v8.fanning, id="fanning", queue=v8.LINE)
    await client.start(v8.publishing, id="publishing")
    with fa.context(tenant="acme"):
        await (await client.start(v8.payroll, id="payroll")).wait()
        await (await client.start(v8.booking, id="booking")).wait()
    await client.get_handle("payroll").fork(id="retry")
    await (await client.start(Listener.run, id="late", timeout=1)).wait()
    await client.start(Listener.run, id="cancelled")
    await deliver(client, fa.Message.cancel("cancelled"), "once")


async def make(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    """One node with its whole logs, or three with logs that were cut. Node 3 misses the second
    day and the rotation of the key. The files of the others are taken while they run.
    """
    cluster, nodes = Cluster(folder, size), range(1, size + 1)
    cluster.app = v8.APP
    if size > 1:
        cluster.use_key("k1")
    async with cluster.serving(*nodes) as client:
        await start_first_runs(client)
        await trio.sleep(REST_SECONDS)
    cluster.skip(hours=25)
    cluster.app = v8.APP_WITHOUT_ORPHAN
    if size > 1:
        cluster.use_key("k2")
    async with cluster.serving(*nodes[:2]) as client:
        await trio.sleep(30)
        await start_last_runs(client)
        await trio.sleep(REST_SECONDS)
        await client.backup(folder / "backups")
        return await pack(cluster, client, name)


async def pack(cluster: Cluster, client: fa.Client, name: str) -> list[ExportedHistory]:
    """Write the archive, with what the nodes say of all runs. Returns the histories."""
    await trio.sleep(REST_SECONDS)
    handles = [client.get_handle(run.workflow_id, run.run_id) async for run in client.select()]
    facts = {
        "addresses": cluster.addresses,
        "cluster": records.encode(await client.status()).hex(),
        "runs": [records.encode(await run.describe()).hex() for run in handles],
        "now_ns": cluster.clock.now_ns(),
        "variables": {},
        "session": {},
    }
    (cluster.folder / "facts.json").write_text(json.dumps(facts, indent=1))
    left_out = ("Diary/", "chat") if name == "three" else "Diary/"  # encrypted chats take megabytes
    histories = [await run.export() for run in handles if not run.id.startswith(left_out)]
    base.pack_folder(cluster.folder, f"{name}.tar.xz")
    return histories


def make_cores(folder: Path) -> None:
    """A machine that was stopped, with runs that wait in the groups of both of its processes."""
    options = ["--data", str(folder / "machine"), "--listen", f"127.0.0.1:{base.PORT}"]
    options += ["--app", "tests.released.workflows_v8:APP", "--cores", "2", "--bootstrap"]
    node = NodeProcess(options, folder / "frames-log", cwd=ROOT)

    async def fill() -> None:
        async with fa.connect(node.address) as client:
            await base.balanced(client)
            for number in range(10):
                run = await client.start(Listener.run, id=f"listener-{number}")
                await run.signal(Listener.say, str(number))

    try:
        node.start()
        trio.run(fill)
        assert node.stop() == 0
    finally:
        node.close()
    base.pack_folder(folder, "cores.tar.xz")


def make_script(folder: Path) -> None:
    """The folder of two scripts that were killed, with the scripts."""
    for name, *arguments in (["script_v7.py", "then"], ["script_v8.py"]):
        place = folder / name.removesuffix(".py")
        place.mkdir()
        shutil.copy(Path(__file__).with_name(name), place)
        command, environment = [sys.executable, name, *arguments], os.environ | {"WHEN": "then"}
        assert subprocess.run(command, cwd=place, env=environment, check=False).returncode == 7
    base.pack_folder(folder, "script.tar.xz")


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "8"
    histories, frames = [], []
    for name, size in (("one", 1), ("three", 3)):
        with TemporaryDirectory(dir=MEMORY if MEMORY.is_dir() else None) as path:
            clock = trio.testing.MockClock(autojump_threshold=0)
            histories += trio.run(make, Path(path), name, size, clock=clock)
            frames += map(bytes.fromhex, Path(path, "frames-all").read_text().split())
    base.write("histories.jsonl.xz", b"".join(history.to_bytes() for history in histories))
    lines = (frame.hex().encode() + b"\n" for frame in base.chosen(frames))
    base.write("frames.txt.xz", b"".join(lines))
    for make_other in (make_cores, make_script):
        with TemporaryDirectory() as path:
            make_other(Path(path))


if __name__ == "__main__":
    main()
