"""``Database.once``: the writes of a step take effect exactly once."""

import asyncio
import inspect
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest
import sqlalchemy as sql
import trio
from sqlalchemy.ext.asyncio import create_async_engine
from sqlalchemy.orm import Session, sessionmaker

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from flowactor.testing import step_attempt
from tests.ext.sqlalchemy.shop import SOON, Base, Entry, Receipt, write
from tests.waiting import until

pytestmark = pytest.mark.processes


def call(function, *args):
    result = function(*args)
    return asyncio.run(result) if inspect.iscoroutine(result) else result


def attempt(number, function, *args):
    with step_attempt(attempt=number):
        return call(function, *args)


def test_a_retry_gets_the_stored_result_and_another_call_writes(shop):
    """A step that fails after its commit writes once, and each call of it writes its own row."""

    def fail_once(receipt):
        if fa.step_info().attempt == 1:
            raise ConnectionError("lost after the commit")
        assert isinstance(receipt, Receipt)
        return receipt

    book = fa.step(retry=SOON)(shop.then(fail_once, shop.once(write)))

    @fa.workflow
    async def twice() -> list[Receipt]:
        return [await book("a"), await book("a")]

    assert shop.client(twice).execute(twice) == [Receipt(1, 1), Receipt(2, 1)]
    assert shop.entries() == ["a", "a"]


@pytest.mark.parametrize("isolation", [None, "AUTOCOMMIT"])
def test_a_failed_attempt_leaves_nothing(shop, isolation):
    """Neither ``session.commit()`` nor an engine in autocommit mode commits early, and the
    function's own ``IntegrityError`` is not mistaken for an earlier attempt.
    """

    def careless(session, text: str) -> Receipt:
        write(session, "withdrawn")
        session.rollback()
        receipt = write(session, text)
        session.commit()
        if receipt.attempt == 1:
            session.execute(sql.insert(Entry).values(id=receipt.entry, text=text))
        return receipt

    shop.db = shop.database({"isolation_level": isolation} if isolation else {})
    step = shop.once(careless)
    with pytest.raises(sql.exc.IntegrityError):
        attempt(1, step, "a")
    assert shop.entries() == shop.column(shop.db.steps.c.key) == []
    assert attempt(2, step, "a").attempt == 2
    assert shop.entries() == ["a"]


@pytest.mark.parametrize("first_commits", [True, False])
def test_an_overlapping_attempt_waits_for_the_first(shop, first_commits):
    """The second attempt calls the function only if the first one rolls back."""
    writing, waiting = threading.Event(), threading.Event()

    def slow(session, text: str) -> Receipt:
        receipt = write(session, text)
        if receipt.attempt == 1:
            writing.set()
            assert waiting.wait(60)
            if not first_commits:
                raise ConnectionError
        return receipt

    def notice_second_insert(connection, cursor, statement, *_):
        """On a server, the second attempt already waits for the step's mark."""
        is_insert = statement.startswith("INSERT") and "flowactor_steps" in statement
        is_mark = "pg_try_advisory_xact_lock(" in statement or "GET_LOCK(" in statement
        if (is_insert or is_mark) and writing.is_set():
            waiting.set()

    sql.event.listen(sql.Engine, "before_cursor_execute", notice_second_insert)
    shop.callback(sql.event.remove, sql.Engine, "before_cursor_execute", notice_second_insert)
    step = shop.once(slow)
    with ThreadPoolExecutor(1) as pool:
        pool.submit(attempt, 1, step, "a")
        until(writing.is_set)
        assert attempt(2, step, "a").attempt == (1 if first_commits else 2)
    assert shop.entries() == ["a"]


KILLED = """
import functools, os, signal, sys
import sqlalchemy as sql
import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from tests.ext.sqlalchemy.shop import Base, write

book = Database(sql.create_engine(sys.argv[1]), Base.metadata).once(write)

@fa.step
@functools.wraps(book)
def step(text):
    receipt = book(text)
    if fa.step_info().attempt == 1:
        os.kill(os.getpid(), signal.SIGKILL)
    return receipt

config = fa.NodeConfig(data=sys.argv[2], listen=sys.argv[3], bootstrap=True)
with fa.sync.Node(fa.App([step]), config) as node:
    print(node.client.execute(step.run, "a", id="order"))
"""


def test_a_node_is_killed_between_the_commit_and_the_record(postgres, tmp_path):
    """After the restart, the step returns the result of its first attempt."""
    engine = sql.create_engine(postgres.url, poolclass=sql.NullPool)
    Database(engine, Base.metadata)
    Base.metadata.create_all(engine)
    command = [sys.executable, "-c", KILLED, postgres.url, tmp_path, "127.0.0.1:0"]
    first, second = (
        subprocess.run(command, capture_output=True, text=True, check=False, env=os.environ)
        for _ in range(2)
    )
    assert first.returncode == -signal.SIGKILL, first.stderr
    assert second.stdout == "Receipt(entry=1, attempt=1)\n", second.stderr
    with engine.connect() as connection:
        assert connection.scalars(sql.select(Entry.text)).all() == ["a"]


def test_a_result_that_cannot_be_stored_rolls_back(small_shop):
    """Returning an ORM object fails the step for good, and commits nothing."""

    @small_shop.once
    def returns_entry(session):
        return session.get(Entry, write(session, "a").entry)

    with pytest.raises(fa.NonRetryableError, match="result of returns_entry cannot be stored"):
        attempt(1, returns_entry)
    assert small_shop.entries() == []


def test_a_second_transaction_in_one_step_is_refused(small_shop):
    """It would be skipped silently. Trying again after an error is allowed."""
    step = small_shop.once(write)
    with step_attempt():
        with pytest.raises(sql.exc.IntegrityError):
            step(None)
        step("a")
        with pytest.raises(fa.NonRetryableError, match="only one such transaction"):
            step("b")
    assert small_shop.entries() == ["a"]


def test_ending_the_connections_transaction_is_noticed(small_shop):
    """A function that bypasses its session gets an error instead of a wrong result."""

    @small_shop.once
    def bypass(session, method: str) -> None:
        if method == "COMMIT":
            session.get_bind().exec_driver_sql(method)
            raise ConnectionError
        with suppress(fa.NonRetryableError):
            getattr(session.get_bind(), method)()

    with pytest.raises(fa.NonRetryableError, match="has rolled back its connection"):
        attempt(1, bypass, "rollback")
    with pytest.raises(fa.NonRetryableError, match="tried to commit its connection"):
        attempt(1, bypass, "commit")
    with pytest.raises(ConnectionError):
        attempt(2, bypass, "COMMIT")
    with pytest.raises(fa.NonRetryableError, match="only some of its writes may exist"):
        attempt(3, bypass, "COMMIT")


def test_sessions_come_from_the_factory(small_shop):
    """A ``sessionmaker`` keeps its options, but cannot lead writes out of the transaction."""
    engine = small_shop.engine
    factory = sessionmaker(engine, binds={Entry: engine}, info={"made by": "us"})

    @small_shop.database(session_factory=factory).once
    def fails(session) -> None:
        write(session, "a")
        session.commit()
        raise KeyError(session.info["made by"])

    with pytest.raises(KeyError, match="us"):
        attempt(1, fails)
    assert small_shop.entries() == []


def test_mistakes_in_the_set_up_are_explained(small_shop):
    """Each error says what to change."""
    db, async_db = (
        small_shop.db,
        Database(create_async_engine("sqlite+aiosqlite://"), Base.metadata),
    )

    async def awaited(session) -> None: ...

    for mistake, message in (
        (lambda: Database(small_shop.url, Base.metadata), "create_engine"),
        (lambda: Database(small_shop.engine, Base), "pass Base.metadata"),
        (lambda: small_shop.database(keep=-1), "keep is -1"),
        (lambda: db.once(awaited), "must be a plain function"),
        (lambda: async_db.once(write), "must be an async function"),
        (lambda: db.once(lambda: None), "first parameter for the session"),
        (lambda: db.once(fa.step(write)), "@fa.step above that"),
        (lambda: db.once(write)("a"), "in the body of a step"),
        (lambda: db.start(Session(), write, id="a"), "pass fa.call"),
    ):
        with pytest.raises(fa.CallerError, match=message):
            mistake()
    with step_attempt(), pytest.raises(fa.NonRetryableError, match="loop='asyncio'"):
        trio.run(async_db.once(awaited))
