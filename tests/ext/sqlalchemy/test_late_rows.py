"""Work that is enqueued after the last commit is an error when its session is closed."""

import asyncio
import gc
import weakref

import flask
import pytest
from flask_sqlalchemy import SQLAlchemy
from sqlalchemy.ext.asyncio import (
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.ext.sqlalchemy.shop import Entry, async_url

TOO_LATE = "after the session's last commit"


def greet() -> None:
    pass


@pytest.fixture
def task(small_shop):
    return fa.App(databases=[small_shop.db]).task(greet)


def test_a_task_after_the_commit_is_an_error(small_shop, task):
    """Reading an expired object begins the next transaction even before ``enqueue`` does."""

    def view():
        with Session(small_shop.engine) as session:
            with session.begin():
                session.add(entry := Entry(text="ada"))
            assert entry.id
            task.using(session=session).enqueue()

    with pytest.raises(fa.InvalidInput, match=f"{task.name}.*{TOO_LATE}"):
        view()
    assert (small_shop.entries(), small_shop.engine.pool.checkedout()) == (["ada"], 0)


def test_a_flask_view_that_enqueues_after_its_commit_fails(tmp_path):
    """A view that gives up before its commit keeps its own answer."""
    site = flask.Flask(__name__)
    site.config.update(SQLALCHEMY_DATABASE_URI=f"sqlite:///{tmp_path}/db", TESTING=True)
    orm = SQLAlchemy(site)
    task = fa.App(databases=[Database(orm)]).task(greet)

    @site.post("/late")
    def late():
        orm.session.commit()
        return task.using(session=orm.session).enqueue().id

    @site.post("/refused")
    def refused():
        task.using(session=orm.session).enqueue()
        flask.abort(409)

    with site.app_context():
        orm.create_all()
        engine = orm.engine
    for _ in range(3):  # an app context may get the id of an earlier one, and with it its session
        with pytest.raises(fa.InvalidInput, match=TOO_LATE):
            site.test_client().post("/late")
        assert site.test_client().post("/refused").status_code == 409
    engine.dispose()


def test_async_sessions_raise_the_error_too(small_shop, task):
    """It never replaces another exception, such as a cancellation."""

    async def view(engine, error):
        async with AsyncSession(engine) as session:
            await session.commit()
            await task.using(session=session).aenqueue()
            await session.run_sync(small_shop.db.start, fa.call(task))
            if error:
                raise error

    async def main():
        engine = create_async_engine(async_url(small_shop.url))
        with pytest.raises(fa.InvalidInput, match=TOO_LATE):
            await view(engine, None)
        with pytest.raises(asyncio.CancelledError):
            await view(engine, asyncio.CancelledError)
        scoped = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
        await scoped.commit()
        await small_shop.db.send(scoped, fa.Message.cancel("order"))
        with pytest.raises(fa.InvalidInput, match=TOO_LATE):
            await scoped.remove()
        await engine.dispose()

    asyncio.run(main())


def test_an_exception_is_not_replaced(small_shop, task):
    """But a session that lives inside an error handler is checked like any other."""

    def view(error):
        with Session(small_shop.engine) as session:
            session.commit()
            task.using(session=session).enqueue()
            if error:
                raise error

    try:
        view(KeyError)
    except KeyError:
        with pytest.raises(fa.InvalidInput, match=TOO_LATE):
            view(None)


def test_rows_that_outlast_the_session_are_no_error(small_shop, task):
    """They are in autocommit mode, or in the transaction of an outer connection."""
    shop = small_shop
    with shop.engine.begin() as connection, Session(connection) as session:
        session.commit()
        task.using(session=session).enqueue()
    with Session(shop.engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        session.commit()
        task.using(session=session).enqueue()
    assert len(shop.column(shop.db.starts.c.id)) == 2


def test_work_is_dropped_together_with_an_unflushed_change(small_shop, task):
    """The caller has given up the whole transaction."""
    with Session(small_shop.engine) as session:
        session.commit()
        task.using(session=session).enqueue()
        session.add(Entry(text="ada"))
    assert small_shop.column(small_shop.db.starts.c.id) == []


def test_the_check_does_not_keep_a_session_alive(small_shop, task):
    """Not every program closes a session that it has committed."""
    gc.disable()
    try:
        session = Session(small_shop.engine)
        session.commit()
        task.using(session=session).enqueue()
        session.commit()
        reference = weakref.ref(session)
        del session
        assert reference() is None
    finally:
        gc.enable()
