"""Steps whose retry never ends, or whose rows the crash test cannot read."""

import os
import time

import asyncpg
import pytest

import flowactor as fa
from flowactor.testing import crash_point
from flowactor.testing.crashes import watchdog
from flowactor.testing.step_attempts import is_in_step_attempt

LOCKS = set()
ERRORS = []


@fa.step
def work_with_lock() -> None:
    while LOCKS:
        time.sleep(0.01)
    LOCKS.add("lock")
    crash_point()
    LOCKS.clear()


def test_timeout():
    """The retry waits forever for the lock of the crashed attempt."""
    watchdog.WAIT_SECONDS = 1  # for the repetitions
    LOCKS.clear()
    try:
        work_with_lock.function()
    except Exception as error:
        ERRORS.append(repr(error))
        raise


def test_after_timeout():
    """The previous test has seen no internal error, and has left no context behind."""
    assert (ERRORS, is_in_step_attempt()) == ([], False)


@fa.step
async def add_row(db) -> None:
    async with db.transaction():
        await db.execute("insert into entries values (1)")


@pytest.mark.asyncio
@pytest.mark.parametrize("mode", ["committed", "uncommitted"])
async def test_rows(mode):
    """A retry inserts the row a second time."""
    db = await asyncpg.connect(os.environ["POSTGRES_URL"])
    try:
        await db.execute("create table if not exists entries (n int); delete from entries")
        if mode == "uncommitted":
            await db.transaction().start()
        await add_row.function(db)
    finally:
        await db.close()
