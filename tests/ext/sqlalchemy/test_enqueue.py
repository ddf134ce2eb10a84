"""Tasks of an app with a database: their handles, an outage, and tests that run them at once."""

import asyncio
import os
import socket
import sqlite3
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import attrs
import psycopg
import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor._support.under_test import OUTSIDE_VARIABLE
from flowactor.ext import system
from flowactor.ext.outbox import direct_starts, journal
from flowactor.ext.outbox.lease import Lease
from flowactor.ext.sqlalchemy import Database, fallback
from flowactor.extending import decode_value
from flowactor.tasks import clusters, submitting
from flowactor.tasks.jobs import JOB_INPUT
from flowactor.testing import record_tasks, run_tasks_at_once, skipping_time
from tests.waiting import until


@pytest.fixture
def site(tmp_path):
    engine, metadata = sql.create_engine(f"sqlite:///{tmp_path}/db"), sql.MetaData()
    db = Database(engine, metadata)
    metadata.create_all(engine)
    app, sent = fa.App(databases=[db]), []

    @app.task
    def send(to: str) -> str:
        sent.append(to)
        return to

    def count_rows():
        with engine.connect() as connection:
            return len(connection.execute(db.starts.select()).all())

    config = fa.NodeConfig(data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, drain=0)
    yield SimpleNamespace(
        engine=engine, db=db, send=send, sent=sent, rows=count_rows, node=fa.sync.Node(app, config)
    )
    engine.dispose()


@pytest.fixture
def outage(monkeypatch):
    """The process believes that it is in production, and that its node is down."""
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        monkeypatch.setenv("FLOWACTOR_CONNECT", f"127.0.0.1:{reserved.getsockname()[1]}")
        monkeypatch.setenv(OUTSIDE_VARIABLE, "")
        monkeypatch.setattr(fallback, "_QUEUES", {})
        monkeypatch.setattr(direct_starts, "PATIENCE_SECONDS", 0.1)
        monkeypatch.setattr(submitting, "is_test_runner", lambda: False)
        yield


def test_a_handle_waits_for_the_outbox(site):
    """Both kinds do, and both say why a task that was rolled back is not found."""

    async def enqueue_and_wait():
        with Session(site.engine) as session, session.begin():
            handle = await site.send.using(session=session).aenqueue("bob")
        return await handle.result(30)

    with Session(site.engine) as session:
        dropped = site.send.using(session=session).enqueue("nobody")
        session.rollback()
        handle = site.send.using(session=session).enqueue("ada")
        session.commit()
    with site.node:
        assert [handle.result(30), asyncio.run(enqueue_and_wait())] == ["ada", "bob"]
        with pytest.raises(fa.NotFound, match="transaction has committed"):
            dropped.result(0.1)


def test_a_task_without_a_session_waits_in_the_outbox_during_an_outage(site, outage, caplog):
    """It runs once a node is back. The log names the outage once."""
    site.send.enqueue("ada")
    asyncio.run(site.send.aenqueue("bob"))
    assert site.rows() == 2
    assert caplog.text.count("tasks wait in the outbox") == 1
    with skipping_time() as clock, site.node:
        clock.skip_blocking()
    assert sorted(site.sent) == ["ada", "bob"]


def test_a_running_cluster_gets_the_task_directly(site, outage, monkeypatch):
    """The database is not involved, so an open transaction cannot block the task."""
    monkeypatch.setattr(clusters, "HOSTS", [])
    monkeypatch.setattr(direct_starts, "PATIENCE_SECONDS", 30)
    monkeypatch.setattr(site.db._source.access(), "call_on_new_connection", pytest.fail)
    with site.node:
        monkeypatch.setenv("FLOWACTOR_CONNECT", site.node.address)
        assert site.send.enqueue("ada").result(30) == "ada"


def test_enqueue_fails_without_a_node_and_without_tables(site, outage):
    """The error names both remedies."""
    site.db.starts.drop(site.engine)
    with pytest.raises(fa.Unavailable, match=r"flowactor node.*migrations"):
        site.send.enqueue("ada")


def do_nothing() -> None:
    pass


def test_enqueue_fails_in_the_same_way_with_asyncpg(outage):
    """SQLAlchemy does not wrap this driver's error for a server that is down."""
    engine = create_async_engine(f"postgresql+asyncpg://shop@{os.environ['FLOWACTOR_CONNECT']}/db")
    app = fa.App(databases=[Database(engine, sql.MetaData())])
    with pytest.raises(fa.Unavailable, match="nor the outbox"):
        app.task(do_nothing).enqueue()


@pytest.mark.parametrize("url", ["postgres", "mysql"], indirect=True)
def test_the_clock_of_a_web_server_does_not_reorder_tasks(shop, outage, monkeypatch):
    """A task without a session follows an earlier one, although its writer's clock is behind."""
    monkeypatch.setattr(system, "increasing_time", lambda: 1.0)
    task = fa.App(databases=[shop.db]).task(do_nothing)
    with shop.engine.begin() as connection:
        shop.db.start(connection, fa.call(task), id="first")
    second = task.enqueue()
    with shop.engine.connect() as connection:
        ids = connection.scalars(sql.select(shop.db.starts.c.id).order_by("created")).all()
    assert ids == ["first", second.id]


def test_a_task_does_not_overtake_its_key_in_the_outbox(shop, outage, monkeypatch):
    """Tasks with another key, or whose order does not matter, still go straight to the node."""
    queues = [fa.Queue("default", per_key=1), fa.Queue("serial", concurrency=1)]
    task = fa.App(databases=[shop.db], queues=queues).task(do_nothing)
    variants = [task.using(key="ada"), task.using(queue="serial"), task]
    waiting = [each.enqueue().id for each in variants]
    without_relay = fa.App(queues=queues)
    without_relay.task(do_nothing)
    config = fa.NodeConfig(data=shop.folder / "data", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(without_relay, config) as node:
        monkeypatch.setattr(clusters, "HOSTS", [])
        monkeypatch.setattr(direct_starts, "PATIENCE_SECONDS", 60)
        monkeypatch.setenv("FLOWACTOR_CONNECT", node.address)
        handles = [each.enqueue() for each in (*variants, task.using(key="bob"))]
    expected = [*waiting, handles[0].id, handles[1].id]
    assert sorted(shop.column(shop.db.starts.c.id)) == sorted(expected)


SERIAL = [fa.Queue("default", concurrency=1)]


@contextmanager
def remote_node(folder, monkeypatch, queues=SERIAL, listen="127.0.0.1:0"):
    """A node without a relay, which ``enqueue`` takes for a node in another process."""
    app = fa.App(queues=queues)
    app.task(do_nothing)
    config = fa.NodeConfig(data=folder, listen=listen, bootstrap=True)
    with fa.sync.Node(app, config) as node:
        until(lambda: queues[0].name in [each.name for each in node.client.queues.list()])
        monkeypatch.setattr(clusters, "HOSTS", [])
        monkeypatch.setattr(direct_starts, "PATIENCE_SECONDS", 60)
        monkeypatch.setenv("FLOWACTOR_CONNECT", node.address)
        yield node


def test_a_task_does_not_overtake_one_that_has_waited_for_its_queue(
    site, outage, tmp_path, monkeypatch
):
    """The process must not remember that the queue was missing."""
    queue = fa.Queue("new", concurrency=1)
    task = fa.App(databases=[site.db]).task(queue=queue)(do_nothing)
    with remote_node(tmp_path / "node", monkeypatch) as node:
        task.enqueue()
        address = node.address
    with remote_node(tmp_path / "node", monkeypatch, [queue], address):
        task.enqueue()
    assert site.rows() == 2


def test_the_look_into_the_outbox_needs_no_lock_of_sqlite(site, outage, tmp_path, monkeypatch):
    """Every transaction of this engine takes the write lock, and the caller has one open."""
    begun = []

    @sql.event.listens_for(site.engine, "begin")
    def lock(connection):
        begun.append(connection)
        connection.exec_driver_sql("BEGIN IMMEDIATE")

    task = fa.App(databases=[site.db], queues=SERIAL).task(do_nothing)
    with remote_node(tmp_path / "node", monkeypatch), site.engine.begin() as connection:
        task.enqueue().result(30)
        assert begun == [connection]


def test_a_task_follows_in_a_file_that_only_a_creator_names(site, outage, tmp_path, monkeypatch):
    """The engine's URL looks like that of a database in memory."""
    path = site.engine.url.database
    engine = sql.create_engine("sqlite://", creator=lambda: sqlite3.connect(path))
    task = fa.App(databases=[Database(engine, sql.MetaData())], queues=SERIAL).task(do_nothing)
    task.enqueue()
    with remote_node(tmp_path / "node", monkeypatch):
        task.enqueue()
    assert site.rows() == 2


def test_an_async_creator_is_called_in_the_loop_of_aenqueue(
    postgres, outage, tmp_path, monkeypatch
):
    """A task follows the one that an outage has left in the outbox. The tables are not in the
    default schema, so a further connection has to look for them.
    """
    loops, metadata = set(), sql.MetaData()

    async def connect():
        loops.add(asyncio.get_running_loop())
        address = postgres.url.replace("+psycopg", "")
        return await psycopg.AsyncConnection.connect(address, options="-c search_path=shop,public")

    engine = create_async_engine("postgresql+psycopg://", async_creator=connect)
    db = Database(engine, metadata)
    task = fa.App(databases=[db], queues=SERIAL).task(do_nothing)

    async def view():
        async with engine.begin() as connection:
            await connection.run_sync(metadata.create_all)
            await connection.exec_driver_sql("CREATE SCHEMA shop")
        await engine.dispose()
        engine.dialect.default_schema_name = "shop"
        async with engine.begin() as connection:
            await db.start(connection, fa.call("Order"))
        await task.aenqueue()
        with remote_node(tmp_path / "node", monkeypatch):
            await task.aenqueue()
        async with engine.connect() as connection:
            rows = (await connection.execute(db.starts.select())).all()
        await engine.dispose()
        assert (len(rows), loops) == (3, {asyncio.get_running_loop()})

    asyncio.run(view())


@pytest.mark.parametrize(
    ("holder", "rows"),
    [("lost original", 1), ("recovering", 1), ("running original", 0), ("self", 0), ("other", 0)],
)
def test_a_task_follows_what_a_restore_will_repeat(
    site, outage, tmp_path, monkeypatch, holder, rows
):
    """Those rows are still in the journal, until the restored cluster has taken the outbox over."""
    task = fa.App(databases=[site.db], queues=SERIAL).task(do_nothing)
    with remote_node(tmp_path / "node", monkeypatch) as node:
        until(lambda: node.client.cluster.view().origin)
        view = node.client.cluster.view()
        lease = Lease(
            origin="another" if holder == "other" else view.origin,
            cluster=view.cluster if holder in ("self", "recovering") else "another",
            renewed=system.now() + 3600 if holder == "running original" else 0.0,
        )

        def prepare(tables):
            tables.insert("lease", [{"key": 1, **attrs.asdict(lease)}])
            journal.set_recovering(tables, 1.0 if holder == "recovering" else None)

        site.db._source.access().call(prepare)
        task.enqueue()
    assert site.rows() == rows


def test_a_test_does_not_fall_back_to_the_outbox(site, outage, monkeypatch):
    """The app's engine may lead to the developer's database."""
    monkeypatch.setattr(submitting, "is_test_runner", lambda: True)
    monkeypatch.setattr(clusters, "ENQUEUE_TIMEOUT_SECONDS", 0.1)
    with pytest.raises(fa.Unavailable):
        site.send.enqueue("ada")
    assert site.rows() == 0


def test_at_once_a_task_runs_when_its_session_commits(site):
    """A rollback drops it, and so do a savepoint that is rolled back and a closed session."""
    with run_tasks_at_once(), Session(site.engine) as session:
        send = site.send.using(session=session)
        send.enqueue("rolled back")
        session.rollback()
        with session.begin_nested():
            send.enqueue("closed")
        session.close()
        handle = send.enqueue("ada")
        with suppress(KeyError), session.begin_nested():
            with session.begin_nested():
                send.enqueue("savepoint")
            raise KeyError
        with session.begin_nested():
            send.enqueue("bob")
        with pytest.raises(fa.NotFound, match="commit its session"):
            handle.result()
        session.commit()
        session.commit()
    assert (site.sent, handle.result(), site.rows()) == (["ada", "bob"], "ada", 0)


def test_a_task_is_recorded_when_its_session_commits(site):
    """It neither runs nor reaches the outbox."""

    async def view(recorded):
        engine = create_async_engine("sqlite+aiosqlite://")
        async with AsyncSession(engine) as session:
            await site.send.using(session=session).aenqueue("rolled back")
            await session.rollback()
            await site.send.using(session=session).aenqueue("ada")
            assert recorded == []
            await session.commit()
        await engine.dispose()

    with record_tasks() as recorded, Session(site.engine) as session:
        asyncio.run(view(recorded))
        site.send.using(session=session).enqueue("bob")
        session.commit()
    assert recorded == [(site.send, {"to": "ada"}), (site.send, {"to": "bob"})]
    assert (site.sent, site.rows()) == ([], 0)


def test_at_once_with_an_async_session(site):
    """The task has run when ``commit`` returns."""

    async def view():
        engine = create_async_engine("sqlite+aiosqlite://")
        async with AsyncSession(engine) as session:
            await site.send.using(session=session).aenqueue("ada")
            assert site.sent == []
            await session.commit()
        await engine.dispose()

    with run_tasks_at_once():
        asyncio.run(view())
    assert site.sent == ["ada"]


@pytest.mark.parametrize("route", ["session", "outage"])
def test_a_task_in_the_outbox_keeps_the_names_of_its_arguments(site, route, request):
    """A deploy reorders the parameters while the task waits. It must not swap their values."""

    def transfer(source: str, target: str) -> None: ...

    def reordered(target: str, source: str) -> None: ...

    task = site.send.app.task(transfer)
    if route == "outage":
        request.getfixturevalue("outage")
    with Session(site.engine) as session:
        task.using(session=session if route == "session" else None).enqueue("ada", "bob")
        session.commit()
        call = fa.Call.from_bytes(session.scalars(sql.select(site.db.starts.c.call)).one())
    (job,) = decode_value(call.arguments, JOB_INPUT)
    assert fa.App().task(reordered).arguments.decode(job.args[0]) == (("bob", "ada"), {})


def test_the_relay_says_how_to_create_its_tables(site):
    """Alembic omits them without a word if it has not imported the ``Database``."""
    site.db.starts.metadata.drop_all(site.engine)
    with site.node, pytest.raises(fa.WorkflowFailed, match=r"no table flowactor_starts.*env\.py"):
        site.node.client.execute(site.db.relay.run)
