"""A start or a message that is lost without an explicit rollback is logged, and no other one."""

import asyncio
import gc
from contextlib import suppress

import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session, scoped_session, sessionmaker

import flowactor as fa
from flowactor.testing import step_attempt
from tests.ext.sqlalchemy.shop import Entry, Shop, async_url


@fa.workflow
async def ship() -> None:
    pass


def warnings_in(caplog):
    return [each for each in caplog.messages if each.startswith("dropped")]


OPENERS = {
    "session": Session,
    "scoped": lambda engine: scoped_session(sessionmaker(engine)),
    "connection": lambda engine: engine.connect(),
}
# Each story is a list of actions, with the starts that it commits and those that it drops.
STORIES = [
    ("commit a", "", "a"),
    ("a b", "", "ab"),
    ("a commit", "a", ""),
    ("a rollback", "", ""),
    ("a rollback select", "", ""),
    ("a commit b", "a", "b"),
    ("a rollback b", "", "b"),
    ("a savepoint b undo", "", "a"),
    ("a savepoint b undo commit", "a", ""),
    ("write savepoint a undo", "", ""),
    ("write savepoint a release", "", "a"),
    ("write savepoint a", "", "a"),
    ("write savepoint a rollback", "", ""),
    ("write savepoint a commit", "a", ""),
]


@pytest.mark.parametrize("opener", OPENERS)
@pytest.mark.parametrize("database", ["sqlite", "postgres"])
def test_only_silent_losses_are_logged(request, tmp_path, caplog, database, opener):
    """Whatever has happened before the session or the connection is closed."""
    is_sqlite = database == "sqlite"
    url = f"sqlite:///{tmp_path}/shop.db" if is_sqlite else request.getfixturevalue(database).url
    with Shop(tmp_path, url, is_async=False) as shop:
        for story, committed, dropped in STORIES:
            caplog.clear()
            target = OPENERS[opener](shop.engine)
            act(shop, target, story)
            target.close()
            logged = [name for name in "ab" if f"'{name}'" in "".join(warnings_in(caplog))]
            found = shop.column(shop.db.starts.c.id)
            assert (found, logged) == ([*committed], [*dropped]), story
            with shop.engine.begin() as connection:
                connection.execute(shop.db.starts.delete())


def act(shop, target, story):
    for action in story.split():
        match action:
            case "commit" | "rollback":
                getattr(target, action)()
            case "savepoint":
                savepoint = target.begin_nested()
            case "undo":
                savepoint.rollback()
            case "release":
                savepoint.commit()
            case "select":
                target.execute(sql.select(Entry.id))
            case "write":
                target.execute(sql.insert(Entry).values(text=""))
            case name:
                shop.db.start(target, fa.call(ship), id=name)


def test_async_sessions_and_connections_are_watched(small_shop, caplog):
    """So are messages."""

    async def drop():
        engine = create_async_engine(async_url(small_shop.url))
        async with AsyncSession(engine) as session:
            await small_shop.db.start(session, fa.call(ship), id="a")
        async with engine.connect() as connection:
            await small_shop.db.send(connection, fa.Message.cancel("b"))
        await engine.dispose()

    asyncio.run(drop())
    start, message = warnings_in(caplog)
    assert "the start of ship with the id 'a'" in start
    assert "the message to 'b'" in message


def test_a_session_that_is_never_closed_is_reported(small_shop, caplog):
    """As soon as it is collected."""
    small_shop.db.start(Session(small_shop.engine), fa.call(ship))
    gc.collect()
    assert len(warnings_in(caplog)) == 1


def test_other_ways_to_commit_and_to_fail_raise_no_alarm(small_shop, caplog):
    """Autocommit, an outer transaction, a listener during the commit, ``begin`` and ``once``."""
    shop = small_shop
    with Session(shop.engine.execution_options(isolation_level="AUTOCOMMIT")) as session:
        shop.db.start(session, fa.call(ship), id="a")
    with shop.engine.begin() as connection, Session(connection) as session:
        shop.db.start(session, fa.call(ship), id="b")
    with Session(shop.engine) as session:
        sql.event.listen(session, "after_flush", lambda *_: act(shop, session, "c"))
        session.add(Entry(text=""))
        session.commit()
    with suppress(KeyError), Session(shop.engine) as session, session.begin():
        shop.db.start(session, fa.call(ship), id="x")
        raise KeyError

    @shop.db.once
    def enqueue(session, name: str) -> None:
        act(shop, session, name)
        {"d": None}[name]

    for name in "dy":
        with suppress(KeyError), step_attempt(idempotency_key=name):
            enqueue(name)
    gc.collect()
    assert (shop.column(shop.db.starts.c.id), warnings_in(caplog)) == ([*"abcd"], [])
