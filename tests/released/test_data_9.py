"""The directories and backups of data format 9 open whole in this version: ``README.md``."""

import pytest
import trio

from flowactor.limits import NANOSECONDS
from flowactor.machine.history import AttemptFailed
from flowactor.testing.replay import replay_histories
from tests.released import workflows_v8 as v8
from tests.released import workflows_v9 as v9
from tests.released.comparing import comparable, exported
from tests.released.opening import KEYS, opened, unpack, until
from tests.released.restoring import restored
from tests.released.workflows_v4 import HOUR

pytestmark = pytest.mark.long


def bills(name, last):
    return [f"ann in {name} then", f"bob in {name}-retry then", f"cid in {last} then"]


RESULTS = {
    "chatted": v8.conversation(2 * v8.TURNS + 1),
    "chatting": v8.conversation(2 * v8.TURNS + 1),
    "chat-retry": v8.conversation(v8.TURNS + 1),
    "reusing-retry": bills("reusing", "reusing"),
    "redoing-retry": bills("redoing", "redoing-retry"),
    "failing": "answered now",
    "reported": "answered now",
    "wrapping": True,
}


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run and actor is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(v9.Outside, "ready", False)
    kept, histories = unpack(f"9/{cluster}.tar.xz", tmp_path), exported("9/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v9.APP) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name, then.run_id)
            assert comparable(await run.describe()) == comparable(then)
            if not then.status.is_open and then.run_id in histories:
                assert await run.export() == histories[then.run_id]
        rows = (await c.client.get_handle("failing").export()).rows
        logs = [row.failure.log for row in rows if isinstance(row, AttemptFailed)]
        assert len(logs) == 1
        assert cluster == "three" or [line.text for line in logs[0]] == ["nobody answers"]
        assert kept.runs["repaired"].fork_status == "completed"
        assert not any(queue.running for queue in await c.client.queues.list())


@pytest.mark.parametrize(("cluster", "source"), [("one", "backup"), ("three", "directories")])
async def test_open_runs_finish(cluster, source, tmp_path, monkeypatch, autojump_clock):
    """After an hour, all runs end as they would have, in their cluster or in a restored one."""
    monkeypatch.setattr(v9.Outside, "ready", False)
    kept = unpack(f"9/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v9.APP, kept.now_ns + HOUR * NANOSECONDS) as c:
            run = c.client.get_handle
            await trio.sleep(10)  # the alert for "failing" has become due
            v9.Outside.ready = True
            for name in ("failing", "reported"):
                await run(name).retry_now()
            assert {name: await run(name).result() for name in RESULTS} == RESULTS
            diary = c.client.get_actor(v8.Diary, "ann")
            assert await diary.query(v8.Diary.content) == (v8.conversation(v8.TURNS + 1), None)
            alerts = [
                await run(x.workflow_id).result() async for x in c.client.select(type="alerting")
            ]
            failing = sorted(alert for alert in alerts if "running" in alert)
            assert failing == ["failing running nag", "reported running nag"]
            assert await run("asking-retry").decide("reuse")
            assert await run("asking-retry").result() == bills("asking", "asking")
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


def test_histories_replay(tmp_path):
    """The code that made them agrees with all exported histories, encrypted or not."""
    keys = unpack("9/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v9.APP, list(exported("9/").values()), keys=keys).check()
