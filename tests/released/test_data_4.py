"""The directories of data format 4 open whole in this version: ``README.md``."""

from typing import Any

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.released.comparing import comparable, exported, shape
from tests.released.opening import opened, unpack, until
from tests.released.workflows_v1 import Outside
from tests.released.workflows_v4 import APP, HOUR, LINE, ROWS, Asking, Cart, Listener, book

RESULTS = {
    "admitted": ["end"],
    "asking": [1, 2],
    "begun": "booked soon",
    "broken": ["booked van", "shipped"],
    "caller-cancel": "WorkflowCancelled",
    "caller-lost": "NotFound",
    "caller-signal": "called end",
    "caller-terminate": "WorkflowTerminated",
    "caller-update": "end",
    "continued": "booked box 2",
    "continuing": "booked box 2",
    "copied": 0,
    "copying": 3,
    "delayed": "booked late",
    "dequeued": "booked through",
    "fork": ["booked van", "shipped"],
    "hourly@2026-03-01T00:00:00Z": "00:00",
    "hourly@2026-03-01T01:00:00Z": "01:00",
    "left": ["end"],
    "left-abandon": ["hello", "abandon", "end"],
    "origin": ["booked van", "shipped"],
    "parent": ["end"],
    "parent-abandon": ["hello", "abandon", "end"],
    "paused": ["end"],
    "queued-a": "booked a",
    "queued-b": "booked b",
    "replaced": ["end"],
    "resumed": ["end"],
    "reused": "booked second",
    "shopper": 8,
    "undelivered": "called end",
    "updated": ["one", "oops", "end"],
    "updating": ["one", "oops", "end"],
}
ERRORS = {
    fa.WorkflowFailed: ("rejected", "undoing", "undone"),
    fa.WorkflowCancelled: ("left-cancel", "parent-cancel", "many-0", "many-1"),
    fa.WorkflowTerminated: ("left-terminate", "parent-terminate"),
    fa.NotFound: ("deleted", "expired", "expiring"),
}
LISTENING = (
    *("admitted", "left-abandon", "of-cart", "parent-last", "parent-abandon", "replaced"),
    *("target-signal", "target-update", "unreached", "updating"),
)
IN_MOTION = ("undelivered", "unreached")
"""A message between these two is on its way."""


@pytest.mark.long
@pytest.mark.parametrize(("cluster", "lost"), [("one", ""), ("three", ""), ("one", "state-*")])
async def test_all_is_as_it_was(cluster, lost, tmp_path, monkeypatch, autojump_clock):
    """Each run and actor is described as it was, also by a node that has only its log left."""
    monkeypatch.setattr(Outside, "ready", False)
    kept, histories = unpack(f"4/{cluster}.tar.xz", tmp_path), exported("4/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, APP) as c:
        listed = {run.workflow_id async for run in c.client.select()}
        assert listed == {name for name, run in kept.runs.items() if not is_bulk(run)}
        for name, then in kept.runs.items():
            run = c.client.get_handle(name)
            if name not in IN_MOTION:
                assert comparable(await run.describe(), 4) == comparable(then, 4)
            if not then.status.is_open:
                assert await run.export() == histories[then.run_id]
        assert shape(await c.client.status()) == shape(kept.view)
        assert await c.client.search("tenant=acme round=2").count() == 2
        assert await c.client.search("fresh=true").count() == 0
        assert (await c.client.queues.describe(LINE)).waiting == 2
        notes = {view.name: view.note for view in await c.client.schedules.list()}
        assert notes["often"] == "not now"
        assert await results_of(c.client, "reused") == ["booked first", "booked second"]


def is_bulk(run: Any) -> bool:
    return run.workflow_type == "flowactor.Bulk"


async def results_of(client: fa.Client, prefix: str) -> list[str]:
    """Of all runs whose ids begin so, replaced ones included."""
    found = client.select(id_prefix=prefix)
    runs = [client.get_handle(run.workflow_id, run_id=run.run_id) async for run in found]
    return sorted([await run.result() for run in runs])


@pytest.mark.long
@pytest.mark.parametrize("cluster", ["one", "three"])
async def test_open_runs_go_on_to_their_ends(cluster, tmp_path, autojump_clock):
    """The nodes were down for an hour. All that waited ends as it would have, what had ended has
    its outcome, and all nodes have the same state then.
    """
    kept = unpack(f"4/{cluster}.tar.xz", tmp_path)
    [bulk] = [name for name, run in kept.runs.items() if is_bulk(run) and run.status.is_open]
    assert any(group.undelivered for group in kept.view.groups)
    with trio.fail_after(120):
        async with opened(kept, APP, kept.now_ns + HOUR * NANOSECONDS) as c:
            await let_all_go_on(c.client, bulk)
            await look_at_runs(c.client)
            await look_at_actors(c.client)
            await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


async def let_all_go_on(client: fa.Client, bulk: str) -> None:
    run = client.get_handle
    first, second = await run("asking").query(Asking.tokens)
    assert not await client.resolve(first, 9)
    assert await client.resolve(second, 2)
    assert await run("updating").update(Listener.add, "again", id="first") == 1
    assert await run("paused").resume()
    assert await run(bulk).resume()
    await run("broken").fork(keys="new")
    await trio.sleep(5)
    for name in LISTENING:
        await run(name).signal(Listener.say, "end")
    await client.get_bulk(bulk).wait()


async def look_at_runs(client: fa.Client) -> None:
    run = client.get_handle
    assert {name: await run(name).result() for name in RESULTS} == RESULTS
    for error, names in ERRORS.items():
        for name in names:
            with pytest.raises(error):
                await run(name).result()
    for name in ("updated", "updating"):
        assert await run(name).update_result("later", int) == 3
        with pytest.raises(fa.UpdateFailed, match="a slip"):
            await run(name).update_result("bad-oops", int)
    assert [row async for row in run("copied").stream(ROWS)] == [-1, 0, 1]
    assert [row async for row in run("copying").stream(ROWS)] == [-1, 0, 1, 2, 3, 4]
    assert await results_of(client, "typing") == ["booked bo"]
    assert await client.execute(book.run, "anew", id="deleted") == "booked anew"
    assert {view.workflow_type async for view in client.search("status=open")} == {"Cart"}


async def look_at_actors(client: fa.Client) -> None:
    idle, busy, deleted = (client.get_actor(Cart, key) for key in ("idle", "busy", "deleted"))
    assert await idle.update(Cart.add, "tea", 3, id="tea") == 3
    assert await idle.query(Cart.content) == (8, ["jam", "tea"], ["nudged", "nudged", "end"])
    assert await busy.query(Cart.content) == (3, ["tea"], ["thought", "nudged", "nudged"])
    assert await deleted.query(Cart.content) == (0, [], [])


def test_histories_replay():
    """The code that made them agrees with all exported histories, open and closed."""
    report = replay_histories(APP, list(exported("4/").values()))
    report.check()
    ends = {"completed", "failed", "cancelled", "terminated", "open"}
    assert {result.status for result in report.results} == ends
