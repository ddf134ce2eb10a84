"""The directories and backups of data format 10 open whole in this version: ``README.md``."""

import sqlite3
from contextlib import closing

import pytest
import trio

import flowactor as fa
from flowactor.extending import deliver
from flowactor.limits import NANOSECONDS
from flowactor.machine.history import AttemptFailed
from flowactor.testing.replay import replay_histories
from tests.released import workflows_v8 as v8
from tests.released import workflows_v10 as v10
from tests.released.comparing import comparable, exported
from tests.released.opening import KEYS, opened, unpack, until
from tests.released.restoring import restored
from tests.released.workflows_v4 import HOUR

pytestmark = pytest.mark.long

NEW_TABLES = {
    "dormant_lists",
    "dormant_runs",
    "dormant_totals",
    "full_disks",
    "recovering_steps",
    "released_attempts",
    "reported_errors",
    "retrials",
    "wake_pace",
    "wake_times",
}
RESULTS = {
    **{f"sleeping-{number}": ["asleep then", "awake now"] for number in range(v10.SLEEPERS)},
    "approving": "yes",
    "moved": [1] * 5,
    "keeping": [
        "Point(x=1, y=(2, 3))",
        "Price(cents=400, tax=Decimal('0.19'))",
        "KeyError('inner')",
        "'vanished.VanishedError'",
    ],
    "tab": [1, 10, 20],  # two old defaults and a new one, without the tip and the outbox's signal
    "nagging": ["answered now"] * 2,
    "recovering": "recovered now",
    "suspect": "innocent now",
    "finished-task": "shop.plain attempt 1 then",
    "flaky-task": "shop.flaky attempt 2 now",
    "parked-task": "shop.new attempt 1 now",
    "reported-task": "shop.new attempt 1 now",
    "delayed": "delayed now",
    "short-retry": ["ann in short then", "bob in short-retry then"],
    "closing-retry": [
        "ann in closing then",
        "bob in closing-retry then",
        "cid in closing then",
        "report in closing-retry now",
    ],
    "failed-retry": [
        "ann in failed then",
        "bob in failed-retry now",
        "cid in failed then",
        "report in failed then",
    ],
}


@pytest.mark.parametrize("cluster", ["one", "three"])
def test_the_fixtures_have_rows_in_each_new_table(cluster, tmp_path):
    """Otherwise the other tests would say nothing about that table."""
    filled = set()
    for path in unpack(f"10/{cluster}.tar.xz", tmp_path).directory(1).glob("state-[12].db"):
        with closing(sqlite3.connect(path)) as state:
            present = {name for (name,) in state.execute("SELECT name FROM sqlite_master")}
            for table in NEW_TABLES & present:
                if state.execute(f"SELECT 1 FROM {table}").fetchone():
                    filled.add(table)
    assert filled == NEW_TABLES


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(v10.Outside, "ready", False)
    kept = unpack(f"10/{cluster}.tar.xz", tmp_path)
    histories = exported("10/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v10.APP) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name, then.run_id)
            if name != "released":  # it continues as soon as the nodes start
                assert comparable(await run.describe()) == comparable(then)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]
        assert any(c.nodes[0].groups[group].machine.dormant.count for group in (1, 2))
        assert await c.client.get_handle("released").result() == [1] * 5
        assert kept.runs["twice"].fork_status == "completed"
        assert not any(queue.running for queue in await c.client.queues.list())
        rows = (await c.client.get_handle("recovering").export()).rows
        failures = [row.failure for row in rows if isinstance(row, AttemptFailed)]
        if cluster == "one":  # the messages of the other cluster are encrypted
            assert [each.message == v10.COMPLAINT for each in failures] == [True] * 4 + [False] * 2


async def answer_waiting_runs(client: fa.Client) -> None:
    run = client.get_handle
    (promise,) = (await run("approving").describe()).calls.promises
    assert await client.resolve(promise.token, "yes")
    await deliver(client, v10.OUTBOX_SIGNAL, "row-1")
    await run("tab").signal(v10.Tab.add)
    assert await run("closing-retry").decide("rerun")
    assert await run("short-retry").decide("reuse")
    retry = await run("failed").fork(id="failed-retry")
    with pytest.raises(fa.DeterminismViolation, match="needs a decision"):
        await retry.result()
    assert await retry.decide("reuse")


@pytest.mark.parametrize(
    ("cluster", "source"), [("one", "backup"), ("one", "directories"), ("three", "directories")]
)
async def test_open_runs_finish(cluster, source, tmp_path, monkeypatch, autojump_clock):
    """After an hour and a deploy, all runs end correctly, in their cluster or in a restored one."""
    monkeypatch.setattr(v10.Outside, "ready", True)
    kept = unpack(f"10/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v10.NEXT_APP, kept.now_ns + HOUR * NANOSECONDS) as c:
            client = c.client
            run = client.get_handle
            await trio.sleep(10)  # the nodes have reported that their disks have space again
            await answer_waiting_runs(client)
            assert {name: await run(name).result() for name in RESULTS} == RESULTS
            if source == "directories":  # this run began after the backup
                # Its move is overdue, and may cut off one attempt.
                assert sorted(await run("released").result()) in ([1] * 5, [1, 1, 1, 1, 2])

            debounced = await client.debounce(
                v8.stamp.run, "third", id="index", quiet=1, queue=v10.INDEXING
            )
            assert debounced.id in kept.runs
            await client.queues.resume(v10.INDEXING)
            assert await debounced.result() == "third now"

            (periodic,) = await client.schedules.list()
            assert periodic.schedule.every == 200 * 24 * HOUR
            alerts = [
                await run(view.workflow_id).result()
                async for view in client.select(type="alerting")
            ]
            assert alerts.count("nagging running -") == 1
            assert alerts.count("reported-task parked shop.new") == 1
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


def test_histories_replay(tmp_path):
    """The next deploy agrees with all exported histories, encrypted or not."""
    keys = unpack("10/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v10.NEXT_APP, list(exported("10/").values()), keys=keys).check()
