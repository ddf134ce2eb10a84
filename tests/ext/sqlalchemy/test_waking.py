"""On PostgreSQL, a commit wakes the relay."""

import asyncio

import anyio
import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.sqlalchemy import Database, waking


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2", "psycopg_async", "asyncpg"])
def test_a_commit_wakes_the_relay(postgres, driver):
    """The pool has one connection, which is as before when it is used again."""
    is_async, metadata = "async" in driver, sql.MetaData()
    create = create_async_engine if is_async else sql.create_engine
    engine = create(postgres.url.replace("psycopg", driver), pool_size=1, max_overflow=0)
    db = Database(engine, metadata)

    def write(session):
        metadata.create_all(session.connection())
        db.start(session, fa.call("Order"), id="kept")
        session.commit()
        db.start(session, fa.call("Order"), id="lost")
        session.rollback()
        assert session.scalars(sql.select(db.starts.c.id)).all() == ["kept"]
        session.close()

    async def main():
        async with waking.listen(engine) as wait:
            with anyio.move_on_after(0.05) as silence:
                await wait()
            assert silence.cancelled_caught
            await AsyncSession(engine).run_sync(write) if is_async else write(Session(engine))
            with anyio.fail_after(10):
                await wait()
        await engine.dispose() if is_async else engine.dispose()

    asyncio.run(main())


async def test_the_relay_does_not_listen_behind_a_pooler(postgres, pgbouncer_port):
    """Other clients would get the session, and its notifications."""
    engine = sql.create_engine(postgres.url.replace(str(postgres.port), str(pgbouncer_port)))
    async with waking.listen(engine) as wait:
        assert wait is anyio.sleep_forever
