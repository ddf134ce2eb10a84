"""Makes the fixtures of data format 1. Frozen with them: it runs with the code of commit 9954ed2,
and uses the names of that commit. ``README.md`` says how to run it.

Every node is a process of its own, with a real disk and real sockets on loopback. What each sends
is recorded on its way into the transport.
"""

import io
import json
import lzma
import os
import subprocess
import sys
import tarfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import trio
from attrs import Factory, astuple, define, evolve, frozen

import flowactor as fa
from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.group.sending import Pace
from flowactor.codec import records
from flowactor.errors import FlowactorError
from flowactor.identity import GroupId, slot_of
from flowactor.machine.operations import decode_batch
from flowactor.management.operations import (
    AbortMove,
    MoveMember,
    Placement,
    RemoveMember,
    SetMetadata,
    SetPlacement,
)
from flowactor.ports import Connection
from flowactor.transport.websocket import WebSocketTransport
from tests.released.workflows_v1 import (
    APP,
    CARELESS_APP,
    PATIENCE_SECONDS,
    Approval,
    Delivery,
    Failing,
    Order,
    Orphan,
    Outside,
    Reminder,
    Rewritten,
    basket,
)

DATA = Path(__file__).parent / "data"
PORT = 7450
PATIENCE = 60
SHORT_LOG = Compaction(entries_max=100, trailing_entries=20, held_times_max=1, cache_bytes_max=0)
SMALL_CHUNKS = Pace(chunk_bytes=2048)
SAME_SHAPE_MAX = 2
"""Frames are kept until each shape of a record was seen so often."""
PARKED = ("rewritten", "orphan")


# -- frames ---------------------------------------------------------------------------------------


@define(eq=False)
class Recorder:
    """A transport that keeps what this process sends, and tells ``heard`` what it receives."""

    path: Path
    sent: list[bytes] = Factory(list)
    heard: list[bytes] = Factory(list)
    inner: WebSocketTransport = Factory(WebSocketTransport)

    async def dial(self, address: str) -> Connection:
        return RecordedConnection(self, await self.inner.dial(address))

    async def serve(self, address: str, handler: Any, *, task_status: Any) -> None:
        async def recorded(connection: Connection) -> None:
            await handler(RecordedConnection(self, connection))

        await self.inner.serve(address, recorded, task_status=task_status)

    def keep(self, frame: bytes) -> None:
        self.sent.append(frame)
        with self.path.open("ab") as file:
            file.write(frame.hex().encode() + b"\n")


@define(eq=False)
class RecordedConnection(Connection):
    recorder: Recorder
    inner: Any

    async def send(self, frame: bytes) -> None:
        self.recorder.keep(frame)
        await self.inner.send(frame)

    async def receive(self) -> bytes:
        frame = await self.inner.receive()
        self.recorder.heard.append(frame)
        return frame

    async def aclose(self, reason: str = "") -> None:
        await self.inner.aclose(reason)

    @property
    def remote(self) -> str:
        return self.inner.remote


def shapes(value: Any) -> frozenset[Any]:
    """What kinds of records are in a plain value, with the types of their fields."""
    if isinstance(value, bytes):
        return shapes_of_bytes(value)
    if not isinstance(value, tuple):
        return frozenset()
    inner = frozenset().union(*map(shapes, value))
    if value and type(value[0]) is int:
        return inner | {(value[0], tuple(type(field).__name__ for field in value[1:]))}
    return inner


def shapes_of_bytes(data: bytes) -> frozenset[Any]:
    """Of a log entry or an operation inside of a message; other bytes have none."""
    for decode in (decode_batch, records.decode):
        try:
            decode(data)
        except FlowactorError:
            continue
        return shapes(records.decode_plain(data))
    return frozenset()


def chosen(frames: Iterable[bytes]) -> list[bytes]:
    """The shortest frames in which each shape occurs a few times."""
    seen: Counter[Any] = Counter()
    kept = []
    for frame in sorted(set(frames), key=lambda frame: (len(frame), frame)):
        found = shapes(records.decode_plain(frame))
        if any(seen[shape] < SAME_SHAPE_MAX for shape in found):
            seen.update(found)
            kept.append(frame)
    return kept


# -- nodes ----------------------------------------------------------------------------------------


@frozen
class Place:
    """How a node is started: what its process is told."""

    folder: str
    number: int
    peers: tuple[str, ...] = ()
    join: tuple[str, ...] = ()
    careless: bool = False
    short_log: bool = False

    @property
    def address(self) -> str:
        return f"127.0.0.1:{PORT + self.number}"


async def serve(place: Place) -> None:
    """Be a node until standard input ends."""
    Outside.ready = False
    folder = Path(place.folder)
    config = fa.NodeConfig(
        data=folder / f"node-{place.number}",
        listen=place.address,
        peers=place.peers,
        join=place.join,
    )
    world = fa.World(
        transport=Recorder(folder / f"frames-{place.number}"),
        compaction=SHORT_LOG if place.short_log else Compaction(),
        pace=lambda: SMALL_CHUNKS,
    )
    with suppress(fa.Refused):  # it was taken out of the cluster
        async with fa.Node(CARELESS_APP if place.careless else APP, config, world):
            await trio.to_thread.run_sync(sys.stdin.read, abandon_on_cancel=True)


class Cluster:
    """The processes of one cluster, and a client that asks its first node."""

    def __init__(self, folder: Path, size: int, *, short_log: bool) -> None:
        peers = tuple(f"127.0.0.1:{PORT + number}" for number in range(1, size + 1))
        self.folder = folder
        self.places = {
            number: Place(str(folder), number, peers, short_log=short_log)
            for number in range(1, size + 1)
        }
        self.processes: dict[int, subprocess.Popen[bytes]] = {}
        self.recorder = Recorder(folder / "frames-clients")

    def start(self, *numbers: int, careless: bool = False) -> None:
        for number in numbers or self.places:
            place = self.places[number] = evolve(self.places[number], careless=careless)
            fields = json.dumps(astuple(place))
            command = [sys.executable, "-m", "tests.released.make_data", fields]
            environment = {**os.environ, "PYTHONHASHSEED": "0"}
            self.processes[number] = subprocess.Popen(
                command, stdin=subprocess.PIPE, env=environment
            )

    def stop(self, *numbers: int) -> None:
        """In good order, one after another."""
        for number in numbers or sorted(self.processes):
            process = self.processes.pop(number)
            process.stdin.close()
            process.wait(PATIENCE)

    def kill(self, *numbers: int) -> None:
        for number in numbers:
            self.processes[number].kill()
        for number in numbers:
            self.processes.pop(number).wait(PATIENCE)

    def end(self) -> None:
        """Leave no process behind, whatever went wrong."""
        self.kill(*self.processes)

    def connect(self, *numbers: int) -> Any:
        addresses = ",".join(self.places[number].address for number in numbers or self.places)
        return fa.connect(addresses, connect_timeout=PATIENCE, transport=self.recorder)


async def until(condition: Callable[[], Awaitable[object]], what: str) -> None:
    with trio.move_on_after(PATIENCE):
        while not await condition():  # noqa: ASYNC110  # what other processes do
            await trio.sleep(0.1)
        return
    raise AssertionError(f"never happened: {what}")


# -- runs -----------------------------------------------------------------------------------------


async def start_runs(client: fa.Client, numbers: Iterable[int]) -> None:
    """One run of each kind for each number, as far as it comes by itself."""
    for n in numbers:
        closing = [
            await client.start(Order.run, basket(f"order-{n}"), id=f"order-{n}"),
            await client.start(Failing.run, "declined", id=f"declined-{n}"),
            await client.start(Failing.run, "late", id=f"late-{n}"),
            await client.start(Failing.run, "wrong", id=f"failed-{n}"),
            await client.start(Approval.run, "-", id=f"timed-out-{n}", timeout=0.3),
        ]
        for kind in ("waiting", "approved", "cancelled", "terminated"):
            run = await client.start(Approval.run, "yes", id=f"{kind}-{n}")
            await run.signal(Approval.say, f"hello {kind}")
            await run.signal(Approval.show, basket(f"basket-{n}"))
            if kind == "approved":
                await run.signal_json("say", '["yes"]')
            elif kind == "cancelled":
                await run.cancel("enough")
            elif kind == "terminated":
                await run.terminate("at once")
            if kind != "waiting":
                closing.append(run)
        await client.start(Reminder.run, PATIENCE_SECONDS, id=f"sleeping-{n}")
        await client.start(Delivery.run, f"parcel {n}", id=f"retrying-{n}")
        await client.start_json("Assembly", "[7]", id=f"working-{n}")
        await client.start(Rewritten.run, n, id=f"rewritten-{n}")
        await client.start(Orphan.run, n, id=f"orphan-{n}")
        for run in closing:
            await run.wait(PATIENCE)


async def views(client: fa.Client) -> list[Any]:
    """All runs, with all that is pending in them."""
    page = await client.list(limit=1000)
    runs = sorted(page.runs, key=lambda run: run.workflow_id)
    return [await client.get_handle(run.workflow_id).describe() for run in runs]


async def rest(client: fa.Client) -> None:
    """Wait until nothing has changed for a while."""
    before: list[Any] = []

    async def unchanged() -> bool:
        nonlocal before
        found = await views(client)
        before, same = found, found == before
        await trio.sleep(0.3)
        return same and all(view.inbox == 0 for view in found)

    await until(unchanged, "all runs wait")


async def parked(client: fa.Client) -> None:
    """Wait until other code has parked the runs that it does not fit."""

    async def are_parked() -> bool:
        found = [view for view in await views(client) if view.workflow_id.startswith(PARKED)]
        return all(view.status is fa.RunStatus.PARKED for view in found)

    await until(are_parked, "runs are parked")


async def write_variables(client: fa.Client, count: int) -> None:
    for number in range(count):
        await client.variable(f"counter-{number % 20}", int).set(number)


async def ask(client: fa.Client) -> None:
    """One request of each other kind, for the record."""
    run = client.get_handle("waiting-0")
    await run.query(Approval.said)
    await run.query_json("said", "[]")
    await run.variable("status", dict[str, str])
    await run.history()
    await run.history(3)
    await client.cluster.view(everywhere=True)
    variable = client.variable("texts", list[str])
    await variable.compare_and_set(0, ["a"])
    await variable.update(lambda texts: [*(texts or []), "b"])
    await client.variable("gone", int).set(1)
    await client.variable("gone", int).delete()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(first_of, variable.watch())
        nursery.start_soon(first_of, client.events())
        nursery.start_soon(first_of, run.events())
    try:
        await client.get_handle("nobody").signal("say", "hello")
    except fa.NotFound:
        return
    raise AssertionError("there is no such run")


async def first_of(stream: Any) -> None:
    async for _ in stream:
        return


async def ask_at_once(cluster: Cluster) -> dict[str, list[str]]:
    """Three changes of one session, whose replies the cluster keeps: both sides of the talk."""
    recorder = cluster.recorder = Recorder(cluster.folder / "frames-session")
    async with cluster.connect() as client, trio.open_nursery() as nursery:
        for number in range(3):
            nursery.start_soon(client.variable(f"once-{number}", int).set, number)
    return {
        "sent": [frame.hex() for frame in recorder.sent],
        "heard": [frame.hex() for frame in recorder.heard],
    }


# -- fixtures -------------------------------------------------------------------------------------


async def make_one(cluster: Cluster) -> list[Any]:
    """One node with two groups and their whole logs, stopped in good order."""
    cluster.start()
    async with cluster.connect() as client:
        await start_runs(client, range(2))
        await write_variables(client, 20)
        await client.cluster.create([1])
        await balanced(client)
        await ask(client)
        await administer(client, [1])
        await rest(client)
    cluster.stop()
    cluster.start(careless=True)
    async with cluster.connect() as client:
        await parked(client)
    session = await ask_at_once(cluster)
    async with cluster.connect() as client:
        await rest(client)
        histories = await keep_facts(cluster, client, session)
    cluster.stop()
    return histories


async def make_three(cluster: Cluster) -> list[Any]:
    """Three nodes and two groups; a fourth node came and went. One lags and was stopped, two were
    killed. Their logs were cut, and one has its state from another.
    """
    cluster.start()
    async with cluster.connect() as client:
        await start_runs(client, range(3))
        await come_and_go(cluster, client)
        if len((await client.status()).placements) < 2:
            await client.cluster.create([1, 2, 3])
        await balanced(client)
        await client.cluster.move([slot_of("waiting-0"), slot_of("order-0")], 2)
        await client.cluster.move([slot_of("waiting-1"), slot_of("order-1")], 1)
        await balanced(client)
        cluster.stop(3)
        await write_variables(client, 400)
        cluster.start(3)
        await rest(client)
    async with cluster.connect(3) as client:
        await ask(client)
        leader = await transferred(client, 1)
        await transferred(client, 2, leader % 3 + 1)
        await administer(client, [1, 2, 3])
    cluster.stop()
    cluster.start(careless=True)
    async with cluster.connect() as client:
        await parked(client)
        await client.get_handle("rewritten-0").resume()
        await parked(client)
        await start_later_runs(client)
        await rest(client)
    cluster.stop(3)
    async with cluster.connect(1, 2) as client:
        await write_variables(client, 10)
        await rest(client)
        histories = await keep_facts(cluster, client, await ask_at_once(cluster))
    cluster.kill(1, 2)
    return histories


async def come_and_go(cluster: Cluster, client: fa.Client) -> None:
    """A fourth node joins, and is taken out again."""
    cluster.places[4] = evolve(
        cluster.places[1], number=4, peers=(), join=(cluster.places[1].address,)
    )
    cluster.start(4)

    async def joined() -> bool:
        return any(node.node == 4 and node.role for node in (await client.status()).nodes)

    await until(joined, "node 4 is a member")
    await client.cluster.remove(4)
    cluster.processes.pop(4).wait(PATIENCE)
    del cluster.places[4]


async def administer(client: fa.Client, nodes: list[int]) -> None:
    """What an operator may ask for, and what is refused."""
    cluster = client.cluster
    await cluster.configure(slots_per_move=64, group_count_min=2)
    await cluster.pin(1, "voter")
    await cluster.pin(1, "none")
    for found in (partial(cluster.split, 1), partial(cluster.create, nodes)):
        group = await found()
        await balanced(client, 3)
        await cluster.drain(group)
        await balanced(client, 2)
    await client.manage(SetMetadata(GroupId(1), "colour", "blue"))
    await client.manage(SetPlacement(GroupId(1), Placement.OPERATOR))
    await client.manage(SetPlacement(GroupId(1), Placement.PLANNER))
    for refused in (AbortMove(99), RemoveMember(99, 1), MoveMember(99, 1, 2)):
        with suppress(fa.CallerError):
            await client.manage(refused)


async def transferred(client: fa.Client, group: int, to: int = 0) -> int:
    """Have another node lead a group. Returns which one does."""
    await client.cluster.transfer(group, to)
    view = await client.cluster.view(everywhere=True)
    return next(known.leader for known in view.groups if known.group == group)


async def balanced(client: fa.Client, groups: int = 2) -> None:
    async def is_balanced() -> bool:
        view = await client.status()
        slots = [group.slots for group in view.placements]
        return not view.moves and len(slots) == groups and max(slots) - min(slots) <= 1

    await until(is_balanced, "slots are even")


async def start_later_runs(client: fa.Client) -> None:
    """Runs that have never moved."""
    for number in range(10, 14):
        run = await client.start(Approval.run, "yes", id=f"waiting-{number}")
        await run.signal(Approval.say, "late")
        await client.execute(Order.run, basket(f"order-{number}"), id=f"order-{number}")


async def keep_facts(cluster: Cluster, client: fa.Client, session: Any) -> list[Any]:
    """What the nodes say of all that they hold, beside their directories. Returns all histories."""
    names = [f"counter-{n}" for n in range(20)] + ["texts", "gone", "once-0", "once-1", "once-2"]
    variables = {}
    for name in names:
        held = await client.variable(name, object).read()
        variables[name] = [held.version, held.value]
    found = await views(client)
    facts = {
        "addresses": [place.address for place in cluster.places.values()],
        "now_ns": time.time_ns(),
        "cluster": records.encode(await client.status()).hex(),
        "runs": [records.encode(view).hex() for view in found],
        "variables": variables,
        "session": session,
    }
    (cluster.folder / "facts.json").write_text(json.dumps(facts, indent=1))
    return [await client.get_handle(view.workflow_id).export() for view in found]


def pack_folder(folder: Path, name: str) -> None:
    """The directories of the nodes and their facts as one file; without what belongs to a process
    that runs.
    """
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w") as archive:
        for path in sorted(folder.rglob("*")):
            if path.name.startswith("frames-") or path.name.endswith(("-shm", "lock")):
                continue
            if path.is_file():
                member = tarfile.TarInfo(path.relative_to(folder).as_posix())
                member.size = path.stat().st_size
                archive.addfile(member, io.BytesIO(path.read_bytes()))
    write(name, packed.getvalue())


def write(name: str, data: bytes) -> None:
    DATA.mkdir(exist_ok=True)
    path = DATA / name
    path.write_bytes(lzma.compress(data, preset=9 | lzma.PRESET_EXTREME))
    sys.stderr.write(f"{name}: {path.stat().st_size} bytes, {len(data)} unpacked\n")


def main() -> None:
    histories, frames = [], []
    for name, make, size in (("one", make_one, 1), ("three", make_three, 3)):
        with TemporaryDirectory() as temporary:
            folder = Path(temporary)
            cluster = Cluster(folder, size, short_log=size > 1)
            try:
                histories += trio.run(make, cluster)
            finally:
                cluster.end()
            pack_folder(folder, f"{name}.tar.xz")
            for path in sorted(folder.glob("frames-*")):
                frames += map(bytes.fromhex, path.read_text().split())
    write("histories.jsonl.xz", b"".join(history.to_bytes() for history in histories))
    write("frames.txt.xz", b"".join(frame.hex().encode() + b"\n" for frame in chosen(frames)))


if __name__ == "__main__":
    if len(sys.argv) > 1:
        settings = json.loads(sys.argv[1])
        place = Place(*(tuple(item) if isinstance(item, list) else item for item in settings))
        trio.run(serve, place)
    else:
        main()
