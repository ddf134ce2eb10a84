"""A task that is enqueued with a session commits with its transaction."""

import asyncio
import subprocess
import sys
import threading
from contextlib import asynccontextmanager, contextmanager, nullcontext
from datetime import UTC, datetime, timedelta

import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.ext.sqlalchemy.shop import Base, Entry, Shop, restore, write
from tests.waiting import until

pytestmark = pytest.mark.processes


def node_of(app, folder):
    return fa.sync.Node(app, fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True))


def test_only_committed_tasks_run(small_shop, caplog):
    """No node is running while they are enqueued. ``once`` works in a task too."""
    shop = small_shop
    app = fa.App(databases=[shop.db])
    book = app.task(shop.db.once(write))
    for opener in (Session, lambda x: scoped_session(sessionmaker(x)), sql.Engine.connect):
        session = opener(shop.engine)
        book.using(session=session).enqueue("rolled back")
        session.rollback()
        book.using(session=session).enqueue("committed")
        session.commit()
        book.using(session=session).enqueue("dropped")
        session.close()
    assert caplog.text.count(f"dropped the start of {book.name}") == 3
    with node_of(app, shop.folder / "node") as node:
        node.client.execute("outbox")
        runs = list(node.client.select(type="django_task"))
        for run in runs:
            node.client.get_handle(run.workflow_id).wait()
    assert shop.entries() == ["committed"] * 3


def test_async_sessions_share_their_pool_with_tasks_and_the_relay(postgres, tmp_path):
    """The connections of asyncpg belong to one event loop, here the loop of the program."""
    with Shop(tmp_path, postgres.url, is_async=False) as shop:
        engine = create_async_engine(sql.make_url(shop.url).set(drivername="postgresql+asyncpg"))
        app = fa.App(databases=[Database(engine, Base.metadata)], loop="asyncio")

        @app.task
        async def book(text: str) -> str:
            async with AsyncSession(engine) as session, session.begin():
                session.add(Entry(text=text))
            return text

        async def serve():
            scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
            config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
            async with fa.Node(app, config) as node:
                for text, session in (("a", AsyncSession(engine)), ("b", scoped)):
                    with pytest.raises(fa.InvalidInput, match="aenqueue"):
                        book.using(session=session).enqueue("wrong")
                    await book.using(session=session).aenqueue("rolled back")
                    await session.rollback()
                    run = await book.using(session=session).aenqueue(text)
                    await session.commit()
                    await session.close()
                    await node.client.execute("outbox")
                    assert await run.result() == text
            await engine.dispose()

        asyncio.run(serve())
        assert shop.entries() == ["a", "b"]


def test_a_task_goes_to_the_database_of_its_session(small_shop, tmp_path):
    """A session of any other database is refused, and so is an app without a database."""
    with Shop(tmp_path, f"sqlite:///{tmp_path}/other.db", is_async=False) as other:
        second = other.database(name="second")

        def ship() -> None:
            pass

        with Session(other.engine) as session, session.begin():
            for app, error in (
                (fa.App(), fa.ConfigurationError),
                (fa.App(databases=[small_shop.db]), fa.InvalidInput),
            ):
                with pytest.raises(error, match="Database"):
                    app.task(ship).using(session=session).enqueue()
            task = fa.App(databases=[small_shop.db, second]).task(ship)
            due = datetime.now(UTC) + timedelta(hours=1)
            task.using(session=session, delay=due).enqueue()
        assert small_shop.column(second.starts.c.id) == []
        assert other.column(second.starts.c.not_before) == [pytest.approx(due.timestamp(), abs=60)]


@pytest.mark.parametrize(
    "options", [{"at_most_once": True}, {"retry": fa.RetryPolicy(maximum_attempts=1)}], ids=",".join
)
def test_an_at_most_once_task_waits_for_a_decision_after_a_restore(small_shop, options):
    """An ordinary task is delivered again, and so is one that was not due yet."""
    shop, done = small_shop, []
    app = fa.App(databases=[shop.db])

    @app.task(**options)
    def pay() -> None:
        done.append("pay")

    @app.task
    def mail() -> None:
        done.append("mail")

    with node_of(app, shop.folder / "old") as old:
        old.client.execute("outbox")
        old.client.backup(str(shop.folder / "backups"))
        with Session(shop.engine) as session, session.begin():
            for task in (pay, mail, pay.using(delay=3600)):
                task.using(session=session).enqueue()
        old.client.execute("outbox")
        until(lambda: len(done) == 2)
    restore(shop, "new")
    with node_of(app, shop.folder / "new") as new:
        new.client.execute("outbox")
        until(lambda: len(done) == 3)
        assert new.client.select(type="django_task").count() == 2
    (error,) = shop.column(shop.db.starts.c.error)
    assert "may have run already" in error
    assert sorted(done) == ["mail", "mail", "pay"]


JOBS = """
import flask, flowactor as fa, sqlalchemy as sql
from flask_sqlalchemy import SQLAlchemy
from flowactor.ext.sqlalchemy import Database

orm = SQLAlchemy()
app = fa.App(databases=[Database(orm, flask_app="web:create_app")])

def write(text):
    row = {"text": f"{text} in {flask.current_app.name}"}
    orm.session.execute(sql.text("INSERT INTO entries (text) VALUES (:text)"), row)
    orm.session.commit()

@app.task
def in_thread() -> None:
    write("thread")

@app.task
async def in_loop() -> None:
    write("loop")

@app.task(process=True)
def in_process() -> None:
    write("process")
"""
WEB = """
import flask, os, jobs

def create_app():
    site = flask.Flask("site")
    site.config["SQLALCHEMY_DATABASE_URI"] = f"sqlite:///{os.getcwd()}/shop.db?timeout=30"
    jobs.orm.init_app(site)

    @site.post("/")
    def order():
        for task in (jobs.in_thread, jobs.in_loop, jobs.in_process):
            task.using(session=jobs.orm.session).enqueue()
        jobs.orm.session.commit()
        return "ok"

    return site

if __name__ == "__main__":
    assert create_app().test_client().post("/").text == "ok"
"""


@pytest.mark.long
def test_a_flask_site_with_a_factory_needs_no_other_setup(small_shop):
    """The node and its child process create the application, and each task has a context."""
    folder = small_shop.folder
    (folder / "jobs.py").write_text(JOBS)
    (folder / "web.py").write_text(WEB)
    subprocess.run([sys.executable, "web.py"], cwd=folder, check=True)
    words = ["--app", "jobs:app", "--bootstrap", "--data", "data", "--listen", "127.0.0.1:0"]
    with subprocess.Popen([sys.executable, "-m", "flowactor", "node", *words], cwd=folder) as node:
        try:
            until(lambda: len(small_shop.entries()) == 3)
        finally:
            node.terminate()
    assert small_shop.entries() == ["loop in site", "process in site", "thread in site"]


@pytest.mark.parametrize("driver", ["psycopg", "asyncpg"])
def test_a_task_that_blocks_the_shared_loop_does_not_stall_the_relay(postgres, tmp_path, driver):
    """The relay has its own loop, so it uses neither an async engine's pool nor async hooks."""
    is_blocked, is_delivered, hooked = threading.Event(), threading.Event(), set()

    @contextmanager
    def plain_hook(call):
        hooked.add((call.name, "plain"))
        yield

    @asynccontextmanager
    async def noting(call):
        hooked.add((call.name, "async"))
        yield

    def async_hook(call):
        return noting(call) if call.kind == "step" and call.is_async else nullcontext()

    with Shop(tmp_path, postgres.url, is_async=False) as shop:
        is_async = driver == "asyncpg"
        url = sql.make_url(shop.url).set(drivername="postgresql+asyncpg")
        engine = create_async_engine(url) if is_async else shop.engine
        databases, around = [Database(engine, Base.metadata)], [plain_hook, async_hook]
        app = fa.App(databases=databases, loop="asyncio", around=around)

        @app.task
        async def block() -> bool:
            if is_async:
                async with engine.connect():  # leaves a connection of this loop in the pool
                    pass
            is_blocked.set()
            result = is_delivered.wait(20)
            if is_async:
                await engine.dispose()
            return result

        @app.task
        def release() -> None:
            is_delivered.set()

        with node_of(app, tmp_path / "node"):
            blocking = block.enqueue()
            assert is_blocked.wait(60)
            with Session(shop.engine) as session, session.begin():
                release.using(session=session).enqueue()
            assert blocking.result()
    assert {kind for name, kind in hooked if name == "outbox"} == {"plain"}
