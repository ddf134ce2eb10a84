"""A frozen process, a silent connection and an outage of the database cost SQLAlchemy only time.

This file also has the tests of what both integrations share: who is taken for lost, and what
``status`` says if a session cannot be ended.
"""

import asyncio
import itertools
import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import psycopg
import pymysql
import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine

import flowactor as fa
from flowactor.ext import databases, lost_attempts, server_sessions, time_limits
from flowactor.ext.outbox import blocking, questions
from flowactor.ext.sqlalchemy import Database, loop_pools, waking
from tests.ext import freezing, lost_machines
from tests.ext.lost_machines import STRIDES, book
from tests.ext.sqlalchemy.attempts import attempt
from tests.ext.sqlalchemy.shop import Base, Entry
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]

DRIVERS = {
    "postgres-psycopg": "postgresql+psycopg",
    "postgres-psycopg2": "postgresql+psycopg2",
    "postgres-asyncpg": "postgresql+asyncpg",
    "pgbouncer-psycopg": "postgresql+psycopg",
    "pgbouncer-asyncpg": "postgresql+asyncpg",
    "mysql-pymysql": "mysql+pymysql",
    "mysql-asyncmy": "mysql+asyncmy",
}
EACH_SERVER = ["postgres-psycopg", "pgbouncer-psycopg", "mysql-pymysql"]
STATEMENT_NUMBERS = itertools.count()
WITHOUT_PREPARED = {
    "postgresql+psycopg": {"prepare_threshold": None},
    "postgresql+asyncpg": {
        "statement_cache_size": 0,
        "prepared_statement_cache_size": 0,
        "prepared_statement_name_func": lambda: f"s{os.getpid()}_{next(STATEMENT_NUMBERS)}",
    },
}


class Site:
    """See ``lost_machines``. ``admin`` is an engine with all rights, which bypasses the pooler."""

    def __init__(self, server, driver, port):
        self.port, self.is_mysql = port, driver.startswith("mysql")
        self.url = sql.make_url(server.url).set(drivername=driver)
        self.admin = sql.create_engine(server.url, poolclass=sql.NullPool)
        self.db = Database(self.admin, Base.metadata)
        Base.metadata.create_all(self.admin)

    def execute(self, statement):
        with self.admin.begin() as connection:
            result = connection.exec_driver_sql(statement)
            return result.all() if result.returns_rows else None

    def engine(self, port):
        url = self.url.set(port=port)
        create = create_async_engine if url.get_dialect().is_async else sql.create_engine
        arguments = WITHOUT_PREPARED.get(url.drivername, {})
        return create(url, pool_pre_ping=True, connect_args=arguments)

    @staticmethod
    def run(engine, coroutine):
        async def run_and_dispose():
            try:
                return await coroutine
            finally:
                if closing := engine.dispose():
                    with suppress(TimeoutError):  # asyncpg waits for a silent connection to end
                        await asyncio.wait_for(closing, 5)

        return asyncio.run(run_and_dispose())

    def enqueue(self, name):
        call, messages = lost_machines.rows_of(name)
        with self.admin.begin() as connection:
            self.db.start(connection, call, id=name)
            for each in messages:
                self.db.send(connection, each)

    def relay(self, port, run):
        async def step():
            async with loop_pools.own_pools(), waking.listen(engine) as wait:
                return await run(db._use_tables, wait)

        engine = self.engine(port)
        db = Database(engine, Base.metadata)
        return self.run(engine, step())

    def book(self, port, key, pause):
        def write(session) -> int:
            session.execute(sql.insert(Entry).values(text=key))
            pause()
            return fa.step_info().attempt

        async def write_async(session) -> int:
            return await session.run_sync(write)

        engine = self.engine(port)
        once = Database(engine, Base.metadata).once
        if not isinstance(engine, sql.Engine):
            return self.run(engine, once(write_async)())
        try:
            return once(write)()
        finally:
            engine.dispose()

    def booked(self, key):
        return self.execute(f"SELECT count(*) FROM entries WHERE text = '{key}'")[0][0]

    def waiting(self):
        tables = ("flowactor_starts", "flowactor_messages")
        return sum(self.execute(f"SELECT count(*) FROM {each}")[0][0] for each in tables)


@pytest.fixture(params=DRIVERS)
def site(request, monkeypatch):
    kind = request.param.partition("-")[0]
    server = request.getfixturevalue("mysql" if kind == "mysql" else "postgres")
    port = request.getfixturevalue("pgbouncer_port") if kind == "pgbouncer" else server.port
    site = Site(server, DRIVERS[request.param], port)
    lost_machines.hurry(monkeypatch, site)
    return site


@pytest.mark.parametrize("wakes", [False, True], ids=["lost", "wakes"])
@pytest.mark.parametrize("site", DRIVERS, indirect=True)
@pytest.mark.parametrize("stride", STRIDES)
def test_the_relay_is_frozen_at_every_request(site, tmp_path, stride, wakes):
    """The next relay delivers each row exactly once, whether or not the first one wakes up."""
    lost_machines.check_relay(site, tmp_path, freezing.freeze, stride, wakes=wakes)


@pytest.mark.parametrize("wakes", [False, True], ids=["lost", "wakes"])
def test_once_is_frozen_at_every_request(site, wakes):
    """A later attempt succeeds, and nothing is written twice."""
    lost_machines.check_once(site, "frozen", freezing.freeze, 1, wakes=wakes)


def test_the_relays_connection_goes_silent(site, tmp_path):
    """The process notices that by itself, and its next round succeeds."""
    lost_machines.check_relay(site, tmp_path, freezing.cut_off, 9)


def test_the_database_fails_over_at_every_request_of_once(site):
    """The process notices that by itself, even during a statement of the function."""
    lost_machines.check_once(site, "silent", freezing.fail_over, 1)


@pytest.mark.parametrize("site", EACH_SERVER, indirect=True)
def test_the_connection_goes_silent_at_the_commit(site):
    """The server still has the session. The process gives it up, and its next attempt ends it."""

    def go_silent_once():
        if fa.step_info().attempt == 1:
            proxy.silence(ends_sessions=False)

    with freezing.Proxy(site.port) as proxy:
        assert book(site, "a", proxy.port, pause=go_silent_once, may_count=5) > 1
    assert site.booked("a") == 1


@pytest.mark.parametrize("site", ["mysql-pymysql", "postgres-asyncpg"], indirect=True)
def test_a_slow_rollback_does_not_replace_the_error_of_the_function(site):
    """MySQL needs a long time to roll back a large import, and the step does not wait for that."""

    def refuse():
        proxy.silence(ends_sessions=False)
        raise LookupError("the import is invalid")

    with freezing.Proxy(site.port) as proxy, pytest.raises(LookupError):
        book(site, "a", proxy.port, pause=refuse)
    assert site.booked("a") == 0


@pytest.mark.parametrize("site", ["postgres-asyncpg"], indirect=True)
def test_a_relay_is_frozen_in_the_middle_of_a_statement(site, tmp_path):
    """asyncpg prepares a statement in a request of its own. PostgreSQL's timeout for idle
    transactions does not apply after that, so the next relay has to end the session.
    """
    with lost_machines.node_in(tmp_path) as node:
        run = partial(lost_machines.relay, site, node.address)
        site.enqueue("order")
        statement = b"UPDATE public.flowactor_starts"
        with freezing.struck(site.port, run, statement, freezing.freeze) as child:
            assert child
            lost_machines.in_child(partial(run, site.port))
            assert site.waiting() == 0


@pytest.mark.parametrize(
    "site", ["postgres-asyncpg", "postgres-psycopg", "mysql-asyncmy"], indirect=True
)
def test_the_relay_of_an_async_engine_keeps_its_connection(site, monkeypatch):
    """It replaces one that has gone silent or was cut, and closes one that it no longer uses."""
    monkeypatch.setattr(time_limits, "ANSWER_SECONDS", 2)
    session_id = "SELECT CONNECTION_ID()" if site.is_mysql else "SELECT pg_backend_pid()"

    async def session():
        async with loop_pools.own_pools():
            return await db._use_tables(lambda tables: tables.sessions.query(session_id)[0][0])

    async def session_after(fault):
        fault()
        with pytest.raises((ConnectionError, sql.exc.DBAPIError)):
            await session()
        return await session()

    async def rounds():
        sessions = [await session(), await session()]
        sessions.append(await session_after(partial(proxy.silence, ends_sessions=False)))
        sessions.append(await session_after(proxy.disconnect))
        assert sessions[0] == sessions[1]
        assert len(set(sessions)) == 3
        proxy.silence(ends_sessions=False)  # closing must not wait for the server

    async def unused():
        monkeypatch.setattr(loop_pools, "_IDLE_SECONDS", 0.01)
        first = await session()
        await asyncio.wait(asyncio.all_tasks() - {asyncio.current_task()}, timeout=30)
        assert await session() != first

    with freezing.Proxy(site.port) as proxy:
        engine = create_async_engine(site.url.set(port=proxy.port))
        db = Database(engine, Base.metadata)
        asyncio.run(rounds())
        asyncio.run(unused())
    assert engine.pool.checkedin() == 0


# -- an outage ------------------------------------------------------------------------------------


@pytest.mark.parametrize("site", ["postgres-psycopg"], indirect=True)
def test_an_at_most_once_step_waits_for_a_busy_pooler(site, tmp_path):
    """It has no second attempt, so giving up the connection would fail it."""
    lost_machines.check_at_most_once(site, site.url.database, tmp_path)


def test_an_outage_uses_no_attempt(site, monkeypatch):
    """That holds when the step connects, and when it commits after the function has returned."""
    monkeypatch.setattr(time_limits, "ANSWER_SECONDS", 60)

    def go_down_once():
        if not calls:
            proxy.disconnect()
        calls.append(fa.step_info().attempt)

    def come_back_at_the_third(port, key, pause):
        proxy.is_down = fa.step_info().attempt < 3
        return Site.book(site, port, key, pause)

    calls = []
    monkeypatch.setattr(site, "book", come_back_at_the_third)
    with freezing.Proxy(site.port) as proxy:
        assert book(site, "a", proxy.port, pause=go_down_once) == 4
    assert (calls, site.booked("a")) == ([3, 4], 1)


@pytest.mark.parametrize("site", ["postgres-psycopg"], indirect=True)
def test_a_function_that_always_loses_its_connection_is_not_repeated_forever(site, monkeypatch):
    """That happens if it outlasts the server's limit for idle transactions."""
    monkeypatch.setattr(time_limits, "ANSWER_SECONDS", 60)
    calls = []
    with freezing.Proxy(site.port) as proxy, pytest.raises(sql.exc.OperationalError):
        book(site, "always", proxy.port, pause=lambda: calls.append(proxy.disconnect()))
    assert len(calls) == 3


@pytest.mark.parametrize("site", ["postgres-psycopg"], indirect=True)
def test_a_slow_statement_of_the_relay_gets_more_time(site, tmp_path):
    """It takes twice as long as the first limit allows."""
    site.execute("""
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN PERFORM pg_sleep(2); RETURN NULL; END $$;
        CREATE TRIGGER slow AFTER DELETE ON flowactor_starts EXECUTE FUNCTION slow()
    """)
    site.enqueue("order")
    with lost_machines.node_in(tmp_path) as node:
        lost_machines.relay(site, node.address, site.port)
    assert site.waiting() == 0


# -- who is taken for lost ------------------------------------------------------------------------


@pytest.mark.parametrize("site", [*EACH_SERVER, "postgres-asyncpg"], indirect=True)
def test_a_slow_attempt_in_another_process_is_left_alone(site, tmp_path, monkeypatch):
    """It answers one question after the other, so its successor returns its result."""
    monkeypatch.setattr(questions, "PATIENCE_SECONDS", 15)
    monkeypatch.setattr(server_sessions, "IDLE_SECONDS", 15)
    monkeypatch.setattr(time_limits, "ANSWER_SECONDS", 10)
    began, may_end = tmp_path / "began", tmp_path / "may end"
    times_of_asking = set()

    def wait():
        began.touch()
        until(may_end.exists)

    def has_answered_twice():
        times_of_asking.update(site.execute("SELECT created FROM flowactor_journal"))
        return len(times_of_asking) > 2

    slow = freezing.Child(partial(book, site, "a", site.port, pause=wait))
    with ThreadPoolExecutor(1) as threads, slow.start():
        until(began.exists)
        successor = threads.submit(book, site, "a", site.port, first=2)
        until(has_answered_twice)
        may_end.touch()
        assert (successor.result(), slow.wait(), site.booked("a")) == (1, 0, 1)


def test_engines_with_the_same_url_may_reach_different_servers(
    postgres, other_postgres, monkeypatch
):
    """``creator=`` leaves the URL empty. A session must not be looked up on the other server."""
    monkeypatch.setattr(lost_attempts, "LOOK_SECONDS", 0.05)
    connections, running = [], []

    def connect(server):
        connections.append(server)
        return psycopg.connect(
            host=server.host, port=server.port, user=server.user, dbname=server.name
        )

    def write(session) -> None:
        running.append(session)
        until(lambda: len(running) == 2)
        before = len(connections)
        until(lambda: len(connections) > before + 6)  # each look of a watcher connects
        session.execute(sql.insert(Entry).values(text="a"))

    def book_on(server):
        creator = partial(connect, server)
        engine = sql.create_engine("postgresql+psycopg://", creator=creator, poolclass=sql.NullPool)
        db = Database(engine, Base.metadata)
        Base.metadata.create_all(engine)
        return partial(attempt, db.once(write))

    steps = [book_on(postgres), book_on(other_postgres)]
    with ThreadPoolExecutor(2) as threads:
        assert list(threads.map(lambda step: step(), steps)) == [None, None]


@contextmanager
def frozen_in_its_function(site, key):
    stop = lambda: os.kill(os.getpid(), signal.SIGSTOP)  # noqa: E731
    with freezing.Child(partial(book, site, key, site.port, pause=stop, may_count=5)) as child:
        assert child.start().wait() is None
        yield


def log_in_as_another_user(site):
    name = f"other_{site.url.database}"
    if site.is_mysql:
        site.execute(f"CREATE USER {name}@'127.0.0.1'")
        site.execute(f"GRANT ALL ON {site.url.database}.* TO {name}@'127.0.0.1'")
    else:
        site.execute(f"CREATE ROLE {name} LOGIN IN ROLE pg_read_all_data, pg_write_all_data")
    site.url = site.url.set(username=name)


@contextmanager
def problems_of(site, folder):
    """Yield a function that runs the relay on a node, and returns the problems of its status."""

    def problems():
        with suppress(fa.WorkflowFailed):
            node.client.execute(db.relay.run)
        return node.client.status().problems

    engine = site.engine(site.port)
    db = Database(engine, Base.metadata)
    config = fa.NodeConfig(data=folder / "node", listen="127.0.0.1:0", bootstrap=True)
    try:
        with fa.sync.Node(fa.App([db.relay, lost_machines.Order]), config) as node:
            yield problems
    finally:
        engine.dispose()


def follow_advice(site, problems, words):
    """Wait for a problem with these words, and execute the command that it names."""
    (problem,) = until(lambda: [each for each in problems() if words in each.summary])
    (command,) = re.findall("`(.+?)`", problem.advice)
    assert re.search(r"\d+", command)[0] in problem.summary
    site.execute(command)


@pytest.mark.parametrize("site", ["postgres-psycopg", "mysql-pymysql"], indirect=True)
def test_status_names_a_lost_session_that_cannot_be_ended(site, tmp_path, monkeypatch):
    """It belongs to another user. The command in the advice lets the successor continue."""
    monkeypatch.setattr(blocking, "_REPORT_SECONDS", 0.5)
    with ThreadPoolExecutor(1) as threads, frozen_in_its_function(site, "a"):
        log_in_as_another_user(site)
        successor = threads.submit(book, site, "a", site.port, first=100, may_count=5)
        with problems_of(site, tmp_path) as problems:
            follow_advice(site, problems, "a lost process has left")
            assert successor.result() >= 100
            until(lambda: not problems())
    assert site.booked("a") == 1


@pytest.mark.parametrize("site", ["postgres-psycopg"], indirect=True)
def test_an_attempt_of_an_earlier_version_is_only_reported(site, tmp_path, monkeypatch):
    """It has no mark and answers no questions, so it may just be slow."""
    monkeypatch.setattr(blocking, "_REPORT_SECONDS", 0.5)
    with ThreadPoolExecutor(1) as threads, ExitStack() as stack:
        with monkeypatch.context() as earlier:
            earlier.setattr(databases, "check_server", lambda *_: databases.Server())
            stack.enter_context(frozen_in_its_function(site, "a"))
        successor = threads.submit(book, site, "a", site.port, first=100, may_count=5)
        with problems_of(site, tmp_path) as problems:
            follow_advice(site, problems, "waiting for an earlier attempt")
        assert successor.result() >= 100
    assert site.booked("a") == 1


@pytest.mark.parametrize("site", ["postgres-psycopg"], indirect=True)
def test_status_names_a_foreign_session_that_locks_the_lease(site, tmp_path):
    """It may be an operator's, or belong to a relay of an earlier version, so it is not ended."""
    with problems_of(site, tmp_path) as problems, site.admin.connect() as foreign:
        until(lambda: not problems())
        foreign.exec_driver_sql("SELECT * FROM flowactor_lease FOR UPDATE")
        site.enqueue("order")
        until(lambda: [each for each in problems() if "its lease is locked" in each.summary])
        foreign.exec_driver_sql("SELECT 1")
        follow_advice(site, problems, "its lease is locked")
        foreign.invalidate()
        until(lambda: not problems())
    assert site.waiting() == 0


@pytest.mark.parametrize("site", ["pgbouncer-psycopg", "mysql-pymysql"], indirect=True)
def test_the_limits_and_marks_do_not_stay_with_a_session(site, monkeypatch):
    """The application's next transaction may be idle for as long as it likes."""
    monkeypatch.setattr(server_sessions, "IDLE_SECONDS", 15)
    monkeypatch.setattr(time_limits, "ANSWER_SECONDS", 10)
    statement = "SHOW VARIABLES" if site.is_mysql else "SELECT name, setting FROM pg_settings"

    def state():
        with engine.connect() as connection:
            rows = connection.exec_driver_sql(statement).all()
            locks = connection.exec_driver_sql(
                "SELECT RELEASE_ALL_LOCKS()"
                if site.is_mysql
                else "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'"
            )
            return [row for row in rows if row[0].endswith("timeout")], locks.scalar()

    engine = site.engine(site.port)
    db, before = Database(engine, Base.metadata), state()
    attempt(db.once(lambda session: None))
    asyncio.run(db._use_tables(lambda tables: tables.update("lease", renewed=0)))
    assert state() == before
    engine.dispose()


@pytest.mark.parametrize("own", [{}, {"read_timeout": 77}, {"write_timeout": 88}], ids=str)
def test_pymysql_keeps_only_the_timeouts_of_the_application(mysql, own):
    """The others limit the handshake, and would also end a statement that is slow on purpose."""

    def connect(parameters):
        return pymysql.connect(host=mysql.host, port=mysql.port, user=mysql.user, **parameters)

    with connect(own) as plain, time_limits.connect_in_time(connect, "pymysql", own) as limited:
        assert limited._read_timeout == plain._read_timeout
        assert limited._write_timeout == plain._write_timeout
