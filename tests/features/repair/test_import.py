"""Exported runs in other clusters."""

import lzma
from pathlib import Path

import pytest
import trio
from attrs import evolve

import flowactor as fa
from flowactor.client.exports import read_histories
from flowactor.client.imports import ImportPlan
from flowactor.cluster.api.access import Access
from flowactor.codec.records import encode
from flowactor.errors import MalformedDataError
from flowactor.identity import BUILT_IN_TYPES, slot_of
from flowactor.limits import IMPORT_PATIENCE_SECONDS, LEVEL, OPERATION_BYTES_MAX
from flowactor.machine.retention.attributes import Filing, Keep
from flowactor.security import Account, Role
from tests.cluster.harness import cluster
from tests.features.repair.workflows import (
    APP,
    BROKEN,
    NEWS,
    Line,
    Parent,
    Reporter,
    Rounds,
    counts,
)

DATA = Path(__file__).parents[2] / "released/data"


async def seen(run):
    """All that a client learns of a run, but for places in the log and its family."""
    events = [evolve(event, group=0, index=0, ordinal=0) for event in await run.history()]
    return evolve(await run.describe(), family=None), events, (await run.export()).to_bytes()


async def archived(client, *call, **options):
    """The export of a run that has ended and is deleted."""
    run = await client.start(*call, id="run", **options)
    await run.wait()
    history = await run.export()
    await run.delete()
    return history


async def send_some(client, history):
    """Be a client that dies after two pieces."""
    plan = ImportPlan(history)
    await client._sender.change(plan.piece(0))
    assert 1 < (await client._sender.change(plan.piece(1))).rows < len(history.rows)


def stored_rows(c):
    groups = c.node(1).groups.values()
    for group in groups:
        group.hand_over_rows()
    tables = ("history", "imports", "remains", "run_variables", "streams", "stream_values")
    return sum(len(group.state.scan(table)) for group in groups for table in tables)


@pytest.mark.long
async def test_history_result_and_forks_are_the_same_elsewhere(nodes, tmp_path, autojump_clock):
    """Runs with every end, a family, and two runs of one id; after a crash of all nodes, too."""
    async with cluster(tmp_path / "old", APP, 1) as old:
        client = old.client(1)
        BROKEN.add("b")
        await client.start(Parent.run, ["a", "b"], id="parent", attributes={"tenant": "acme"})
        await client.start(Rounds.run, ["x", "y"], id="rounds")
        await client.start(Reporter.run, 2, id="reporter")
        await client.start(Line.run, ["t"], 0, 99, version=1, timeout=1)
        await (await client.start(Line.run, [], delay=9)).cancel("unwanted")
        stopped = await client.start(Line.run, ["s"], 0, 15, id="stopped", version=1)
        await stopped.update(Line.add, "u", id="update")
        await trio.sleep(10)
        await stopped.terminate("moving")
        await (await client.get_handle("b").fork()).wait()
        before = [await seen(client.get_handle("", run.run_id)) async for run in client.select()]
    BROKEN.clear()
    async with nodes(3, groups=2) as c:
        for *_, data in before * 2:
            await c.client(2).import_run(data)
        c.kill(1, 2, 3)
        await c.dead(1, 2, 3)
        await c.start()
        client = c.client(3)
        after = [await seen(client.get_handle("", run.run_id)) async for run in client.select()]
        assert after == before
        assert await client.search("tenant=acme status=failed").count() == 1
        assert await client.execute(Rounds.run, ["x", "y"], id="rounds") == "done"
        reporter, stopped = client.get_handle("reporter"), client.get_handle("stopped")
        assert await reporter.variable("last", int) == 1
        assert [value async for value in reporter.stream(NEWS)] == [0, 1]
        assert sorted(await stopped.query(Line.seen)) == ["s", "u"]
        assert await stopped.update_result("update", int) in (1, 2)
        assert sorted(await (await stopped.fork()).result()) == ["s", "u"]
        with pytest.raises(fa.WorkflowFailed, match="b is broken"):
            await client.get_handle("b").result()
        await client.get_handle("b").fork()
        fork = await client.get_handle("parent").fork()
        assert await fork.result() == [["a0", "a"], ["b0", "b"]]
        assert counts(["a0", "a", "b0", "s", "x"]) == [1] * 5
        await c.converge()


@pytest.mark.long
async def test_a_history_may_be_larger_than_an_operation(nodes, autojump_clock):
    """Two clients import it at once."""
    async with nodes() as c:
        client, names = c.client(1), [letter * 1_397_000 for letter in "abc"]
        history, run = await archived(client, Line.run, names), client.get_handle("run")
        assert sum(len(encode(row)) for row in history.rows) > OPERATION_BYTES_MAX
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(client.import_run, history)
        assert (await run.export(), await run.result()) == (history, names)


@pytest.mark.long
async def test_half_an_import_is_invisible_and_goes_on_or_away(nodes, autojump_clock):
    """A restart forgets neither. Right after a deletion, the remains go first."""
    async with nodes(seconds=999) as c:
        history = await archived(c.client(1), Reporter.run, 150)
        run = await c.client(1).import_run(history)
        await trio.sleep(1)
        assert await run.export() == history
        for goes_on in (True, False):
            await c.client(1).get_handle("run").delete()
            await trio.sleep(1)
            await send_some(c.client(1), history)
            await c.stop()
            await c.start()
            client = c.client(1)
            assert await client.select().count() == 0
            with pytest.raises(fa.Refused, match="another export"):
                await client.import_run(evolve(history, stamps=((1, 1),) * len(history.rows)))
            if goes_on:
                run = await client.import_run(history)
                assert [value async for value in run.stream(NEWS)] == list(range(150))
        c.members[1].clock.ahead_seconds = IMPORT_PATIENCE_SECONDS
        await c.until(lambda: not stored_rows(c), "the pieces are deleted")


@pytest.mark.long
async def test_imports_that_expire_together_stop_no_timer(nodes, autojump_clock):
    """An entry gives up one of them. The others must not hide what is due later."""
    async with nodes(seconds=999) as c:
        client = c.client(1)
        histories = [await archived(client, Reporter.run, 150) for _ in range(3)]
        await trio.sleep(1)
        async with trio.open_nursery() as nursery:
            for history in histories:
                nursery.start_soon(send_some, client, history)
        sleeper = await client.start(Line.run, ["a"], 0, IMPORT_PATIENCE_SECONDS + 20)
        await trio.sleep(1)
        c.members[1].clock.ahead_seconds = IMPORT_PATIENCE_SECONDS + 10
        assert await sleeper.result(timeout=30) == ["a"]


@pytest.mark.long
async def test_a_run_returns_while_its_cut_history_is_being_deleted(nodes, autojump_clock):
    """Its rows have other numbers now, which that deletion must not reach."""
    async with nodes() as c:
        history = await archived(c.client(1), Reporter.run, 400, 2)
        run = await c.client(1).import_run(history)
        await trio.sleep(2)
        assert (await run.export(), stored_rows(c)) == (history, len(history.rows) + 1)


@pytest.mark.long
async def test_the_slot_moves_away_during_an_import_and_returns(nodes, autojump_clock):
    """The pieces that it left behind must not take the run with them when they expire."""
    async with nodes(groups=2, seconds=999) as c:
        client, slot, controller = c.client(1), slot_of("run"), c.node(1).controller

        async def move():
            to = 3 - controller.topology.slots[slot]
            await client.cluster.move([slot], to)
            await c.until(
                lambda: controller.topology.slots[slot] == to and not controller.topology.moves
            )

        history = await archived(client, Reporter.run, 150)
        await trio.sleep(1)
        await send_some(client, history)
        await move()
        assert (await client._sender.change(ImportPlan(history).piece(257))).rows == 0
        run = await client.import_run(history)
        await move()
        c.members[1].clock.ahead_seconds = IMPORT_PATIENCE_SECONDS
        await trio.sleep(5)
        assert await run.export() == history


@pytest.mark.long
async def test_an_import_changes_no_other_run(nodes, autojump_clock):
    """Its retention begins again. Its run id is unique over all groups."""
    async with nodes(groups=2) as c:
        client = c.client(1)
        history = await archived(client, Line.run, [], retention=fa.Retention(completed=5))
        other = await client.start(Line.run, [], id="run", delay=99)
        with pytest.raises(fa.AlreadyExists, match="belongs to another run"):
            await client.import_run(history)
        with pytest.raises(fa.InvalidInput, match="was open when it was exported"):
            await client.import_run(await other.export())
        await other.terminate()
        await other.delete()
        await trio.sleep(10)
        await client.import_run(history)
        for name in "abcdefgh":
            with pytest.raises(fa.AlreadyExists, match="different workflow id"):
                await client.import_run(with_row(history, 0, workflow_id=name))
        for wanted in (1, 0):
            await trio.sleep(4)
            assert await client.select().count() == wanted


def with_row(history, at, **changes):
    rows = list(history.rows)
    rows[at] = evolve(rows[at], **changes)
    return evolve(history, rows=tuple(rows))


def damaged(history):
    rows, data, bare = history.rows, history.to_bytes(), evolve(history, stamps=())
    yield from (b"", b"\x89PNG", "file.jsonl", data[:-50], data.replace(b"Line", b"Lime"), data * 2)
    for wrong in (rows[:2] + rows[3:], rows[:1] + rows, rows + rows[-1:], rows[:1] + rows[-1:]):
        yield evolve(bare, rows=wrong)
    yield from (evolve(history, run_id=wrong) for wrong in ("", "other"))
    for name in ("", "x" * 2000, "\ud800", "Tally/t"):
        yield with_row(history, 0, workflow_id=name)
    yield with_row(history, 0, workflow_type="flowactor.Bulk")
    yield with_row(history, 1, event=evolve(rows[1].event, level=LEVEL + 1))
    for status in (fa.RunStatus.RUNNING, fa.RunStatus.FAILED):
        yield with_row(history, -1, status=status)
    yield evolve(history, stamps=history.stamps[1:])
    for number in (2**63, -(2**70)):
        yield evolve(history, started_ns=number)
        yield with_row(history, 0, version=number)
        for stamp in ((number, 1), (1, number)):
            yield evolve(history, stamps=(stamp,) * len(rows))
        for name in ("closed_ns", "epoch"):
            yield evolve(history, details=evolve(history.details, **{name: number}))
    for filing in (Filing((("a", "?"),)), Filing(keep=Keep(-(2**70)))):
        yield evolve(history, details=evolve(history.details, filing=filing))


async def test_damaged_and_foreign_files_are_refused(nodes, autojump_clock):
    """They leave nothing behind, and the sound file is taken afterwards."""
    async with nodes() as c:
        client = c.client(1)
        history = await archived(client, Line.run, ["a"])
        for wrong in damaged(history):
            with pytest.raises((fa.InvalidInput, MalformedDataError, fa.Refused)):
                await client.import_run(wrong)
            assert not stored_rows(c)
        assert await (await client.import_run(history)).result() == ["a"]


async def test_the_node_does_not_rely_on_the_checks_of_its_client(nodes, autojump_clock):
    """Each of these would stop the group when it writes or loads its rows."""
    async with nodes() as c:
        sender = c.client(1)._sender
        plan = ImportPlan(await archived(c.client(1), Line.run, []))
        await sender.change(plan.piece(0))
        *rows, last = plan.piece(1).rows
        still_open = evolve(last.fact, status=fa.RunStatus.RUNNING)
        for wrong in (evolve(last, stamp_ns=2**63), evolve(last, fact=still_open)):
            with pytest.raises(fa.InvalidInput, match="does not fit"):
                await sender.change(evolve(plan.piece(1), rows=(*rows, wrong)))


@pytest.mark.long
@pytest.mark.parametrize("folder", ["", "2", "3", "4"])
async def test_exports_of_earlier_versions(nodes, autojump_clock, folder):
    """The cluster has none of their code."""
    if (DATA.parents[2] / "PKG-INFO").exists():
        pytest.skip("the source distribution has no data of earlier releases")
    lines = lzma.decompress((DATA / folder / "histories.jsonl.xz").read_bytes()).splitlines()
    closed = {
        each.info.workflow_id: each
        for each in read_histories(lines)
        if each.status != "open" and each.info.workflow_type not in BUILT_IN_TYPES
    }
    async with nodes() as c:
        for history in closed.values():
            run = await c.client(1).import_run(history)
            assert (await run.export()).rows == history.rows
            assert (await run.describe()).status.value == history.status
        assert await c.client(1).select().count() == len(closed) > 4


@pytest.mark.long
async def test_an_export_without_stamps_and_details(nodes, autojump_clock):
    """Clients below level 5 wrote such exports. They can be imported and forked as well."""
    async with nodes() as c:
        client = c.client(1)
        await client.execute(Line.run, ["a", "b"], id="run")
        history = evolve(await client.get_handle("run").export(), stamps=(), details=None)
        await client.get_handle("run").delete()
        assert await (await (await client.import_run(history)).fork("work")).result() == ["a", "b"]
        assert counts("ab") == [1, 2]


async def test_it_needs_an_operator_with_the_type(nodes, autojump_clock):
    """As a start does."""
    async with nodes() as c:
        history = await archived(c.client(1), Line.run, [])

        def client(*rights):
            serve = c.client(1)._sender._channel.request
            return fa.Client(Access(Account("sam", *rights), serve, lambda _: None))

        for refused in (client(Role.READER), client(Role.OPERATOR, ("Fan",))):
            with pytest.raises(fa.Forbidden):
                await refused.import_run(history)
        assert await (await client(Role.OPERATOR, ("Line",)).import_run(history)).result() == []
