"""The directories and backups of data format 8 open whole in this version: ``README.md``."""

import enum
import tarfile
from contextlib import closing
from datetime import UTC, datetime

import pytest
import trio

import flowactor as fa
from flowactor.extending import deliver
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.processes.machines import free_ports
from tests.processes.nodes import ROOT, NodeProcess
from tests.released import workflows_v8 as v8
from tests.released.comparing import comparable, exported
from tests.released.opening import DATA, KEYS, opened, unpack, until
from tests.released.restoring import restored
from tests.released.workflows_v4 import HOUR, Listener

pytestmark = pytest.mark.long

ROWS = ["row 0 then", "row 1 now", "row 2 now", "row 3 now"]
RESULTS = {
    "chatted": v8.conversation(2 * v8.TURNS + 1),
    "chatting": v8.conversation(2 * v8.TURNS + 1),
    "drafting": ["then", *v8.conversation(v8.TURNS)],
    "fanning": ROWS,
    "orphan": "found",
    "publishing": "cleaned up now",
    "retry": ["ann then", "bob now", "cid then", "cleanup now"],
    "shipping": "ann to bob, FAST FULL",
    "syncing": ROWS[:3],
    "throttled": "throttled now",
}
ALERTS = [
    "booking failed acme builtins.ValueError",
    "late timed_out None ",
    "orphan parked None ",
    "payroll failed acme builtins.ValueError",
]
INTERRUPTED = ("drafting", "publishing", "syncing")
"""The nodes change how these are described as soon as they start."""


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run and actor is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(v8.Outside, "ready", False)
    kept, histories = unpack(f"8/{cluster}.tar.xz", tmp_path), exported("8/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v8.APP_WITHOUT_ORPHAN) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name)
            if name not in INTERRUPTED:
                assert comparable(await run.describe(), 8) == comparable(then, 8)
            if not then.status.is_open and (cluster, name) != ("three", "chatted"):
                assert await run.export() == histories[then.run_id]
        view = await c.client.status()
    assert [node.zone for node in view.nodes] == [node.zone for node in kept.view.nodes]
    assert dict(view.settings)["failures"] == 1


@pytest.mark.parametrize("source", ["directories", "backup"])
@pytest.mark.parametrize("cluster", ["one", "three"])
async def test_open_runs_finish(cluster, source, tmp_path, autojump_clock):
    """After an hour, all runs end as they would have, in their cluster or in a restored one."""
    kept = unpack(f"8/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v8.APP, kept.now_ns + HOUR * NANOSECONDS) as c:
            run = c.client.get_handle
            assert {name: await run(name).result() for name in RESULTS} == RESULTS
            await check_alerts_and_retries(c.client)
            await check_ids_and_limits(c.client)
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


async def check_alerts_and_retries(client):
    alerts = [client.get_handle(view.workflow_id) async for view in client.select(type="alerting")]
    assert sorted([await alert.result() for alert in alerts]) == ALERTS
    found = sorted([view.workflow_type async for view in client.search("tenant=acme")])
    assert found == ["alerting", "alerting", "booking", "payroll", "payroll"]
    with pytest.raises(fa.InvalidInput, match="retry"):
        await client.get_handle("payroll").fork(id="another")
    retry = await client.get_handle("booking").fork()
    assert await retry.result() == ["room now", "note then", "bob now"]


async def check_ids_and_limits(client):
    diary = client.get_actor(v8.Diary, "ann")
    assert await diary.update(v8.Diary.write, None, id="new") == v8.TURNS + 1
    assert await diary.query(v8.Diary.content) == (v8.conversation(v8.TURNS + 1), None)
    later = await client.start(Listener.run, id="cancelled", if_closed="replace")
    await deliver(client, fa.Message.cancel("cancelled"), "once")
    assert not (await later.describe()).cancel_requested
    limits = {each.key: each.per_key for each in await client.queues.keys(v8.CRM)}
    assert limits["vip"] == 10
    (trial,) = await client.schedules.list()
    assert (trial.next, trial.runs_left) == (datetime(2040, 12, 25, 8, tzinfo=UTC), 14)


def test_histories_replay(tmp_path):
    """The code that made them agrees with all exported histories, encrypted or not."""
    keys = unpack("8/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v8.APP, list(exported("8/").values()), keys=keys).check()


class Speed(enum.Enum):
    SLOW = "by ship"
    FAST = "by air"


@fa.workflow
async def shipping(speed: Speed, vat: v8.Vat, receiver: str, sender: str) -> str:
    await fa.sleep(HOUR)
    return f"{sender} to {receiver}, {speed.name} {vat.name}"


async def test_changed_code_reads_the_stored_names(tmp_path, autojump_clock):
    """Arguments follow the names of their parameters, and members of an enum keep their names."""
    kept = unpack("8/one.tar.xz", tmp_path)
    with trio.fail_after(300):
        async with opened(kept, fa.App([shipping]), kept.now_ns + HOUR * NANOSECONDS) as c:
            assert await c.client.get_handle("shipping").result() == RESULTS["shipping"]


@pytest.mark.processes
def test_a_machine_with_two_processes_continues(tmp_path):
    """``flowactor node --cores`` finds the data of both of its processes."""
    with tarfile.open(DATA / "8/cores.tar.xz") as archive:
        archive.extractall(tmp_path, filter="data")
    options = ["--data", str(tmp_path / "machine"), "--listen", free_ports(), "--cores", "2"]
    options += ["--app", "tests.released.workflows_v8:APP"]
    with closing(NodeProcess(options, tmp_path / "log", cwd=ROOT)) as node:
        node.start()
        with fa.sync.connect(node.address) as client:
            for number in range(10):
                run = client.get_handle(f"listener-{number}")
                run.signal(Listener.say, "end")
                assert run.result() == [str(number), "end"]
            assert client.status().tolerance.machines == 1
