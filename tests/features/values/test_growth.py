"""Histories and logs grow only with what is new, and every reader gets the whole values."""

from dataclasses import dataclass, field
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.codec import records
from flowactor.codec.sealing import Sealer
from flowactor.limits import ACTOR_HISTORY_ROWS
from flowactor.machine.history import HISTORY
from flowactor.machine.rows.history import kept_rows
from flowactor.machine.values.record_values import Conversion, converted
from flowactor.machine.values.sealed_records import opened
from flowactor.security.keys import Keys
from flowactor.testing.replay import replay_histories
from tests.cluster.harness import cluster
from tests.codec.sealers import RING

RINGS = pytest.mark.parametrize("ring", [None, RING], ids=["plain", "encrypted"])
LINE = 2000


def line(number):
    return Random(number).randbytes(LINE)


def lines(count):
    return [line(number) for number in range(count)]


@fa.step
async def answer(chat: list[bytes], offset: int = 0) -> bytes:
    return line(len(chat) + offset)


@fa.step
async def extend(question: str, chat: list[bytes]) -> list[bytes]:
    return [*chat, line(len(chat))]


@fa.workflow
async def arguments(turns: int) -> int:
    chat: list[bytes] = []
    for _ in range(turns):
        chat.append(await answer(chat))
    return len(chat)


@fa.workflow
async def noted(turns: int) -> int:
    chat: list[bytes] = []
    variable = await fa.variable("chat", chat)
    for turn in range(turns):
        chat = [*chat, await answer([], turn)]
        await variable.set(chat)
    return len(chat)


@fa.workflow
async def copies(turns: int) -> int:
    chat: list[bytes] = []
    for turn in range(turns):
        chat = await extend("why?" * (turn % 3 * 100), chat)
    return len(chat)


@fa.workflow
async def interleaved(turns: int) -> int:
    chats: list[list[bytes]] = [[], [], [], []]
    for _ in range(turns // 4):
        calls = (answer(chat, 1000 * number) for number, chat in enumerate(chats))
        for chat, said in zip(chats, await fa.gather(*calls), strict=True):
            chat.append(said)
    return sum(map(len, chats))


def recorded_already(count):
    raise AssertionError(f"the checkpoint with {count} lines was not reused")


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01, maximum_attempts=2))
async def checkpoints(turns: int) -> int:
    for turn in range(turns):
        make = lines if fa.step_info().attempt == 1 else recorded_already
        assert await fa.compute("chat", make, turn + 1) == lines(turn + 1)
    if fa.step_info().attempt == 1:
        raise ConnectionError
    return turns


@fa.workflow
async def continued(turns: int, chat: tuple[bytes, ...] = ()) -> int:
    assert list(chat) == lines(len(chat))
    if len(chat) == turns:
        return turns
    return fa.continue_as_new(continued, turns, (*chat, await answer(list(chat))))


@fa.workflow
class Chat:
    def __init__(self) -> None:
        self.chat: list[bytes] = []

    async def run(self) -> None:
        await fa.wait_condition(lambda: False)

    @fa.update
    async def say(self) -> None:
        self.chat = await extend("", self.chat)

    @fa.query
    def said(self) -> list[bytes]:
        return self.chat


@fa.actor
@dataclass
class Room:
    key: str
    chat: list[bytes] = field(default_factory=list)

    @fa.update
    def post(self, text: bytes) -> None:
        self.chat.append(text)

    @fa.query
    def said(self) -> list[bytes]:
        return self.chat


APP = fa.App([arguments, noted, copies, interleaved, checkpoints, continued, Chat, Room])


def stored(c, number=1):
    group = c.node(number).groups[1]
    group.hand_over_rows()
    return sum(len(row[-1]) for row in group.state.scan(HISTORY.name))


def logged(c):
    return c.node(1)._parts.replicas.writer.statistics().bytes


@pytest.mark.long
@RINGS
@pytest.mark.parametrize("program", [arguments, copies, interleaved, checkpoints, continued, noted])
async def test_size_is_proportional_to_what_is_new(tmp_path, autojump_clock, program, ring):
    """The history and the log hold each line a few times. Whole values would hold it 10 to 80."""
    async with cluster(tmp_path, APP, 1, ring=ring) as c:
        assert await c.client(1).execute(program.run, 80) == 80
        assert max(stored(c), logged(c)) < 5 * 80 * LINE


@RINGS
async def test_readers_get_whole_values(tmp_path, autojump_clock, ring):
    """Histories, exports, imports and forks have the values, and exports have no deltas."""
    async with cluster(tmp_path, APP, 1, ring=ring) as c:
        run = await c.client(1).start(copies, 10)
        await run.result()
        results = [each.value for each in await run.history() if each.kind == "step_completed"]
        assert results == [lines(count) for count in range(1, 11)]
        export, sealer = await run.export(), Sealer(ring and Keys(ring))
        whole = Conversion(sealer.without_delta, sealer.without_delta, lambda failure: failure)
        assert converted(export.rows, whole) is export.rows
        assert (line(9) in b"".join(map(records.encode, export.rows))) == (ring is None)
        if ring is None:
            replay_histories(APP, [export]).check()
        assert await (await run.fork(before="extend", id="fork")).result() == 10


@pytest.mark.long
@RINGS
async def test_new_owners_continue_the_deltas(tmp_path, autojump_clock, ring):
    """A run that changes its owner does not store its conversation again."""
    async with cluster(tmp_path, APP, 3, ring=ring) as c:
        run = await c.client(1).start(Chat.run, id="chat")
        for _ in range(20):
            await run.update(Chat.say)
        c.kill(owner := c.owner(run))
        await c.dead(owner)
        await trio.sleep(1)
        run, before = c.client(c.running[0]).get_handle("chat"), stored(c, c.running[0])
        await run.update(Chat.say)
        assert await run.query(Chat.said) == lines(21)
        assert stored(c, c.running[0]) - before < 10 * LINE
        await c.start(owner)
        await c.converge()


@pytest.mark.long
@RINGS
async def test_an_actor_keeps_the_bases_of_its_rows(tmp_path, autojump_clock, ring):
    """An actor's state is logged as deltas, and stays readable when old rows are deleted."""
    count = 2 * ACTOR_HISTORY_ROWS
    async with cluster(tmp_path, APP, 1, ring=ring) as c:
        room = c.client(1).get_actor(Room, "tea")
        for number in range(count):
            await room.update(Room.post, line(number))
        assert await room.query(Room.said) == lines(count)
        assert max(stored(c), logged(c)) < 5 * count * LINE
        group = c.node(1).groups[1]
        assert len(group.state.scan(HISTORY.name)) <= 2 * ACTOR_HISTORY_ROWS + 1
        [(run_id, *_)] = group.state.scan("runs")
        rows = tuple(records.decode(row[-1]) for row in kept_rows(group.state, run_id))
        assert line(count - 1) in records.encode(opened(rows, group.sealer)[-1])


@pytest.mark.long
@pytest.mark.parametrize(("program", "ring"), [(copies, None), (noted, None), (arguments, RING)])
async def test_copies_are_as_small(tmp_path, autojump_clock, monkeypatch, program, ring):
    """A history can be forked and imported even if its whole values exceed the limit on a fork."""
    monkeypatch.setattr("flowactor.client.forks.planning.FORK_BYTES_MAX", 5 * 80 * LINE)
    async with cluster(tmp_path, APP, 1, ring=ring) as c:
        client = c.client(1)
        await (run := await client.start(program.run, 80)).result()
        steps = [each for each in await run.history() if each.kind == "step_scheduled"]
        before = stored(c), logged(c)
        fork = await run.fork(before=steps[-1].detail, id="fork")
        assert await fork.result() == 80
        assert max(stored(c) - before[0], logged(c) - before[1]) < 6 * 80 * LINE
        for each in (fork, run):
            export, values = await each.export(), [e.payload for e in await each.history()]
            await each.delete()
            await trio.sleep(1)
            size = stored(c)
            imported = await client.import_run(export)
            assert stored(c) - size < 6 * 80 * LINE
            assert [e.payload for e in await imported.history()] == values
        assert await (await imported.fork(before=steps[-2].detail, id="again")).result() == 80
