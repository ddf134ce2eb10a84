"""The directories and backups of data format 6 open whole in this version: ``README.md``."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.released import workflows_v6 as v6
from tests.released.comparing import comparable, exported
from tests.released.opening import KEYS, opened, unpack, until
from tests.released.restoring import restored
from tests.released.workflows_v4 import HOUR, Listener, book

RESULTS = {
    "admitted": ["end"],
    "daily@2026-02-28T00:30:00Z": "00:30",
    "developed": "then",
    "inquired": ["then", "now"],
    "inquired-twice": ["then", "now"],
    "inquiring": ["then", "now"],
    "large": f"booked {v6.LARGE}",
    "overseeing": [1, "booked one", "booked two"],
    "paid": "paid",
    "paying": "unknown",
    "plan": "ann basic once end",
    "plan-child": "booked two",
    "queued": "booked later",
    "throttled": 2,
}
INTERRUPTED = ("paying", "inquiring")
"""These continue as soon as the nodes start."""


@pytest.mark.long
@pytest.mark.parametrize(("cluster", "lost"), [("one", ""), ("three", ""), ("one", "state-*")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run and actor is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(v6.Outside, "ready", False)
    kept, histories = unpack(f"6/{cluster}.tar.xz", tmp_path), exported("6/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v6.APP) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name)
            if name not in INTERRUPTED:
                assert comparable(await run.describe(), 6) == comparable(then, 6)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]


@pytest.mark.long
@pytest.mark.parametrize("source", ["directories", "backup"])
@pytest.mark.parametrize("cluster", ["one", "three", "0.3.0/one", "0.3.0/three"])
async def test_open_runs_finish(cluster, source, tmp_path, autojump_clock):
    """After an hour, all runs end as they would have, in their cluster or in a restored one."""
    kept = unpack(f"6/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v6.APP, kept.now_ns + HOUR * NANOSECONDS) as c:
            await finish_runs(c.client)
            await check_results(c.client)
            await check_actors_and_variables(c.client, fa.Blobs(tmp_path / "blobs"))
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


async def finish_runs(client):
    run = client.get_handle
    await run("plan").signal(v6.Plan.note, "once", id="first")
    await run("plan").signal(v6.Plan.note, "end")
    await run("admitted").signal(Listener.say, "end")
    for name in ("inquired", "inquired-twice"):
        await run(name).fork()


async def check_results(client):
    run = client.get_handle
    assert {name: await run(name).result() for name in RESULTS} == RESULTS
    for name in ("stamped", "stamping"):
        stamped = await run(name, workflow=v6.stamping).result()
        assert stamped == v6.invoice(40, "acme", "acme", "acme")
    grid = await run("grid").result()
    assert (grid.dtype, grid.tolist()) == ("<i4", [[0, 1], [2, 3], [4, 5]])
    for name, error in {"undone": "sold out", "undoing": "sold out", "spoiled": "overex"}.items():
        with pytest.raises(fa.WorkflowFailed, match=error):
            await run(name).result()
    # Repeated starts are still recognized, and others are still refused.
    assert await client.execute(book.run, v6.LARGE, id="large") == RESULTS["large"]
    assert await client.execute(v6.stamping, v6.invoice(40), 0, id="stamped") == stamped
    with pytest.raises(fa.AlreadyExists):
        await client.start(v6.stamping, v6.invoice(41), 0, id="stamped")


async def check_actors_and_variables(client, blobs):
    till, closed = (client.get_actor(v6.Till, key) for key in ("open", "closed"))
    assert len(await till.failed_messages()) == 2
    await till.signal(v6.Till.insert, v6.Coin.CENT, False, id="first")
    await till.redeliver()
    await trio.sleep(1)
    assert await till.query(v6.Till.content) == {v6.Coin.CENT: 1, v6.Coin.EURO: 2}
    assert await closed.query(v6.Till.content) == {}
    assert await client.variable("invoice", v6.Invoice).get() == v6.invoice(40)
    assert await blobs.get(await client.variable("letter", fa.Blob[str]).get()) == "dear ann"


@pytest.mark.long
def test_histories_replay(tmp_path):
    """The code that made them agrees with all exported histories, encrypted or not."""
    keys = unpack("6/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v6.APP, list(exported("6/").values()), keys=keys).check()
