"""The directories and backups of data format 11 open whole in this version: ``README.md``."""

from itertools import groupby

import pytest
import trio

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.released import workflows_v8 as v8
from tests.released import workflows_v11 as v11
from tests.released.comparing import comparable, exported
from tests.released.opening import KEYS, opened, unpack, until
from tests.released.restoring import restored
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import HOUR

pytestmark = pytest.mark.long

DELAYED = [f"delayed-{number}" for number in range(v11.DELAYED)]
BURST = [f"burst-{number}" for number in range(v11.BURST)]
RESULTS = {
    **{f"sleeping-{number}": ["woken then", "woken now"] for number in range(v11.SLEEPERS)},
    **dict.fromkeys(DELAYED, "shop.plain now"),
    **dict.fromkeys(BURST, "burst now"),
    "retained": "retained then",
}


@pytest.mark.parametrize(("cluster", "lost"), [("one", "state-*"), ("three", "")])
async def test_every_run_is_unchanged(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(Outside, "ready", False)
    kept = unpack(f"11/{cluster}.tar.xz", tmp_path)
    histories = exported("11/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, v11.APP) as c:
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            run = c.client.get_handle(name, then.run_id)
            assert comparable(await run.describe()) == comparable(then)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]
        unresolved = c.client.search("@unresolved=true")
        assert [view.workflow_id async for view in unresolved] == ["unresolved"]
        await trio.sleep(30)
        assert not any(group.unchecked for group in (await c.client.status()).groups)


async def in_closing_order(client: fa.Client, names: list[str]) -> list[str]:
    closed = {name: (await client.get_handle(name).describe()).closed_ns for name in names}
    return sorted(names, key=closed.get)


async def check_keys(client: fa.Client) -> None:
    """Each failure has the idempotency key of its step, and each retry returns its own key."""
    await client.get_handle("unresolved").fork(keys="keep")
    failed = {}
    async for view in client.search("type=paying status=failed"):
        outcome = await client.get_handle(view.workflow_id, view.run_id).wait()
        failed[view.workflow_id] = outcome.failure.message
    for name in ("kept-retry", "bulk", "unresolved", "renewed-retry"):
        is_kept = await client.get_handle(name).result() == failed[name.removesuffix("-retry")]
        assert is_kept == (name != "renewed-retry")


@pytest.mark.parametrize(
    ("cluster", "source"), [("one", "backup"), ("one", "directories"), ("three", "directories")]
)
async def test_open_runs_finish(cluster, source, tmp_path, monkeypatch, autojump_clock):
    """After three hours, all runs end in their order, in their cluster or in a restored one."""
    monkeypatch.setattr(Outside, "ready", True)
    kept = unpack(f"11/{cluster}.tar.xz", tmp_path)
    if source == "backup":
        kept = restored(kept)
    with trio.fail_after(300):
        async with opened(kept, v11.APP, kept.now_ns + 3 * HOUR * NANOSECONDS) as c:
            client = c.client
            await client.queues.resume(v11.BURSTS)
            assert {name: await client.get_handle(name).result() for name in RESULTS} == RESULTS
            assert await in_closing_order(client, DELAYED) == DELAYED
            slots = c.nodes[0].controller.topology.slots
            groups = [slots[slot_of(name)] for name in await in_closing_order(client, BURST)]
            assert len(list(groupby(groups))) > 4, "the groups of the burst no longer alternate"
            await check_keys(client)
            for name in BURST:  # these ids are in both groups
                options = {"id": name, "queue": "retired", "if_closed": "replace"}
                assert await client.execute(v8.stamp.run, "late", **options) == "late now"
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


def test_histories_replay(tmp_path):
    """The app agrees with all exported histories, encrypted or not."""
    keys = unpack("11/three.tar.xz", tmp_path).folder / KEYS
    keys.chmod(0o600)
    replay_histories(v11.APP, list(exported("11/").values()), keys=keys).check()
