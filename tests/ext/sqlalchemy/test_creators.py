"""Engines that get their connections from the application's own code, or have only one."""

import asyncio
import functools
from contextlib import asynccontextmanager

import psycopg
import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.sqlalchemy import Database, waking

pytestmark = pytest.mark.processes


def conninfo_of(postgres):
    return postgres.url.replace("+psycopg", "")


async def test_the_relay_leaves_no_autocommit_in_another_pool(postgres):
    """SQLAlchemy's manual has this set-up, in which closing a connection returns it to its pool."""
    psycopg_pool = pytest.importorskip("psycopg_pool", "3.3")
    options = {"min_size": 1, "close_returns": True, "open": True}
    with psycopg_pool.ConnectionPool(conninfo_of(postgres), **options) as pool:
        engine = sql.create_engine(
            "postgresql+psycopg://", poolclass=sql.NullPool, creator=pool.getconn
        )
        db = Database(engine, metadata := sql.MetaData())
        metadata.create_all(engine)
        async with waking.listen(engine):
            pass
        with engine.connect() as connection:
            db.start(connection, fa.call("Order"))
            connection.rollback()
            assert connection.execute(db.starts.select()).all() == []


@pytest.mark.parametrize("kind", ["async_creator", "do_connect", "engine from a function"])
def test_a_connector_is_called_only_in_the_loop_of_the_app(postgres, tmp_path, monkeypatch, kind):
    """A connector may work in only one loop, such as the first one that has called it."""
    monkeypatch.setattr(system, "is_disposable", lambda: kind == "do_connect")
    loops = set()

    async def connect():
        loops.add(asyncio.get_running_loop())
        return await psycopg.AsyncConnection.connect(conninfo_of(postgres))

    @functools.cache
    def get_engine():
        if kind != "do_connect":
            return create_async_engine("postgresql+psycopg://", async_creator=connect)
        engine = create_async_engine(postgres.url)
        sql.event.listen(
            engine.sync_engine, "do_connect", lambda *_: loops.add(asyncio.get_running_loop())
        )
        return engine

    @asynccontextmanager
    async def lifespan():
        yield
        await get_engine().dispose()

    @fa.step
    async def is_only_loop() -> bool:
        return loops == {asyncio.get_running_loop()}

    writer = sql.create_engine(postgres.url, poolclass=sql.NullPool)
    writers_db = Database(writer, metadata := sql.MetaData())
    metadata.create_all(writer)
    with writer.begin() as connection:
        writers_db.start(connection, fa.call(is_only_loop.run), id="check")
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    if kind == "engine from a function":  # only a restarted node has not asked for its engine yet
        with fa.sync.Node(fa.App([is_only_loop]), config):
            pass
    db = Database(get_engine if kind == "engine from a function" else get_engine(), metadata)
    app = fa.App([is_only_loop, db.relay], loop="asyncio", lifespan=lifespan)
    with fa.sync.Node(app, config) as node:
        node.client.execute(db.relay.run)
        assert node.client.get_handle("check").result(60)


def test_a_database_in_memory_is_used_only_in_the_loop_of_the_app(tmp_path):
    """The relay has to share its only connection, whose lock belongs to one event loop."""
    engine = create_async_engine("sqlite+aiosqlite://")
    db = Database(engine, metadata := sql.MetaData())
    loops = set()

    @sql.event.listens_for(engine.sync_engine, "before_cursor_execute")
    def note_loop(*_):
        loops.add(asyncio.get_running_loop())

    @asynccontextmanager
    async def lifespan():
        async with engine.begin() as connection:
            await connection.run_sync(metadata.create_all)
            await db.start(connection, fa.call(is_only_loop.run), id="check")
        yield
        await engine.dispose()

    @fa.step
    async def is_only_loop() -> bool:
        return loops == {asyncio.get_running_loop()}

    app = fa.App([is_only_loop, db.relay], loop="asyncio", lifespan=lifespan)
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(app, config) as node:
        node.client.execute(db.relay.run)
        assert node.client.get_handle("check").result()
