"""The directories of data format 5 open whole in this version: ``README.md``."""

import pytest
import trio

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.testing.replay import replay_histories
from tests.released.comparing import comparable, exported
from tests.released.opening import opened, unpack, until
from tests.released.workflows_v4 import HOUR, ROWS, Listener
from tests.released.workflows_v5 import APP, Desk, Shelf


@pytest.mark.long
@pytest.mark.parametrize(("cluster", "lost"), [("one", ""), ("three", ""), ("one", "state-*")])
async def test_all_is_as_it_was_and_goes_on(cluster, lost, tmp_path, autojump_clock):
    """Imported runs can be forked, and an unfinished import goes on."""
    kept, histories = unpack(f"5/{cluster}.tar.xz", tmp_path), exported("5/")
    for path in kept.directory(1).glob(lost) if lost else ():
        path.unlink()
    async with opened(kept, APP) as c:
        run = c.client.get_handle
        assert {view.workflow_id async for view in c.client.select()} == kept.runs.keys()
        for name, then in kept.runs.items():
            assert comparable(await run(name).describe(), 5) == comparable(then, 5)
            if not then.status.is_open:
                now, was = await run(name).export(), histories[then.run_id]
                assert (now, now.stamps, now.details) == (was, was.stamps, was.details)
        assert await c.client.search("tenant=acme").count() == 2
        assert await run("stopped").update_result("first", int) == 1
        assert await run("moved").variable("today", int) == 1
        retry = await run("broken").fork(keys="new")
        assert await retry.result(60) == ["booked van", "shipped"]
        await run("fork").signal(Listener.say, "end")
        assert await run("fork").result(60) == ["one", "end"]
        assert await c.client.get_actor(Shelf, "refilled-new").query(Shelf.content) == [500]
        assert await c.client.get_actor(Shelf, "deleted-new").query(Shelf.content) == []
        asked = [await run("desk-new").update(Desk.ask, id=f"question-{n}") for n in range(4)]
        assert asked == [1, 2, 3, 4]
        name = f"unfinished-{len(kept.addresses)}"
        [unfinished] = [each for each in histories.values() if each.info.workflow_id == name]
        diary = await c.client.import_run(unfinished)
        assert [day async for day in diary.stream(ROWS)] == list(range(await diary.result()))
        await until(lambda: all(len(same) == 1 for same in c.digests().values()), "one state")


async def test_what_was_due_is_deleted_after_an_hour(tmp_path, autojump_clock):
    """The pieces of the unfinished import, and an imported run with a retention."""
    kept = unpack("5/one.tar.xz", tmp_path)
    async with opened(kept, APP, kept.now_ns + HOUR * NANOSECONDS) as c:
        await trio.sleep(5)
        with pytest.raises(fa.NotFound):
            await c.client.get_handle("expiring").result()
        for group in c.nodes[0].groups.values():
            group.hand_over_rows()
            runs, rows = ({row[0] for row in group.state.scan(t)} for t in ("runs", "history"))
            assert rows == runs


def test_histories_replay():
    """The code that made them agrees with all exported histories."""
    replay_histories(APP, list(exported("5/").values())).check()
