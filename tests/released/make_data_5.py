"""Makes the fixtures of data format 5. Frozen with them: it runs with the code of the commit that
``README.md`` names for format 5. Its clusters are those of ``make_data_4.py``.
"""

import json
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio
import trio.testing
from attrs import evolve

import flowactor as fa
from flowactor.client.exports import ExportedHistory
from flowactor.client.imports import ImportPlan
from flowactor.cluster.protocol.inspection import ReadLogs
from flowactor.codec import records
from flowactor.identity import slot_of
from flowactor.limits import NANOSECONDS
from tests.released import make_data_2 as base
from tests.released import make_data_4 as clusters
from tests.released.opening import DATA, LaterClock
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR, Listener, Parcel, Rounds, book
from tests.released.workflows_v5 import APP, Desk, Diary, Shelf

DAYS = 130
"""Such a diary has more rows than two pieces."""


async def taken_out(run: fa.WorkflowHandle[Any]) -> ExportedHistory:
    await run.wait()
    history = await run.export()
    await run.delete()
    return history


async def begin_import(client: fa.Client, name: str, days: int) -> ExportedHistory:
    """Send all pieces of a diary but the last."""
    history = await taken_out(await client.start(Diary.run, days, id=name))
    plan, rows = ImportPlan(history), 0
    while not (piece := plan.piece(rows)).is_last:
        rows = (await client._sender.change(piece)).rows
    return history


async def move(client: fa.Client, name: str, group: int) -> None:
    await client.cluster.move([slot_of(name)], group)
    await base.balanced(client)


async def import_and_move(client: fa.Client) -> None:
    """A run returns to the group that has an unfinished import of it."""
    nodes = [node.node for node in (await client.status()).nodes]
    await client.cluster.create(nodes)
    await base.balanced(client)
    if len(nodes) > 1:  # the client's node leads neither group, so all goes over the network
        await client.cluster.transfer(1, 2)
        await client.cluster.transfer(2, 3)
    await move(client, "moved", 1)
    history = await begin_import(client, "moved", 2)
    await move(client, "moved", 2)
    await client.import_run(history)
    await move(client, "moved", 1)


async def import_whole(client: fa.Client) -> None:
    """Each run is imported twice. One more finds its id taken."""
    broken = await client.start(Parcel.run, True, 0, id="broken", attributes={"tenant": "acme"})
    await broken.wait()
    stopped = await client.start(Listener.run, id="stopped")
    await stopped.update(Listener.add, "one", id="first")
    await stopped.terminate("it moves")
    kept = fa.Retention(completed=HOUR // 2)
    expiring = await client.start(book.run, "briefly", id="expiring", retention=kept)
    for run in (broken, await broken.fork(), stopped, expiring):
        history = await taken_out(run)
        await client.import_run(history)
        await client.import_run(history)
    older = await taken_out(await client.start(Rounds.run, 0, id="older"))
    await client.import_run(evolve(older, stamps=(), details=None))
    refused = await taken_out(await client.start(book.run, "first", id="taken"))
    await client.execute(book.run, "second", id="taken")
    with suppress(fa.AlreadyExists):
        await client.import_run(refused)
    await stopped.fork(id="fork")
    await client.debounce(book.run, "checked", id="typing", quiet=0.1)
    await client._sender.read(ReadLogs(broken.id, broken.run_id, workflow_type="Parcel"))


async def leave_rows(client: fa.Client, name: str) -> None:
    """A long history is cut, a large collection is dropped, and an actor stays deleted."""
    desk = await client.start(Desk.run, DAYS, id=f"desk-{name}")
    for number in range(3):
        await desk.update(Desk.ask, id=f"question-{number}")
        await trio.sleep(3)
    refilled, deleted = (
        client.get_actor(Shelf, f"{how}-{name}") for how in ("refilled", "deleted")
    )
    for shelf, count in ((deleted, 1), (refilled, 600)):
        await shelf.update(Shelf.fill, 0, count)
        await shelf.delete()
    await refilled.update(Shelf.fill, 500, 1)


async def make_one(folder: Path) -> list[ExportedHistory]:
    """One node with two groups and their whole logs. It was down for a day in between."""
    cluster = clusters.Cluster(folder, 1)
    async with cluster.running(1), cluster.connect() as client:
        await import_and_move(client)
        await begin_import(client, "abandoned", 2)
        await leave_rows(client, "old")
        await trio.sleep(clusters.REST_SECONDS)
    cluster.clock = LaterClock(cluster.clock.now_ns() + 25 * HOUR * NANOSECONDS)
    async with cluster.running(1), cluster.connect() as client:
        await trio.sleep(clusters.REST_SECONDS)
        await client.get_handle("desk-old").update(Desk.ask)
        histories = await finish(cluster, client)
    base.pack_folder(folder, "one.tar.xz")
    return histories


async def make_three(folder: Path) -> list[ExportedHistory]:
    """Three nodes with logs that were cut. Node 3 lags; the others run while they are copied."""
    cluster = clusters.Cluster(folder, 3)
    async with cluster.running(1, 2):
        async with cluster.running(3), cluster.connect() as client:
            await import_and_move(client)
        async with cluster.connect() as client:
            histories = await finish(cluster, client)
        base.pack_folder(folder, "three.tar.xz")
    return histories


async def finish(cluster: clusters.Cluster, client: fa.Client) -> list[ExportedHistory]:
    """The last imports, and what the nodes say of their runs then. Returns the histories."""
    await import_whole(client)
    await leave_rows(client, "new")
    unfinished = await begin_import(client, f"unfinished-{len(cluster.addresses)}", DAYS)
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
    return [unfinished, *[await run.export() for run in handles if "Shelf/" not in run.id]]


async def in_time(make: Any, folder: Path) -> list[ExportedHistory]:
    with trio.fail_after(300):
        return await make(folder)


def main() -> None:
    Outside.ready = False
    base.DATA, clusters.APP = DATA / "5", APP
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
