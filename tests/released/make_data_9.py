"""Makes the fixtures of data format 9. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 9. Its clusters are like the ones in ``make_data_8.py``.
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
from flowactor import node_config
from flowactor.client.exports import ExportedHistory
from flowactor.identity import slot_of
from tests.cluster.harness import InlineDisk
from tests.released import make_data_2 as base
from tests.released import workflows_v8 as v8
from tests.released import workflows_v9 as v9
from tests.released.make_data_4 import MEMORY, REST_SECONDS
from tests.released.make_data_8 import Cluster, pack
from tests.released.opening import DATA
from tests.released.workflows_v1 import Outside


async def start_first_runs(client: fa.Client) -> None:
    """A day before the rest. Some of these runs then move to a second group."""
    await client.start(v9.nagging, id="reported")
    await client.execute(v8.chatting, [], True, id="chatted")
    for number in range(v8.TURNS):
        await client.get_actor(v8.Diary, "ann").update(v8.Diary.write, "calm", id=f"old-{number}")
    await client.cluster.create([node.node for node in (await client.status()).nodes])
    await base.balanced(client)
    await client.cluster.move([*map(slot_of, ("reported", "Diary/ann", "asking", "chat-retry"))], 2)
    await client.cluster.move([*map(slot_of, ("asking-retry", "chat"))], 1)
    await base.balanced(client)


async def start_last_runs(client: fa.Client) -> None:
    await client.start(v8.chatting, [], True, id="chatting")
    await client.get_actor(v8.Diary, "ann").update(v8.Diary.write, None, id="new")
    await client.start(v9.nagging, id="failing")
    await client.start(v9.wrapping, id="wrapping")
    rendering = await client.start(v9.rendering, id="rendering")
    batches = dict.fromkeys(("asking", "reusing", "redoing"), v9.invoicing)
    for name, workflow in {"chat": v9.editing, **batches}.items():
        run = await client.start(workflow, id=name)
        await run.wait()
        await trio.sleep(1)
        await run.fork(id=f"{name}-retry")
    await (repaired := await client.start(v9.stumble.run, id="repaired")).wait()
    await (retry := await repaired.fork()).result()
    await retry.delete()
    await trio.sleep(REST_SECONDS)
    await client.get_handle("reusing-retry").decide("reuse")
    await client.get_handle("redoing-retry").decide("rerun")
    await rendering.pause()


async def import_a_chat(client: fa.Client) -> None:
    """Not with encryption, because the exported values would take megabytes."""
    history = await client.get_handle("chatted").export()
    await client.get_handle("chatted").delete()
    await client.import_run(history)


async def make(folder: Path, name: str, size: int) -> list[ExportedHistory]:
    """One node with its whole logs, or three that encrypt, of which node 3 misses a day."""
    cluster, nodes = Cluster(folder, size), range(1, size + 1)
    cluster.app = v9.APP
    if size > 1:
        cluster.use_key("k1")
    async with cluster.serving(*nodes) as client:
        await start_first_runs(client)
        await trio.sleep(REST_SECONDS)
    cluster.skip(hours=25)
    if size > 1:
        cluster.use_key("k2")
    async with cluster.serving(*nodes[:2]) as client:
        await trio.sleep(30)
        await start_last_runs(client)
        if size == 1:
            await import_a_chat(client)
        await trio.sleep(REST_SECONDS)
        await client.backup(folder / "backups")
        return await pack(cluster, client, name)


def make_scripts(folder: Path) -> None:
    """One script was killed with rows in its outbox. The other one has asked for a decision."""
    executions = [("script_v7.py", "then", 7), *(("script_v9.py", x, 1) for x in ("first", "then"))]
    for name, when, code in executions:
        place = folder / name.removesuffix(".py")
        place.mkdir(exist_ok=True)
        shutil.copy(Path(__file__).with_name(name), place)
        command = [sys.executable, name, *[when] * (name == "script_v7.py")]
        ended = subprocess.run(command, cwd=place, env=os.environ | {"WHEN": when}, check=False)
        assert ended.returncode == code
    base.pack_folder(folder, "script.tar.xz")


def main() -> None:
    Outside.ready = False
    base.DATA = DATA / "9"
    node_config.DirectoryDisk = InlineDisk  # only nodes with that disk keep log lines
    histories, frames = [], []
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
