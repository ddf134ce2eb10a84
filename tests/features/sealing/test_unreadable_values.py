"""Queues, schedules, bulk operations and imports with keys, and values that cannot be opened."""

import pytest
import trio

import flowactor as fa
from flowactor.codec.sealing import Sealer
from tests.cluster.harness import cluster
from tests.features.sealing import vaults
from tests.features.sealing.key_rings import give, parked
from tests.features.sealing.vaults import (
    APP,
    K1,
    K2,
    ONLY_K2,
    SECRET,
    SealedChild,
    SealedWait,
    files_with_secret,
)


@pytest.mark.long
async def test_queued_runs_wait_for_their_key(nodes, autojump_clock):
    """A run that gets its turn is parked and gives its slot back, so a readable run can begin."""
    async with nodes(app=APP, ring=K1) as c:
        client = c.client(1)
        await client.queues.pause("slow")
        runs = [await client.start(SealedChild.run, f"{SECRET}{n}", queue="slow") for n in range(2)]
        give(c, ONLY_K2)
        runs.append(await client.start(SealedChild.run, f"{SECRET}2", queue="slow"))
        await client.queues.resume("slow")
        assert "key k1" in await parked(runs[0])
        assert await runs[2].result(30) == f"{SECRET}2"
        give(c, K2)
        assert [await run.result(30) for run in runs] == [f"{SECRET}{n}" for n in range(3)]


@pytest.mark.long
async def test_a_schedule_waits_for_its_key(nodes, autojump_clock):
    """The schedule is parked, and catches up on its times once the key is back."""
    async with nodes(app=APP, ring=K1) as c:
        call = fa.call(SealedChild.run, SECRET)
        await c.client(1).schedules.put(fa.Schedule("s", call, every=20, overlap="allow_all"))
        await c.stop()
        give(c, ONLY_K2)
        await c.start()
        client = c.client(1)
        await trio.sleep(45)
        assert "key k1" in await parked(client.get_handle("flowactor.Schedule/s"))
        assert "key_missing" in {each.kind for each in (await client.status()).problems}
        with pytest.raises(fa.UnsealError, match="key k1"):
            await client.schedules.describe("s")
        give(c, K2)
        await trio.sleep(3)
        events = (await client.schedules.describe("s")).recent
        assert [event.what for event in events] == ["started", "started"]
        assert [await client.get_handle(event.detail).result() for event in events] == [SECRET] * 2


@pytest.mark.long
async def test_a_damaged_value_parks_only_its_run(nodes, monkeypatch, autojump_clock):
    """The run is not failed and its signal is not dropped, and the reason says what happened."""
    seal = Sealer.seal

    def damage(self, data, **options):
        stored = seal(self, data, **options)
        return stored[:-1] + bytes([stored[-1] ^ 1]) if b"damaged" in data else stored

    monkeypatch.setattr(Sealer, "seal", damage)
    async with nodes(app=APP, ring=K1) as c:
        client = c.client(1)
        run = await client.start(SealedWait.run, SECRET)
        await run.signal(SealedWait.add, "damaged")
        assert "key k1 is damaged" in await parked(run)
        assert await client.execute(SealedChild.run, SECRET) == SECRET
        await run.resume()
        await trio.sleep(5)
        assert "key k1 is damaged" in await parked(run)
        assert await run.history()
        assert await run.terminate()


@pytest.mark.long
async def test_bulk_arguments_are_encrypted(nodes, tmp_path, autojump_clock):
    """They reach every run, and are stored neither with the operation nor with the runs."""
    async with nodes(app=APP, ring=K1) as c:
        client = c.client(1)
        runs = [await client.start(SealedWait.run, "first") for _ in range(2)]
        selection = client.select(type="SealedWait")
        assert await selection.signal(SealedWait.add, SECRET) == 2
        assert await selection.signal(SealedWait.add, "") == 2
        assert [await run.result() for run in runs] == [["first", SECRET, ""]] * 2
    assert files_with_secret(tmp_path) == []


@pytest.mark.long
async def test_a_plain_export_is_encrypted_on_import(nodes, tmp_path, autojump_clock):
    """This includes the errors, checkpoints and compensations of a failed run, which can fork."""
    vaults.OUTAGE.add("down")
    exports = []
    async with nodes(app=APP) as c:
        for workflow in (vaults.SealedSaga, vaults.SealedHeartbeat):
            run = await c.client(1).start(workflow.run, SECRET)
            await run.wait()
            exports.append(await run.export())
    vaults.OUTAGE.clear()
    async with cluster(tmp_path / "with-keys", APP, 1, ring=K1) as c:
        runs = [await c.client(1).import_run(each) for each in exports]
        for run in runs:
            with pytest.raises(fa.WorkflowFailed, match=SECRET):
                await run.result()
        assert await (await runs[0].fork()).result() == SECRET
    assert files_with_secret(tmp_path / "with-keys") == []
