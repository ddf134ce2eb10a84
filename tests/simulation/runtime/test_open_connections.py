"""A simulation does not use connections and threads that existed before it."""

import asyncio
import socket
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest
import trio

import flowactor as fa
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Start


@fa.step
def plain() -> None: ...


@fa.workflow
async def job() -> None:
    await plain()


def failure_of(body, loop="trio"):
    """Simulate two overlapping runs whose step has this body."""
    acts = (Start(0.0, "job", "a"), Start(0.5, "job", "b"))
    with plain.replaced(body):
        return simulate(
            Scenario(app=fa.App([job], loop=loop), nodes=1, acts=acts, seconds=1)
        ).failure


@pytest.fixture
def database(tmp_path):
    with closing(sqlite3.connect(tmp_path / "shop.db", isolation_level=None)) as connection:
        connection.execute("create table orders (id)")
        yield connection
        assert connection.execute("select * from orders").fetchall() == []


def test_an_open_database_is_refused_with_the_line_and_both_ways_forward(database):
    """The refusal names the user's line, the step, fakes and real steps."""

    def insert():
        database.cursor().execute("insert into orders values (1)")

    message = failure_of(insert).message
    assert message.startswith(
        f"{__file__}:{insert.__code__.co_firstlineno + 1} calls Cursor.execute"
    )
    assert "replace the step plain with a fake (--fake" in message
    assert "--real-steps" in message


def test_a_refusal_does_not_name_generated_code(database):
    """SQLAlchemy's sessions call the driver through functions that have no file."""
    generated = eval("lambda db: db.execute('select 1')", {"__name__": "pytest"})

    def select():
        generated(database)

    assert failure_of(select).message.startswith(f"{__file__}:{select.__code__.co_firstlineno + 1}")


def test_coverage_may_open_its_data_file_during_a_step(tmp_path):
    """With dynamic contexts, coverage.py writes to SQLite from its trace function."""
    names = {"__name__": "coverage.sqlitedb", "sqlite3": sqlite3, "path": tmp_path / ".coverage"}
    source = "def flush():\n    sqlite3.connect(path).execute('select 1').connection.close()"
    exec(compile(source, "/site-packages/coverage/sqlitedb.py", "exec"), names)
    assert failure_of(names["flush"]) is None


def test_a_step_that_retries_by_itself_is_refused_each_time(database):
    """Python removes a profile hook that raises, which must not let the second call through."""

    def insist():
        for _ in range(3):
            with suppress(Exception):
                database.execute("insert into orders values (1)")

    assert failure_of(insist).checker == "escape"


def test_an_asyncio_step_is_still_watched_after_it_has_waited(database):
    """Other code runs while the step sleeps, and must not turn the watch off for it."""

    async def late():
        await asyncio.sleep(3 if fa.step_info().workflow_id == "a" else 0)
        if fa.step_info().workflow_id == "a":
            database.execute("insert into orders values (1)")

    assert failure_of(late, "asyncio").checker == "escape"


def test_a_database_in_memory_is_allowed():
    """It is a fake, and not the outside world."""
    with closing(sqlite3.connect(":memory:")) as memory:
        memory.execute("create table orders (id)")

        def insert():
            memory.execute("insert into orders values (1)")

        assert failure_of(insert) is None
        assert len(memory.execute("select * from orders").fetchall()) == 2


@pytest.mark.parametrize("kind", ["plain", "trio"])
def test_an_open_socket_sends_nothing(kind):
    """Both Python's sockets and Trio's are refused."""
    ours, theirs = socket.socketpair()

    def send():
        ours.sendall(b"x")

    async def send_in_trio():
        await wrapped.send(b"x")

    wrapped = trio.socket.from_stdlib_socket(ours)
    with ours, theirs:
        assert failure_of(send if kind == "plain" else send_in_trio).checker == "escape"
        with pytest.raises(BlockingIOError):
            theirs.recv(1, socket.MSG_DONTWAIT)


def test_an_idle_thread_of_a_pool_gets_no_work():
    """A warm pool starts no thread, but its work would still be outside the simulation."""
    done = []
    with ThreadPoolExecutor(1) as pool:
        pool.submit(int).result()
        assert "another thread" in failure_of(lambda: pool.submit(done.append, 1).result()).message
    assert done == []
