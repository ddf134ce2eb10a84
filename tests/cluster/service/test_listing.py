"""Lists and counts of runs: right for every criterion, at a cost that the past does not raise."""

import threading
from collections import Counter
from contextlib import closing
from datetime import UTC, datetime
from functools import partial
from random import Random

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.cluster.api.cluster_status import _group_view
from flowactor.cluster.api.run_lists import select_everywhere
from flowactor.cluster.service import queries
from flowactor.cluster.service.listing import select_runs
from flowactor.machine import TABLES
from flowactor.machine.retention.index import phase_of
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite
from flowactor.protocol.requests import Request
from flowactor.protocol.run_views import SelectedRuns
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.storage import DirectoryDisk, InlineWorker, StateStore
from tests.cluster.harness import cluster
from tests.cluster.service.stored_runs import OLDER_TABLES, ask, opened, row_of, shorten, write

LETTERS = "ab%_é\U0010ffff"


@fa.workflow
class Sleeps:
    async def run(self) -> None:
        await fa.sleep_forever()


APP = fa.App([Sleeps])


def tags_of(run):
    return {"half": f"s{int(run.run_id) // 2 % 2}", "own": f"s{run.run_id}"}


def attribute_rows(runs):
    return [
        RowWrite("attributes", (run.run_id, name), (value[1:], *place))
        for run in runs
        for place in [(run.workflow_type, phase_of(run.status), run.started_ns)]
        for name, value in tags_of(run).items()
    ]


def change_runs(store, runs, random):
    """Start, replace and delete runs, with many equal ids and times."""
    rows = []
    for _ in range(60):
        run_id, name = f"{random.randrange(90):02}", "".join(random.choices(LETTERS, k=2))
        run = RunState(name, run_id, random.choice("AB"), 1, b"", random.randrange(1, 9), 0)
        runs[run_id] = evolve(runs.get(run_id, run), status=random.choice(list(fa.RunStatus)[:3]))
        runs[run_id].closed_ns = 0 if runs[run_id].status.is_open else random.randrange(1, 9)
        runs[run_id].version = random.choice([1, 2])
        rows.append(row_of(runs[run_id]))
        if random.random() < 0.2:
            del runs[run_id]
            rows.append(RowWrite("runs", (run_id,), None))
    write(store, rows)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_pages_and_counts_agree_with_a_plain_filter(tmp_path, seed, monkeypatch):
    """Also if slots are hidden, and if a version without tallies wrote the file now and then."""
    random, runs = Random(seed), {}
    for tables in (OLDER_TABLES, TABLES, OLDER_TABLES, TABLES):
        with opened(tmp_path, tables) as store:
            change_runs(store, runs, random)
    with opened(tmp_path) as store:
        write(store, attribute_rows(runs.values()))
        upper = ("served", "leaving", "arriving", "away")[seed]
        write(store, [RowWrite("slots", (0,), (699, "served", 0, 0))])
        write(store, [RowWrite("slots", (700,), (1023, upper, 0, 0))])
        for _ in range(300):
            shorten(monkeypatch, random.choice([0, 3, 1000]))
            tags = [*tags_of(random.choice([*runs.values()])).items()]
            c = Criteria(
                random.choice([(), ("A",), ("A", "B")]),
                random.choice([(), ("running",), ("running", "completed")]),
                id_prefix="".join(random.choices(LETTERS, k=random.randrange(3))),
                started_since_ns=random.choice([0, 3]),
                started_before_ns=random.choice([0, 7]),
                closed_since_ns=random.choice([0, 0, 3]),
                closed_before_ns=random.choice([0, 0, 7]),
                attributes=tuple(tags[: random.randrange(3)]),
                version=random.choice([0, 0, 2]),
            )
            wanted = [
                run
                for run in sorted(runs.values(), key=c.order)
                if (seed < 2 or run.slot < 700)
                and run.workflow_type in (c.types or "AB")
                and (not c.statuses or run.status.value in c.statuses)
                and run.workflow_id.startswith(c.id_prefix)
                and c.started_since_ns <= run.started_ns < (c.started_before_ns or 99)
                and c.closed_since_ns <= run.closed_ns
                and (not c.closed_before_ns or 0 < run.closed_ns < c.closed_before_ns)
                and {*c.attributes} <= tags_of(run).items()
                and c.version in (0, run.version)
            ]
            page = None
            for start in range(0, len(wanted) + 1, 3):
                page = ask(store, c, 3, page and page.runs[-1])
                assert [r.run_id for r in page.runs] == [r.run_id for r in wanted[start:][:3]]
            counts = Counter((run.workflow_type, run.status.value) for run in wanted)
            assert {(name, status): n for name, status, n in page.counts} == counts
            assert page.is_exact


def instructions(folder, count):
    """What SQLite executes for first and late pages of each kind, with so many closed runs."""
    done = fa.RunStatus.COMPLETED
    runs = [RunState(f"r{n:05}", f"{n}", "AB"[n % 2], 1, b"", n, 0, 0, done) for n in range(count)]
    for run in runs:
        run.closed_ns = run.started_ns + 1
    with opened(folder) as store:
        write(store, [RowWrite("slots", (0,), (1023, "served", 0, 0)), *map(row_of, runs)])
        write(store, attribute_rows(runs))
        assert ask(store, Criteria(), 0).total == count
        searched = ask(store, Criteria(id_prefix="r"), 0)
        assert (searched.total, searched.is_exact) == (100, False)
        waiting = RunState("open", "open", "A", 1, b"", 0, 0)
        step = ("s", 1, "running", 0, 0, b"", None)
        steps = [RowWrite("steps", ("open", b"%d" % n), step) for n in range(count)]
        write(store, [row_of(waiting), *steps])
        executed = []
        store._background.set_progress_handler(lambda: bool(executed.append(1)), 1)
        for criteria in (
            Criteria(),
            Criteria(types=("A",)),
            Criteria(statuses=("failed",)),
            Criteria(failing=True),
            Criteria(attributes=(("half", "s1"),)),
            Criteria(attributes=(("half", "s1"), ("own", "s7"))),
            Criteria(closed_since_ns=5),
            Criteria(closed_since_ns=count - 5),
            Criteria(closed_before_ns=count // 2 + 100),
            Criteria(id_prefix="r"),
            Criteria(id_prefix="r0001", statuses=("completed",)),
            Criteria(started_since_ns=5, started_before_ns=count - 2),
        ):
            for after in (None, runs[count // 2]):
                executed.clear()
                ask(store, criteria, 20, after)
                yield len(executed)


@pytest.mark.long
def test_a_page_costs_the_same_with_ten_times_the_runs(tmp_path, monkeypatch):
    """The cost is counted in instructions of SQLite."""
    shorten(monkeypatch, 50)
    few = list(instructions(tmp_path / "few", 440))
    assert min(few) > 0
    assert list(instructions(tmp_path / "many", 4400)) == few


def test_the_versions_of_a_type_cost_the_same_however_many_other_runs_are_open(tmp_path):
    """``schedules.put`` asks for them. They agree with the versions of all types."""

    def versions(*types):
        found = []
        store.read(
            partial(select_runs, SelectRuns(Criteria(types), 0, 0, versions=True), 0), found.append
        )
        return found[0].versions

    def add(name, count, status=fa.RunStatus.RUNNING):
        runs = [
            RunState(f"{name}{n}", f"{name}{status}{n}", name, 1, b"", n, 0, 0, status, owner=n % 2)
            for n in range(count)
        ]
        rows = (RowWrite("open_runs", (r.slot, r.run_id), ("",)) for r in runs if status.is_open)
        write(store, [*map(row_of, runs), *rows])

    with opened(tmp_path) as store:
        write(store, [RowWrite("slots", (0,), (1023, "served", 0, 0))])
        for status in fa.RunStatus:
            add("A", 3, status)
        assert [(each.runs, each.parked) for each in versions("A")] == [(4, 2), (2, 1)]
        executed, costs = [], []
        store._background.set_progress_handler(lambda: bool(executed.append(1)), 1)
        for others in (5, 50):
            add("B", others)
            assert versions("A") == versions()[:2]
            executed.clear()
            versions("A", "flowactor.Schedule")
            costs.append(len(executed))
        assert costs[0] == costs[1]


async def test_the_status_counts_open_runs_without_reading_them(tmp_path, autojump_clock):
    """It is computed on the event loop, where 200,000 runs would hold up all others."""
    async with cluster(tmp_path, APP, size=1) as c:
        runs = [await c.client(1).start(Sleeps.run) for _ in range(3)]
        await runs[0].terminate()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(c.node(1).group.machine, "runs", None)
            assert _group_view(c.node(1).group, ()).runs == 2


async def test_the_node_works_while_a_list_is_read(tmp_path, monkeypatch):
    """A list that takes long delays neither commits nor flushes, and sees one state."""
    entered, release = threading.Event(), threading.Event()

    def slowly(*arguments, **options):
        entered.set()
        assert release.wait(30)
        return select_runs(*arguments, **options)

    async def count():
        assert await node.client.select().count() == 1

    monkeypatch.setattr(queries, "select_runs", slowly)
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    async with fa.Node(APP, config) as node, trio.open_nursery() as nursery:
        await node.client.start(Sleeps.run)
        nursery.start_soon(count)
        await trio.to_thread.run_sync(entered.wait, 30)
        assert await (await node.client.start(Sleeps.run)).history()
        release.set()


@pytest.mark.long
async def test_a_selection_spans_groups_and_keeps_its_place(tmp_path, autojump_clock):
    """Runs that moved count once. A loop that ends its runs misses none of them."""
    async with cluster(tmp_path, APP) as c:
        for number in range(110):
            await c.client(1).start(Sleeps.run, id=f"run {number:03}")
        await c.client(1).cluster.configure(new_group_after_seconds=0)
        for _ in range(2):
            await c.join(APP)
        topology = c.node(1).controller.topology
        await c.until(lambda: {1, 2} == {*topology.slots} and not topology.moves)
        client = c.client(5)
        running = client.select(type=Sleeps, status="running")
        assert await running.count() == 110
        found = [run.workflow_id async for run in client.select(id_prefix="run 10")]
        assert found == [f"run {number}" for number in range(100, 110)]
        async for run in running:
            assert await client.get_handle(run.workflow_id).terminate()
        assert (await client.select().page(0)).counts == (("Sleeps", "terminated", 110),)
        assert await client.select(started_before=datetime(1960, 1, 1, tzinfo=UTC)).count() == 0
        for wrong, text in (
            ({"status": "odd"}, "there are: running"),
            ({"type": []}, "type is empty"),
            ({"id_prefix": "x" * 9999}, "id_prefix has 9999 bytes"),
            ({"started_since": 5}, "time zone"),
        ):
            with pytest.raises(fa.InvalidInput, match=text):
                await client.select(**wrong).count()


async def test_groups_are_asked_again_while_a_slot_changes_hands(autojump_clock):
    """The last slot is first in no answer, then in both. Each slot has one run."""
    told = [(0, 9), (10, 1022), (0, 1023), (1023, 1023), (0, 1022), (1023, 1023)]

    async def answer(request, group):
        first, last = told.pop(0)
        return SelectedRuns((), (("A", "failed", last + 1 - first),), True, ((first, last),))

    body = SelectRuns(Criteria(), 0, 0)
    found = await select_everywhere(Request(1, 1000, "", 0, 0, body), body, lambda: (1, 2), answer)
    assert found.total == 1024


async def test_a_state_is_deleted_after_its_last_list(tmp_path):
    """A snapshot may replace the state at any time. Later lists are told to ask again."""
    release, deleted, found = threading.Event(), trio.Event(), []

    def slowly(select):
        assert release.wait(30)
        return list(select("SELECT count(*) FROM runs", {}))

    with closing(DirectoryDisk(tmp_path)) as disk, closing(disk.worker("lists")) as lists:
        store = StateStore(
            disk, 1, TABLES, InlineWorker(), on_failure=pytest.fail, read_worker=lists
        )
        store.read(slowly, found.append)
        store.discard(lambda _: deleted.set())
        store.read(slowly, found.append)
        was_deleted = deleted.is_set()
        release.set()
        await deleted.wait()
    assert not was_deleted
    assert isinstance(found[0], fa.Unavailable)
    assert found[1] == [(0,)]


@pytest.fixture
def flowactor_app():
    return APP


@pytest.mark.long
@pytest.mark.simulated(seeds=2)
async def test_counts_survive_power_cuts(simulated_cluster):
    """Entries that are applied again count once, on every node."""
    client = simulated_cluster.client
    for turn in range(1, 4):
        runs = [await client.start(Sleeps.run) for _ in range(3)]
        assert await client.select().count() == 3 * turn
        await runs[0].terminate()
        simulated_cluster.power_cut()
        await simulated_cluster.restart()
    for node in simulated_cluster.nodes:
        page = await (await simulated_cluster.client_of(node)).select().page()
        assert page.counts == (("Sleeps", "running", 6), ("Sleeps", "terminated", 3))
        assert len(page.runs) == 9
