"""Rows of ``once`` are pruned after ``continue_as_new``, unless a restored run may need them."""

import sqlite3
from contextlib import closing

import pytest
import trio

import flowactor as fa
from flowactor.ext.outbox.pruning import prune_batch
from flowactor.identity import describe_key
from tests.cluster.harness import cluster
from tests.ext.outbox.plain_tables import PlainTables

LAST_PAGE = 3
FAR_AHEAD = 1e12
CALLED = []


@fa.step
async def store(page: int) -> None:
    CALLED.append(describe_key(fa.step_info().step))
    if page == LAST_PAGE:
        await trio.sleep_forever()


@fa.workflow
async def follow(page: int) -> None:
    await fa.gather(store(page), store(page))
    fa.continue_as_new(follow, page + 1)


@pytest.mark.parametrize("is_restored", [False, True])
async def test_only_steps_of_earlier_histories_are_pruned(tmp_path, autojump_clock, is_restored):
    """Running steps and steps of later histories stay. So do rows from before a restore, however
    often they are examined, because their positions may belong to the lost part of the run.
    """
    CALLED.clear()
    with closing(sqlite3.connect(":memory:")) as connection:
        connection.execute("CREATE TABLE flowactor_starts (id)")
        connection.execute("CREATE TABLE flowactor_steps (key, workflow_id, run_id, step, at)")
        tables = PlainTables(connection)

        async def use(function):
            return function(tables)

        async with cluster(tmp_path, fa.App([follow]), 1) as c:
            run = await c.client(1).start(follow, 0, id="feed")
            await c.until(lambda: len(CALLED) == 2 * (LAST_PAGE + 1))
            steps = [*CALLED, "999.-1/store"]
            ids = {"workflow_id": run.id, "run_id": run.run_id, "at": 1}
            tables.insert("steps", [{"key": step, "step": step, **ids} for step in steps])
            for _ in range(2):
                await prune_batch(c.client(1), use, FAR_AHEAD, restored_at=2 * is_restored)
            kept = {key for (key,) in tables.select("steps", ["key"])}
            assert kept == set(steps if is_restored else steps[-3:])
            await run.terminate()
            await run.delete()
            await prune_batch(c.client(1), use, FAR_AHEAD)
            assert not tables.count("steps")
