"""Closed runs are deleted when their retention ends, or on request."""

from itertools import pairwise

import apsw
import pytest
import trio

import flowactor as fa
from flowactor.limits import SWEEP_ROWS, SWEEP_RUNS
from flowactor.machine import TABLES
from tests.cluster.harness import cluster
from tests.features.search.workflows import Pallet, Parcel, app, forgetful
from tests.released.recordings import recording


@pytest.fixture
def flowactor_app():
    return forgetful


async def ids(client, **criteria):
    return sorted([run.workflow_id async for run in client.select(**criteria)])


def tables_with(node, run):
    node.group.hand_over_rows()
    rows = node.group.state
    return {t.name for t in TABLES if any(run.run_id in row for row in rows.scan(t.name))}


@pytest.mark.long
@pytest.mark.simulated(seeds=2)
async def test_runs_vanish_by_status_and_their_ids_are_free(simulated_cluster):
    """Open runs never do. A power cut delays nothing, and brings nothing back."""
    c, client = simulated_cluster, simulated_cluster.client
    first = await client.start(Parcel.run, id="done")
    await client.start(Parcel.run, "fail", id="failed")
    await client.start(Parcel.run, id="kept", retention=fa.Retention())
    await client.start(Pallet.run, id="open")
    await c.sleep(3)
    assert (await client.start(Parcel.run, id="done")).run_id == first.run_id
    view = await first.describe()
    assert view.expires_ns - view.closed_ns == 5 * 10**9
    await c.sleep(5)
    assert await ids(client) == ["failed", "kept", "open"]
    c.power_cut()
    await c.restart()
    await c.sleep(10)
    assert await ids(client) == ["kept", "open"]
    with pytest.raises(fa.NotFound):
        await first.result()
    assert await client.execute(Parcel.run, "again", id="done") == "again"
    await client.get_handle("kept").delete()
    await client.get_handle("open").terminate()


@pytest.mark.long
async def test_retention_is_fixed_at_the_start(tmp_path, autojump_clock):
    """Later code changes it only for later runs."""
    async with cluster(tmp_path, app, size=1) as c:
        for name, code in (("before", forgetful), ("during", app), ("after", forgetful)):
            await c.client(1).start(Parcel.run, "wait", id=name)
            await c.stop()
            await c.start(app=code)
        for name in await ids(c.client(1)):
            await c.client(1).get_handle(name).signal(Parcel.send)
        await trio.sleep(8)
        assert await ids(c.client(1)) == ["after", "before"]


@recording(forgetful, level=3, size=3)
async def run_before_retention(c):
    await c.client(1).execute(Parcel.run, id="early")
    assert not c.node(1).group.machine.retention.declared


@pytest.mark.long
async def test_the_retention_of_the_app_begins_with_the_upgrade(tmp_path, autojump_clock):
    """A run that had ended before is kept."""
    async with run_before_retention.upgraded(tmp_path) as c:
        await c.until(lambda: len(c.node(1).group.machine.retention.declared) == 3)
        await c.client(1).execute(Parcel.run, id="late")
        await trio.sleep(7)
        assert await ids(c.client(1)) == ["early"]


async def test_a_deleted_run_leaves_no_row(tmp_path, autojump_clock):
    """Its child stays. An open run and an actor are refused."""
    async with cluster(tmp_path, app, size=1) as c:
        client = c.client(1)
        run = await client.start(
            Pallet.run, attributes={"a": 1}, retention=fa.Retention(completed=20)
        )
        await run.update(Pallet.weigh)
        with pytest.raises(fa.Refused, match="terminate it first"):
            await run.delete()
        await client.get_handle("Shelf/1").update("touch")
        with pytest.raises(fa.InvalidInput, match="never ends"):
            await client.get_handle("Shelf/1").delete()
        await trio.sleep(1)
        await client.resolve((await run.describe()).calls.promises[0].token, 1)
        await run.result()
        assert len(tables_with(c.node(1), run)) >= 11
        await run.delete()
        assert tables_with(c.node(1), run) == set()
        with pytest.raises(fa.NotFound):
            await run.delete()
        await trio.sleep(25)
        assert await ids(client, attributes={"on": "pallet"}) == ["child"]


@pytest.mark.long
async def test_runs_of_one_id_expire_one_by_one(tmp_path, autojump_clock):
    """Whether the current run goes first or last. A fork has the attributes of its origin."""
    async with cluster(tmp_path, forgetful, size=1) as c:
        client = c.client(1)
        first = await client.start(Parcel.run, "fail", 1, id="p", attributes={"a": 1})
        await first.wait(5)
        fork = await first.fork("@failure")
        await fork.wait(5)
        await client.execute(Parcel.run, id="p", if_closed="replace")
        await trio.sleep(7)
        assert await client.search("a=1").count() == await client.select().count() == 2
        last = await client.start(Parcel.run, "wait", id="p")
        await trio.sleep(10)
        assert tables_with(c.node(1), first) == tables_with(c.node(1), fork) == set()
        assert (await client.get_handle("p").describe()).run_id == last.run_id


@pytest.mark.long
async def test_a_long_history_goes_in_pieces(tmp_path, autojump_clock):
    """The run is gone at once, and a restart goes on with the rest."""
    async with cluster(tmp_path, app, size=1) as c:
        run = await c.client(1).start(Parcel.run, "send", 3 * SWEEP_ROWS, id="long")
        await run.result()
        await run.delete()
        assert tables_with(c.node(1), run) == {"history", "remains"}
        c.kill(1)
        await c.dead(1)
        await c.start()
        assert await c.client(1).execute(Parcel.run, id="long") == "send"
        await trio.sleep(1)
        assert tables_with(c.node(1), run) == set()


@pytest.mark.long
async def test_a_backlog_is_worked_off_in_pieces(tmp_path, autojump_clock):
    """All these runs expire at one moment."""
    async with cluster(tmp_path, forgetful, size=1) as c:
        runs = [await c.client(1).start(Parcel.run) for _ in range(4 * SWEEP_RUNS)]
        left = []

        def are_gone():
            left.append(sum(bool(c.node(1).group.machine.find(run.id, "")) for run in runs))
            return not left[-1]

        await c.until(are_gone)
        assert max(before - after for before, after in pairwise(left)) == SWEEP_RUNS


@pytest.mark.long
async def test_a_deletion_takes_five_statements(tmp_path, autojump_clock):
    """They run on the event loop, so starts wait for them. SQLite compiles each only once."""
    async with cluster(tmp_path, forgetful, size=1) as c:
        for _ in range(20):
            await c.client(1).execute(Parcel.run)
        await trio.sleep(1)
        statements, reader = [], c.node(1).group.state._reader
        reader.trace_v2(apsw.SQLITE_TRACE_PROFILE, statements.append)
        await trio.sleep(7)
        assert 20 <= len(statements) <= 5 * 20
        assert not any(each["stmt_status"]["SQLITE_STMTSTATUS_REPREPARE"] for each in statements)
        assert await c.client(1).select().count() == 0


@pytest.mark.long
async def test_the_state_file_shrinks(tmp_path, autojump_clock):
    """While the node runs."""
    async with cluster(tmp_path, forgetful, size=1) as c:

        def size():
            files = c.members[1].data.glob("state*")
            return sum(file.stat().st_size for file in files if not file.name.endswith("-wal"))

        for _ in range(20):
            await c.client(1).execute(Parcel.run, "x" * 200_000)
        await trio.sleep(2)
        assert size() > 8_000_000
        await trio.sleep(8)
        assert size() < 2_000_000


@pytest.mark.long
async def test_filings_move_with_their_slots(tmp_path, autojump_clock):
    """All the time each run is counted once. The new group ends its retention."""
    async with cluster(tmp_path, app) as c:
        client, brief = c.client(1), fa.Retention(completed=40)
        for number in range(20):
            await client.execute(Parcel.run, attributes={"odd": number % 2}, retention=brief)
        odd, topology = client.select(attributes={"odd": 1}), c.node(1).controller.topology
        await client.cluster.configure(new_group_after_seconds=0)
        for _ in range(2):
            await c.join(app)
        while {*topology.slots} != {1, 2} or topology.moves:
            assert await odd.count() == 10
            await trio.sleep(0.03)
        assert len([run async for run in odd]) == 10
        await trio.sleep(45)
        assert await client.select().count() == 0


@pytest.mark.parametrize("span", [0, -1, 0.5, float("nan"), "7d", True])
def test_a_retention_is_at_least_a_second(span):
    """Anything else is refused where it is written."""
    with pytest.raises(fa.InvalidInput, match="failed is"):
        fa.Retention(failed=span)
    with pytest.raises(fa.ConfigurationError, match=r"write fa\.Retention"):
        fa.App([], retention=span)
