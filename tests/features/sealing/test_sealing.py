"""Nodes with keys store no plain values, and nothing else changes for users."""

import inspect

import pytest
import trio

import flowactor as fa
from flowactor.cluster.user_code import inline
from flowactor.codec.sealing import Sealer
from flowactor.extending import OutboxReport, report_outbox
from flowactor.limits import PAGE_BYTES_MAX
from flowactor.protocol.requests import GetHistory
from flowactor.security import Role
from flowactor.security.keys import Keys
from tests.cluster.harness import cluster
from tests.features.sealing import vaults
from tests.features.sealing.key_rings import give, parked
from tests.features.sealing.vaults import (
    APP,
    K1,
    K2,
    NOTES,
    ONLY_K2,
    SECRET,
    SealedCheckpoint,
    SealedChild,
    SealedHeartbeat,
    SealedPayment,
    SealedSaga,
    SealedVault,
    SealedWait,
    client_with,
    files_with_secret,
)


@pytest.fixture(autouse=True)
def _reset():
    vaults.COMPUTED.clear()
    vaults.OUTAGE.clear()


@pytest.mark.long
async def test_no_file_has_a_plain_value(nodes, tmp_path, autojump_clock):
    """Values come back unchanged from every place that stores them, across a rotation."""
    async with nodes(app=APP, ring=K1) as c:
        client = c.client(1)
        with fa.context(tenant=SECRET):
            run = await client.start(SealedPayment.run, SECRET)
        vault = client.get_actor(SealedVault, "v")
        await vault.update(SealedVault.put, SECRET)
        await vault.signal(SealedVault.refuse, SECRET)
        await client.variable("limit", str).set(SECRET)
        await trio.sleep(70)
        give(c, K2)
        await c.stop()
        await c.start()
        client = c.client(1)
        run, vault = client.get_handle(run.id), client.get_actor(SealedVault, "v")
        assert await run.update(SealedPayment.echo, SECRET) == SECRET
        await run.signal(SealedPayment.confirm, SECRET)
        assert await run.result() == [SECRET] * 6
        assert await run.query(SealedPayment.peek) == SECRET
        assert [note async for note in run.stream(NOTES)] == [SECRET] * 3
        assert await vault.query(SealedVault.read) == {"key": SECRET, "later": SECRET}
        assert (await vault.failed_messages())[0].failure.message == SECRET
        assert await client.variable("limit", str).get() == SECRET
        assert vaults.COMPUTED == [SECRET]
        assert any(SECRET in event.detail for event in await run.history())
        assert SECRET.encode() not in repr((await run.export()).rows).encode()
    assert files_with_secret(tmp_path) == []


@pytest.mark.long
async def test_forks_schedules_queues_and_imports(nodes, tmp_path, autojump_clock):
    """Values that are copied from elsewhere are encrypted too, and a fork keeps its checkpoints."""
    async with nodes(app=APP) as c:
        plain = await c.client(1).start(SealedChild.run, SECRET, id="imported")
        await plain.result()
        exported = await plain.export()
    folder = tmp_path / "with-keys"

    async with cluster(folder, APP, 3, ring=K1, compress=True) as c:
        client = c.client(2)
        assert await (await client.import_run(exported)).result() == SECRET
        vaults.OUTAGE.add("down")
        runs = [await client.start(w.run, SECRET) for w in (SealedCheckpoint, SealedSaga)]
        for run in runs:
            with pytest.raises(fa.WorkflowFailed, match=SECRET):
                await run.result()
        assert all(
            SECRET in run.reason for run in (await client.list(status=fa.RunStatus.FAILED)).runs
        )
        vaults.OUTAGE.clear()
        give(c, K2)
        for run in runs:
            assert await (await run.fork()).result() == SECRET
        assert vaults.COMPUTED == [SECRET]
        await client.schedules.put(fa.Schedule("s", fa.call(SealedChild.run, SECRET), every=3600))
        assert await (await client.schedules.trigger("s")).result() == SECRET
        assert await client.execute(SealedChild.run, SECRET, queue="slow") == SECRET
        reader = client_with(Role.READER, c.node(1))
        [schedule] = await reader.schedules.list()
        assert SECRET.encode() not in schedule.schedule.start
        assert SECRET.encode() in (await client.schedules.describe("s")).schedule.start
        assert [queue.name for queue in await reader.queues.list()] == ["slow"]
    assert files_with_secret(folder) == []


@pytest.mark.long
async def test_a_fork_drops_checkpoints_for_other_arguments(nodes, autojump_clock):
    """The owner compares the arguments, because the state machine cannot."""

    @fa.workflow(name="SealedCheckpoint")
    class Changed:
        async def run(self, text: str) -> str:
            return await vaults.checkpoint_only(text.lower())

    async with nodes(app=APP, ring=K1) as c:
        vaults.OUTAGE.add("down")
        run = await c.client(1).start(SealedCheckpoint.run, SECRET)
        await run.wait()
        vaults.OUTAGE.clear()
        await c.stop()
        await c.start(app=fa.App([Changed]))
        fork = await c.client(1).get_handle(run.id).fork(keys="new")
        assert await fork.result() == SECRET.lower()


@pytest.mark.parametrize("size", [1, 10_000])
async def test_a_repeated_start_is_recognized(nodes, autojump_clock, size):
    """It works across a rotation, and across the day on which keys were introduced."""
    text = SECRET * size
    async with nodes(app=APP) as c:
        first = {"old": await c.client(1).start(SealedWait.run, text, id="old")}
        await c.stop()
        c.members[1].keys = Keys(K1)
        await c.start()
        client = c.client(1)
        first["new"] = await client.start(SealedWait.run, text, id="new")
        give(c, K2)
        for name, run in first.items():
            assert (await client.start(SealedWait.run, text, id=name)).run_id == run.run_id
            with pytest.raises(fa.AlreadyExists):
                await client.start(SealedWait.run, text + "!", id=name)


async def test_a_reader_sees_runs_without_values(nodes, autojump_clock):
    """Views have placeholders, and requests for values are refused."""
    async with nodes(app=APP, ring=K1) as c:
        client, reader = c.client(1), client_with(Role.READER, c.node(1))
        run = await client.start(SealedPayment.run, SECRET, id="pay")
        await client.variable("limit", str).set(SECRET)
        await client.get_actor(SealedVault, "v").update(SealedVault.put, SECRET)
        seen = reader.get_handle("pay")
        shown = [await seen.describe(), await reader.list(failing=True)]
        assert shown[0].steps[0].last_failure.error_type == "builtins.ConnectionError"
        assert SECRET in repr(await client_with(Role.OPERATOR, c.node(1)).list(failing=True))
        await run.signal(SealedPayment.confirm, SECRET)
        assert (await seen.wait()).status is fa.RunStatus.COMPLETED
        shown += [await seen.history(), await seen.wait(), await seen.export()]
        shown.append(await reader.get_handle("SealedVault/v").describe())
        assert SECRET not in repr(shown)
        assert (await seen.history())[1].value == {"$sealed": "k1"}
        refused = (
            seen.result,
            seen.logs,
            lambda: seen.query(SealedPayment.peek),
            lambda: anext(seen.stream(NOTES)),
            lambda: seen._export(opened=True),
            reader.variable("limit", str).get,
        )
        for read in refused:
            with pytest.raises(fa.Forbidden, match="needs the role operator"):
                await read()


async def test_a_missing_key_parks_runs_and_actors(nodes, autojump_clock):
    """The reason names the key, clients get a clear error, and runs resume with the key."""
    async with nodes(app=APP, ring=K1) as c:
        await c.client(1).start(SealedWait.run, SECRET, id="w")
        await c.client(1).get_actor(SealedVault, "v").update(SealedVault.put, SECRET)
        await c.client(1).execute(SealedChild.run, SECRET, id="done")
        await c.client(1).variable("limit", str).set(SECRET)
        await c.stop()
        give(c, ONLY_K2)
        await c.start()
        client = c.client(1)
        run, vault = client.get_handle("w"), client.get_actor(SealedVault, "v")
        await run.signal(SealedWait.add, "")
        await vault.signal(SealedVault.later, "kept")
        assert "key k1" in await parked(run)
        assert "key k1" in await parked(client.get_handle("SealedVault/v"))
        assert (await run.history())[1].value == {"$sealed": "k1"}
        for read in (client.get_handle("done").result, client.variable("limit", str).get):
            with pytest.raises(fa.KeyMissing, match="key k1"):
                await read()
        give(c, K2)
        assert await run.result(10) == [SECRET, ""]
        assert await vault.query(SealedVault.read) == {"key": SECRET, "later": "kept"}


@pytest.mark.long
@pytest.mark.parametrize("workflow", [SealedCheckpoint, SealedHeartbeat], ids=["compute", "beat"])
async def test_a_step_does_not_run_without_its_progress(nodes, autojump_clock, workflow):
    """The run is parked if a checkpoint or a heartbeat cannot be opened, and uses no attempt."""
    async with nodes(app=APP, ring=K1) as c:
        vaults.OUTAGE.add("down")
        run = await c.client(1).start(workflow.run, SECRET)
        await trio.sleep(1)
        vaults.OUTAGE.clear()
        give(c, ONLY_K2)
        assert "key k1" in await parked(run)
        give(c, K2)
        assert SECRET in await run.result(30)
        assert vaults.COMPUTED == [SECRET]


@pytest.mark.long
async def test_a_question_about_a_checkpoint_shows_no_values(nodes, tmp_path, autojump_clock):
    """The question quotes the checkpoint, so it is encrypted and only operators see it."""

    @fa.step(retry=fa.RetryPolicy(maximum_attempts=2))
    async def changing(text: str) -> str:
        await fa.compute("copy", str, text * fa.step_info().attempt)
        raise ConnectionError

    async with nodes(app=fa.App([changing]), ring=K1) as c:
        run = await c.client(1).start(changing.run, SECRET)
        await parked(run)
        assert SECRET in repr(await run.describe())
        seen = client_with(Role.READER, c.node(1)).get_handle(run.id)
        assert SECRET not in repr([await seen.describe(), await seen.history()])
    assert files_with_secret(tmp_path) == []


@pytest.mark.long
async def test_a_node_with_the_key_takes_over(nodes, autojump_clock):
    """A run whose owner lacks a key moves to the one node that has it."""
    async with nodes(3, app=APP, ring=K1) as c:
        run = await c.client(1).start(SealedWait.run, SECRET)
        await trio.sleep(2)
        other = c.owner(run) % 3 + 1
        give(c, K2, other)
        run = c.client(other).get_handle(run.id)
        await run.signal(SealedWait.add, "")
        assert await run.result(30) == [SECRET, ""]


async def test_a_parked_run_shows_no_values(nodes, tmp_path, autojump_clock):
    """The stored reason names the commands, and only operators see their arguments."""

    @fa.workflow(name="SealedWait")
    class Changed(SealedWait):
        async def run(self, text: str) -> list[str]:
            return [await vaults.repeat(text + "!")]

    async with nodes(app=APP, ring=K1) as c:
        await c.client(1).start(SealedWait.run, SECRET, id="w")
        await trio.sleep(1)
        await c.stop()
        await c.start(app=fa.App([Changed]))
        run = c.client(1).get_handle("w")
        assert "recorded: step repeat" in await parked(run)
        assert SECRET in (await run.describe()).diverged
        seen = await client_with(Role.READER, c.node(1)).get_handle("w").describe()
        assert SECRET not in repr(seen)
    assert files_with_secret(tmp_path) == []


@pytest.mark.long
async def test_pages_count_plain_sizes(nodes, autojump_clock):
    """Values that compress well must not all end up in one answer."""
    text = "a" * (PAGE_BYTES_MAX * 2 // 3)
    async with nodes(app=APP, compress=True) as c:
        client = c.client(1)
        run = await client.start(SealedChild.run, text)
        assert await run.result() == text
        assert await client_with(Role.READER, c.node(1)).get_handle(run.id).result() == text
        page = await client._sender.read(GetHistory(run.id, "", 0, 100))
        assert sum(len(event.payload) for event in page.events) <= PAGE_BYTES_MAX


@pytest.mark.long
async def test_large_values_stay_off_the_engine(nodes, monkeypatch, autojump_clock):
    """The engine seals and opens only small values. In virtual time the workflow side has no
    thread, so it is recognized by its frames.
    """
    places = set()

    def watched(method):
        def call(self, data, **options):
            if len(data) > 100_000:
                files = (each.filename for each in inspect.stack(0))
                places.add("workflow side" if inline.__file__ in files else "engine")
            return method(self, data, **options)

        return call

    monkeypatch.setattr(Sealer, "seal", watched(Sealer.seal))
    monkeypatch.setattr(Sealer, "open", watched(Sealer.open))
    text = SECRET * 20_000
    async with nodes(app=APP, ring=K1) as c:
        client = c.client(1)
        await client.variable("large", str).set(text)
        assert await client.variable("large", str).get() == text
        run = await client.start(SealedCheckpoint.run, text)
        assert await run.result() == text
        await run._export(opened=True)
    assert places == {"workflow side"}


@pytest.mark.long
async def test_a_reader_sees_the_problems_of_an_outbox_without_errors(nodes, autojump_clock):
    """Both a refusal and an error of the database can quote a value."""
    report = OutboxReport(1, 0, 1, f"pay-1: {SECRET}", f"its relay fails with DataError: {SECRET}")
    async with nodes(app=APP, ring=K1) as c:
        await report_outbox(c.client(1), "shop", report, c.node(1).group.clock.now_ns() / 1e9)
        reader = client_with(Role.READER, c.node(1))
        for shown in map(repr, [await reader.status(), await reader.cluster.view()]):
            assert [x in shown for x in ("pay-1", "DataError", SECRET)] == [True, True, False]
        assert SECRET in repr(await client_with(Role.OPERATOR, c.node(1)).status())
