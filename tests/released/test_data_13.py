"""The directories and backups of data format 13 open whole in this version: ``README.md``."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.released import workflows_v13 as v13
from tests.released.comparing import comparable, exported
from tests.released.opening import KEYS, opened, unpack, until
from tests.released.releases import LATEST_FORMAT
from tests.released.restoring import restored
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(LATEST_FORMAT < 13, reason="the release command writes these fixtures"),
]

RESULTS = {
    "interrupted": "resumed now",
    "paying": ["printed then", "unknown now"],
    "dialing": "dialed now",
    "overstaying": "timed out now",
    "noting": "refused now",
    "dividing": ["due now", "0." + "3" * 28],
    "renamed-answered": "rent then",
    "quote-answered": "first then",
    "retry-answered": ["room then", "deposit then"],
}
INTERRUPTED = ("paying", "travelling")
"""The end of a node's process changes these runs."""


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(Outside, "ready", False)
    kept = unpack(f"13/{cluster}.tar.xz", tmp_path)
    histories = exported("13/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v13.APP) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name, then.run_id)
            if name not in INTERRUPTED:
                assert comparable(await run.describe()) == comparable(then)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]


async def check_cleanup(client: fa.Client) -> None:
    for name, status in (("cancelled", "cancelled"), ("expiring", "timed_out")):
        run = client.get_handle(name)
        assert (await run.wait()).status.value == status
        assert await run.variable("seat", str) == "released now"


async def check_messages(client: fa.Client) -> None:
    tab, approving = client.get_handle("tab"), client.get_handle("approving")
    assert await tab.update(v13.Tab.close, id="closing") == ["noted", "closed now"]
    await client.resolve(await approving.variable("token", str), "approved")
    assert await approving.result() == "approved"


async def check_questions(client: fa.Client) -> None:
    """No answer repeats a step or a checkpoint that it is meant to reuse."""
    quote, retry = client.get_handle("quote-asking"), client.get_handle("retry-asking")
    assert await quote.decide("rerun")
    assert await quote.result() == "later now"
    for answer in ("reuse", "rerun"):
        assert await retry.decide(answer)
        await trio.sleep(5)
    assert await retry.result() == ["room then", "deposit now"]
    assert await client.get_handle("reporting").decide("reuse")
    assert await client.get_handle("reporting").result() == "fee then"
    await client.get_actor(v13.Till, "asking").redeliver()
    await trio.sleep(5)
    for name in ("asking", "answered"):
        assert (
            await client.get_actor(v13.Till, name).query(v13.Till.read) == "packed then, held then"
        )


async def check_tasks(client: fa.Client) -> None:
    await client.queues.resume(v13.RENDERS)
    for name, when in (("ended-tasks", "then"), ("waiting-tasks", "now")):
        tasks = map(client.get_handle, await client.get_handle(name).result())
        assert [await task.result() for task in tasks] == [
            *(f"rendered {number} {when}" for number in range(v13.TASKS)),
            f"indexed 7 {when}",
        ]


@pytest.mark.parametrize(
    ("cluster", "source"), [("one", "backup"), ("one", "directories"), ("three", "directories")]
)
async def test_open_runs_finish(cluster, source, tmp_path, monkeypatch, autojump_clock):
    """After three hours, all runs end, in their cluster or in a restored one."""
    monkeypatch.setattr(Outside, "ready", True)
    kept = unpack(f"13/{cluster}.tar.xz", tmp_path)
    results = RESULTS | ({"travelling": "compensated now"} if cluster == "one" else {})
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v13.APP, kept.now_ns + 3 * HOUR * NANOSECONDS) as c:
            client = c.client
            assert {name: await client.get_handle(name).result() for name in results} == results
            for check in (check_cleanup, check_messages, check_questions, check_tasks):
                await check(client)
            [failing] = kept.runs["prepared"].steps
            assert await client.get_handle("prepared").result() == failing.last_failure.message
            assert not (await client.status()).moves
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


async def test_a_restored_cluster_knows_when_it_was_restored(tmp_path, monkeypatch, autojump_clock):
    """A run whose timeout had passed by then must not compensate."""
    monkeypatch.setattr(Outside, "ready", True)
    kept = unpack("13/restored.tar.xz", tmp_path)
    async with opened(kept, v13.APP) as c:
        overdue = await c.client.get_handle("overdue").describe()
        assert comparable(overdue) == comparable(kept.runs["overdue"])
        assert "before the cluster was restored" in overdue.reason
        assert len((await c.client.status()).restores) == 1


def test_histories_replay(tmp_path):
    """The app agrees with all exported histories, encrypted or not."""
    keys = unpack("13/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v13.APP, list(exported("13/").values()), keys=keys).check()
