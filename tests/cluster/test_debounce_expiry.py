"""The actor of a debounce is deleted once its runs have ended, so retention bounds the disk."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import EXPIRING_DEBOUNCES
from flowactor.machine import TABLES
from tests.cluster.harness import cluster
from tests.released.recordings import recording

DAY = 86_400


@fa.workflow
async def index(address: str) -> str:
    return address


APP = fa.App([index], retention=fa.Retention(completed=60))


async def pass_days(clock, days):
    for _ in range(days):
        await trio.sleep(20)
        clock.jump(DAY)
    await trio.sleep(20)


def rows_of_runs(c):
    """The number of rows in each table that has rows of runs."""
    state = c.node(1).group.state
    tables = [table.name for table in TABLES if ("run_id", "TEXT") in table.key]
    return {name: len(rows) for name in ("workflows", *tables) if (rows := state.scan(name))}


@recording(APP, level=EXPIRING_DEBOUNCES - 1)
async def idle_debounces(c):
    for number in range(5):
        run = await c.client(1).debounce(fa.call(index, "ann"), id=f"user-{number}", quiet=1)
        await run.result()
    await trio.sleep(20)


@pytest.mark.long
@pytest.mark.parametrize("is_old", [True, False])
async def test_nothing_remains_of_a_debounce(tmp_path, autojump_clock, is_old):
    """That includes the actors that became idle before the upgrade. The id can be used again."""
    new = cluster(tmp_path, APP, 1, seconds=9 * DAY)
    async with idle_debounces.upgraded(tmp_path, seconds=9 * DAY) if is_old else new as c:
        if not is_old:
            await idle_debounces.record(c)
        await trio.sleep(2)
        await pass_days(autojump_clock, 2)
        assert rows_of_runs(c) == {}
        run = await c.client(1).debounce(fa.call(index, "bob"), id="user-0", quiet=1)
        assert await run.result() == "bob"


@pytest.mark.long
async def test_a_debounce_stays_while_its_run_waits(tmp_path, autojump_clock):
    """A call after several days is still merged into that run."""
    async with cluster(tmp_path, APP, 1, seconds=9 * DAY) as c:
        first = await c.client(1).debounce(fa.call(index, "ann"), id="user", quiet=5 * DAY)
        await pass_days(autojump_clock, 3)
        second = await c.client(1).debounce(fa.call(index, "bob"), id="user", quiet=1)
        assert second.id == first.id
        assert await first.result() == "bob"
