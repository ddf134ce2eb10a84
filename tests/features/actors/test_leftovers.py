"""What long-lived runs leave behind is gone at once, and deleted in pieces."""

from contextlib import ExitStack
from dataclasses import dataclass, field
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.machine.actors.rows import PAST_ALL, ActorRows
from flowactor.machine.history import HistoryJournal
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import RunRecords
from flowactor.placement.operations import MoveSlots
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Start, Update
from flowactor.testing import assert_replays
from tests.cluster.harness import cluster
from tests.cluster.moving import topology
from tests.features.messages.conftest import add_group
from tests.machine.rows import Rows
from tests.released.applying import check_rows
from tests.released.recordings import recording

SECOND_NS = 10**9


@fa.actor(idle=1)
@dataclass
class Shelf:
    books: fa.Map[int, int] = field(default_factory=fa.Map)

    @fa.update
    def fill(self, keys: list[int]) -> int:
        self.books.update(dict.fromkeys(keys, 1))
        return len(self.books)

    @fa.update
    async def lend(self, seconds: float) -> None:
        await fa.start_child(Loan.run, seconds, on_end=self.returned)

    @fa.signal
    def returned(self, loan: fa.RunHandle[None]) -> None:
        self.fill([0])

    @fa.query
    def keys(self) -> list[int]:
        return list(self.books)


@fa.workflow
class Loan:
    async def run(self, seconds: float) -> None:
        await fa.sleep(seconds)


@fa.workflow
class Desk:
    async def run(self, count: int = 0) -> None:
        self.count, self.shift = count, fa.promise(bool)
        await self.shift.wait()
        fa.continue_as_new(self.run, self.count)

    @fa.update
    def ask(self) -> int:
        self.count += 1
        return self.count

    @fa.query
    def token(self) -> str:
        return self.shift.token


@fa.workflow
class Mover:
    async def run(self) -> None:
        shelf = fa.get_actor(Shelf, "a")
        await shelf.delete()
        await fa.sleep(5 * 86_400)
        assert await shelf.update(Shelf.fill, [9]) == 1


APP = fa.App([Shelf, Loan, Desk, Mover])


@pytest.fixture
def slow_sweeps(monkeypatch):
    """4 rows in 5 seconds."""
    monkeypatch.setattr("flowactor.machine.live_state.SWEEP_ROWS", 4)
    monkeypatch.setattr("flowactor.machine.retention.sweeper.SWEEP_NS", 5 * SECOND_NS)


def rows_in(c, table):
    nodes = [c.node(1), *(each.node for each in c.members[1].companions)]
    groups = [group for node in nodes for group in node.groups.values()]
    for group in groups:
        group.hand_over_rows()
    return sum(len(group.state.scan(table)) for group in groups)


async def restart_and_move(c, workflow_id):
    await c.stop()
    await c.start()
    slot = slot_of(workflow_id)
    target = 3 - topology(c).slots[slot]
    await c.client(1).manage(MoveSlots((slot,), target))
    await c.until(lambda: topology(c).slots[slot] == target and not topology(c).moves)


async def next_shift(client):
    token = await client.get_handle("desk").query(Desk.token)
    assert await client.resolve(token, True)
    await trio.sleep(0.1)
    return token


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_void_rows_are_never_read(seed, monkeypatch):
    """Over writes, sweeps and further clearings. A query sees its own state, or is refused."""
    monkeypatch.setattr("flowactor.machine.actors.rows.ACTOR_PAGE_ROWS", 3)
    rng, overlay, model, query = Random(seed), RowOverlay(Rows()), {}, None
    records = RunRecords(overlay, HistoryJournal(b""))
    rows = ActorRows(overlay, records)

    def read(snapshot=None):
        found, start = {}, b""
        while start < PAST_ALL:
            page = rows.page("run", start, snapshot)
            found, start = found | dict(page.rows), page.end
        return found

    with ExitStack() as queries:
        for turn in range(600):
            what, prefix = rng.randrange(20), rng.choice((b"ea\0", b"eab\0"))
            key = prefix + bytes([rng.randrange(12)])
            if what < 14:
                model[key] = b"%d" % turn if what < 11 else b""
                rows.put("run", key, model[key])
            elif what < 18 and rows.cleared.by_run:
                rows.cleared.sweep("run", 2)
            elif what == 18:
                query = queries.enter_context(rows.snapshot("run")), read()
            elif what == 19 and any(key.startswith(prefix) for key in read()):
                rows.clear_large("run", prefix, 0)
                model = {key: value for key, value in model.items() if not key.startswith(prefix)}
                if query:
                    with pytest.raises(fa.Unavailable):
                        read(query[0])
                query = None
            assert read() == {key: value for key, value in model.items() if value}
            assert rows.get("run", key) == model.get(key, b"")
            assert not query or read(query[0]) == query[1]
    while rows.cleared.by_run:
        rows.cleared.sweep("run", 2)
    overlay.add(records.take_writes())
    assert overlay.scan("fresh_entries") == []
    assert read() == {key: value for key, value in model.items() if value}


@pytest.mark.long
async def test_a_large_map_is_deleted_in_pieces(autojump_clock, tmp_path, slow_sweeps):
    """Meanwhile the actor gets new entries, and moves to another group."""
    async with cluster(tmp_path, APP, 1) as c:
        await add_group(c)
        shelf = c.client(1).get_actor(Shelf, "a")
        await shelf.update(Shelf.fill, list(range(40)))
        assert await shelf.delete()
        assert await shelf.update(Shelf.fill, [0, 35]) == 2
        await restart_and_move(c, "Shelf/a")
        shelf = c.client(1).get_actor(Shelf, "a")
        assert await shelf.query(Shelf.keys) == [0, 35]
        assert rows_in(c, "actor_state") > 20
        await trio.sleep(60)
        assert (rows_in(c, "actor_state"), rows_in(c, "fresh_entries")) == (4, 0)
        assert await shelf.query(Shelf.keys) == [0, 35]
        assert (await shelf.describe()).reason == "idle"


@pytest.mark.long
async def test_a_long_history_is_deleted_in_pieces(autojump_clock, tmp_path, slow_sweeps):
    """Replays, exports and readers see only the new one meanwhile, also in another group."""
    async with cluster(tmp_path, APP, 1) as c:
        await add_group(c)
        desk = await c.client(1).start(Desk.run, id="desk")
        for _ in range(2):
            for _ in range(12):
                await desk.update(Desk.ask)
            await next_shift(c.client(1))
        await restart_and_move(c, "desk")
        desk = c.client(1).get_handle("desk")
        assert await desk.update(Desk.ask) == 25
        seen = (await desk.history(), await desk.history(90), await desk.export())
        assert rows_in(c, "history") > 30
        await trio.sleep(70)
        assert rows_in(c, "history") < 12
        assert seen == (await desk.history(), await desk.history(90), await desk.export())
    assert_replays(APP, seen[-1])


SHORT_MEMORY = ("flowactor.machine.retention.old_answers.id_span_ns", lambda _: 5 * SECOND_NS)


async def ask_in_three_shifts(c):
    """Returns the numbers of answers and of promises that are still stored."""
    client = c.client(1)
    desk = await client.start(Desk.run, id="desk")
    await next_shift(client)
    assert await desk.update(Desk.ask, id="old") == 1
    await trio.sleep(6)
    assert [await desk.update(Desk.ask, id=name) for name in ("young", "old")] == [2, 1]
    token = await next_shift(client)
    assert [await desk.update(Desk.ask, id=name) for name in ("new", "young")] == [3, 2]
    assert not await client.resolve(token, True)
    await trio.sleep(6)
    await desk.update(Desk.ask)
    return rows_in(c, "update_answers"), rows_in(c, "settled_promises")


answers_of_three_shifts = recording(APP, 4, name="answers_of_three_shifts")(ask_in_three_shifts)


@pytest.mark.long
async def test_answers_of_old_histories_are_forgotten(autojump_clock, tmp_path, monkeypatch):
    """Not while they are young or of the present history."""
    monkeypatch.setattr(*SHORT_MEMORY)
    async with cluster(tmp_path, APP, 1) as c:
        assert await ask_in_three_shifts(c) == (2, 1)


@pytest.mark.long
async def test_a_log_of_level_4_forgets_no_answers(autojump_clock, tmp_path, monkeypatch):
    """They are still there after the upgrade, also if the node has to apply the whole log."""
    monkeypatch.setattr(*SHORT_MEMORY)
    check_rows(answers_of_three_shifts.unpack(tmp_path / "old"), 1, tmp_path / "again")
    async with answers_of_three_shifts.upgraded(tmp_path) as c:
        assert (rows_in(c, "update_answers"), rows_in(c, "settled_promises")) == (4, 2)


@pytest.mark.long
async def test_a_deleted_actor_leaves_lists_and_expires(autojump_clock, tmp_path, monkeypatch):
    """Its answers last until then. New state brings it back, and it waits for its children."""
    monkeypatch.setattr("flowactor.machine.interaction.id_spans.MESSAGE_ID_SECONDS", 10)

    async def listed():
        for runs in (client.select(), client.select(type=Shelf, id_prefix="Shelf/")):
            ids = sorted([run.workflow_id async for run in runs])
            assert await runs.count() == len(ids)
        return "".join(name[-1] for name in ids)

    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        gone, back, parent, _ = shelves = [client.get_actor(Shelf, key) for key in "abcd"]
        for shelf in shelves:
            await shelf.update(Shelf.fill, [1, 2], id="first")
        await parent.update(Shelf.lend, 30)
        for shelf in shelves[:3]:
            await shelf.delete()
        assert (await listed(), (await gone.describe()).reason) == ("d", "deleted")
        await trio.sleep(8)
        assert await gone.update(Shelf.fill, [1, 2], id="first") == 2
        assert await back.update(Shelf.fill, [3]) == 1
        assert await listed() == "bd"
        await trio.sleep(25)
        assert (await listed(), rows_in(c, "actors")) == ("bcd", 3)
        with pytest.raises(fa.NotFound):
            await gone.describe()
        assert await gone.update(Shelf.fill, [3], id="first") == 1


@pytest.mark.long
def test_an_actor_expires_in_a_simulation():
    """The checkers find no row of it, and accept its successor."""
    acts = (Update(0.5, "Shelf/a", "fill", ([1, 2],)), Start(2, "Mover", "mover"))
    report = simulate(Scenario(app=APP, seed=1, seconds=3, acts=acts))
    assert report.failure is None
    assert report.marks["run deleted"] == 1


async def test_errors_name_actor_types(autojump_clock, tmp_path):
    """They have no version."""
    async with cluster(tmp_path, fa.App([Shelf, Desk]), 1) as c:
        with pytest.raises(
            fa.UnknownWorkflowType, match=r"the registered types are: Desk v1, Shelf actor$"
        ):
            await c.client(1).start("Nothing")
        with pytest.raises(fa.UpdateFailed, match="the registered types are: Desk v1, Shelf actor"):
            await c.client(1).get_actor(Shelf, "a").update(Shelf.lend, 0)
        with pytest.raises(fa.AlreadyExists, match="Shelf actor, running"):
            await c.client(1).start(Desk.run, id="Shelf/a")
