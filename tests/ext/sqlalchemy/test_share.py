"""Steps get only a share of an engine's pool, and leave the rest to the site and the relay."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from contextvars import copy_context

import pytest
import sqlalchemy as sql
from sqlalchemy.ext.asyncio import create_async_engine

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from flowactor.orms import sqlalchemy as engine_share
from flowactor.orms.sqlalchemy import engine_waits
from flowactor.steps import backlog
from tests.waiting import until

pytestmark = pytest.mark.processes

ONCE = fa.FAIL_ON_ERROR
SMALL = {"pool_size": 3, "max_overflow": 2, "pool_timeout": 0.2}
ENGINES, HOLDING, MAY_END = [], [], threading.Event()
THREAD = ThreadPoolExecutor(1)
LOCK = threading.Lock()


@fa.step(retry=ONCE)
def hold() -> None:
    with ENGINES[0].connect():
        HOLDING.append(None)
        MAY_END.wait(120)


@fa.step(retry=ONCE, loop="asyncio")
async def hold_async() -> None:
    async with ENGINES[0].connect():
        HOLDING.append(None)
        await asyncio.to_thread(MAY_END.wait, 120)


@fa.step(loop="asyncio")
async def dispose_async() -> None:
    await ENGINES[0].dispose()


@fa.step(retry=ONCE, start_to_close=1)
def hurried() -> None:
    ENGINES[0].connect().close()


@fa.step(retry=ONCE)
def nested() -> None:
    with ENGINES[0].connect():
        HOLDING.append(None)
        MAY_END.wait(120)
        ENGINES[0].connect().close()


@fa.step(retry=ONCE)
def reconnect_under_lock() -> None:
    connection = ENGINES[0].connect()
    MAY_END.wait(120)
    with LOCK:
        connection.close()
        ENGINES[0].connect().close()


@fa.step(retry=ONCE)
def nested_before_lock() -> None:
    with ENGINES[0].connect(), ENGINES[0].connect():
        HOLDING.append(None)
        with LOCK:
            pass


@fa.step(retry=ONCE)
def nested_under_lock() -> None:
    with ENGINES[0].connect(), LOCK:
        HOLDING.append(None)
        until(lambda: len(HOLDING) == 12)
        ENGINES[0].connect().close()


@fa.step(retry=ONCE)
def hold_until_all_have_one(count: int) -> None:
    with ENGINES[0].connect():
        HOLDING.append(None)
        until(lambda: len(HOLDING) == count)


@fa.step(retry=fa.RetryPolicy(initial_interval=0.01))
def lock_and_connect(locks_first: bool) -> None:
    if not locks_first:
        with ENGINES[0].connect():
            HOLDING.append(None)
            with LOCK:
                return
    with LOCK:
        MAY_END.wait(120)
        ENGINES[0].connect().close()


@fa.step(retry=ONCE)
def copy_from(source: int) -> None:
    with ENGINES[source].connect():
        HOLDING.append(None)
        MAY_END.wait(120)
        ENGINES[1 - source].connect().close()


@fa.step(retry=ONCE, loop="asyncio")
async def hold_between_calls() -> None:
    loop = asyncio.get_running_loop()
    connection = await loop.run_in_executor(THREAD, copy_context().run, ENGINES[0].connect)
    HOLDING.append(None)
    await asyncio.to_thread(MAY_END.wait, 120)
    await loop.run_in_executor(THREAD, connection.close)


@fa.step(retry=ONCE)
def careless(how: str) -> None:
    connection = ENGINES[0].connect()
    HOLDING.append(connection)
    if how != "keep":
        getattr(connection, how)()


@fa.step(retry=ONCE)
def execute(statement: str) -> None:
    with ENGINES[0].begin() as connection:
        connection.exec_driver_sql(statement)


@fa.workflow
async def greet() -> str:
    return "hello"


@contextmanager
def node_with(engine, folder, *more, schedules=()):
    ENGINES[:], HOLDING[:] = [engine], []
    MAY_END.clear()
    steps = [hold, hold_async, dispose_async, hurried, nested, careless, execute, greet, *more]
    config = fa.NodeConfig(data=folder / "node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App(steps, schedules=schedules), config) as node:
        try:
            yield node.client
        finally:
            MAY_END.set()
            if isinstance(engine, sql.Engine):
                engine.dispose()
            else:
                node.client.execute(dispose_async.run)


@pytest.fixture
def engine(tmp_path):
    return sql.create_engine(f"sqlite:///{tmp_path}/shop.db", **SMALL)


def test_steps_leave_a_part_of_the_pool_to_the_site(engine, tmp_path, monkeypatch):
    """The others wait for longer than the pool and their own timeout allow, and still succeed."""
    monkeypatch.setattr(backlog, "OVERLOAD_SECONDS", 0.5)
    with node_with(engine, tmp_path) as client:
        runs = [client.start(hold.run) for _ in range(9)]
        until(lambda: len(engine_waits()) == 5)
        runs.append(client.start(hurried.run))
        until(lambda: len(waits := engine_waits()) == 6 and min(waits) > 1.2)
        (problem,) = until(lambda: client.status().problems)
        assert problem.summary.endswith("6 steps are waiting for a database connection")
        assert len(HOLDING) == 4
        engine.connect().close()
        MAY_END.set()
        assert [each.result(60) for each in runs] == [None] * 10


def test_async_steps_wait_without_blocking_their_loop(postgres, tmp_path):
    """A step that is cancelled meanwhile never connects."""
    with node_with(create_async_engine(postgres.url, **SMALL), tmp_path) as client:
        runs = [client.start(hold_async.run) for _ in range(8)]
        until(lambda: len(engine_waits()) == 4 and len(HOLDING) == 4)
        cancelled = client.start(hold_async.run)
        until(lambda: len(engine_waits()) == 5)
        cancelled.cancel()
        until(lambda: len(engine_waits()) == 4 and min(engine_waits()) > 0.4)
        MAY_END.set()
        assert [each.result(60) for each in runs] == [None] * 8
    assert len(HOLDING) == 8


def test_steps_that_need_a_second_connection_do_not_deadlock(engine, tmp_path):
    """Together they hold the whole share when each of them asks for another."""
    with node_with(engine, tmp_path) as client:
        runs = [client.start(nested.run) for _ in range(8)]
        until(lambda: len(HOLDING) == 4)
        MAY_END.set()
        assert [each.result(60) for each in runs] == [None] * 8


def test_steps_that_use_two_engines_in_opposite_orders_do_not_deadlock(engine, tmp_path):
    """Each half of them holds the whole share that the other half needs."""
    other = sql.create_engine(f"sqlite:///{tmp_path}/archive.db", **SMALL)
    with node_with(engine, tmp_path, copy_from) as client:
        ENGINES.append(other)
        runs = [client.start(copy_from.run, number % 2) for number in range(8)]
        until(lambda: len(HOLDING) == 8)
        MAY_END.set()
        assert [each.result(20) for each in runs] == [None] * 8
    other.dispose()


@pytest.mark.parametrize(("options", "share"), [({}, 12), (SMALL, 4)])
def test_a_step_with_a_lock_gets_a_connection_again(tmp_path, monkeypatch, options, share):
    """Its room has gone to another call of the same step, and now all holders wait for the lock."""
    monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db", **options)
    with node_with(engine, tmp_path, reconnect_under_lock) as client:
        runs = [client.start(reconnect_under_lock.run) for _ in range(share + 2)]
        until(lambda: len(engine_waits()) == 2)
        MAY_END.set()
        assert [each.result(60) for each in runs] == [None] * len(runs)


def test_the_step_beyond_the_share_may_wait_for_a_lock(tmp_path, monkeypatch):
    """The step with that lock needs a second connection too."""
    monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db")
    with node_with(engine, tmp_path, nested_before_lock, nested_under_lock) as client:
        runs = [client.start(step.run) for step in (nested_under_lock, *[hold] * 10)]
        until(lambda: len(HOLDING) == 11)
        for each in (client.start(nested_before_lock.run), runs[0]):
            each.result(60)


@pytest.mark.parametrize("others", [12, 14, 20])
def test_the_step_with_a_lock_may_never_have_connected(tmp_path, monkeypatch, others):
    """All holders wait for its lock. If even the whole pool is too small, a retry resolves that."""
    monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
    monkeypatch.setattr(engine_share, "_STUCK_SECONDS", 0.3)
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db", pool_timeout=0.2)
    with node_with(engine, tmp_path, lock_and_connect) as client:
        runs = [client.start(lock_and_connect.run, True)]
        until(LOCK.locked)
        runs += [client.start(lock_and_connect.run, False) for _ in range(others)]
        until(lambda: len(HOLDING) >= 12)
        MAY_END.set()
        assert [each.result(30) for each in runs] == [None] * len(runs)


def test_steps_that_need_the_whole_pool_get_it(tmp_path, monkeypatch):
    """None of them returns its connection before the last one has connected."""
    monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
    monkeypatch.setattr(engine_share, "_STUCK_SECONDS", 0.3)
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db")
    with node_with(engine, tmp_path, hold_until_all_have_one) as client:
        runs = [client.start(hold_until_all_have_one.run, 15) for _ in range(15)]
        assert [each.result(30) for each in runs] == [None] * 15


def test_a_step_without_a_retry_outwaits_slow_steps(engine, tmp_path, monkeypatch):
    """A backlog that the whole pool could not serve leaves the reserve to the site."""
    with node_with(engine, tmp_path) as client:
        runs = [client.start(hold.run) for _ in range(8)]
        until(lambda: len(engine_waits()) == 4)
        monkeypatch.setattr(engine_share, "_STUCK_SECONDS", 0.1)
        until(lambda: min(engine_waits()) > 1.2)
        engine.connect().close()
        MAY_END.set()
        assert [each.result(60) for each in runs] == [None] * 8


def test_a_slow_task_does_not_block_other_tasks_forever(tmp_path, monkeypatch):
    """All tasks are calls of one step, but each counts by its own name."""
    monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db")
    app = fa.App(queues=[fa.Queue("default", concurrency=20)])
    slow, quick = app.task(hold.function), app.task(execute.function)
    ENGINES[:], HOLDING[:] = [engine], []
    MAY_END.clear()
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    with ExitStack() as stack:
        stack.callback(engine.dispose)
        stack.enter_context(fa.sync.Node(app, config))
        stack.callback(MAY_END.set)
        for _ in range(12):
            slow.enqueue()
        until(lambda: len(HOLDING) == 12)
        quick.enqueue("SELECT 1").result(60)


def test_slow_steps_do_not_block_other_steps_forever(tmp_path, monkeypatch):
    """They may be waiting for those very steps. A backlog of the slow step gets no extra room."""
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db")
    with node_with(engine, tmp_path) as client:
        runs = [client.start(hold.run) for _ in range(16)]
        until(lambda: len(engine_waits()) == 4 and len(HOLDING) == 12)
        monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
        for each in [client.start(execute.run, "SELECT 1") for _ in range(3)]:
            each.result(20)
        assert len(HOLDING) == 12
        MAY_END.set()
        assert [each.result(60) for each in runs] == [None] * 16


def test_a_waiting_step_does_not_keep_the_thread_that_returns_connections(
    postgres, tmp_path, monkeypatch
):
    """A pool without a limit has no timeout that could end this wait."""
    monkeypatch.setattr(engine_share, "_STARVED_SECONDS", 0.1)
    monkeypatch.setattr(engine_share, "_UNLIMITED_POOL_SHARE", 1)
    engine = sql.create_engine(postgres.url, poolclass=sql.NullPool)
    with node_with(engine, tmp_path, hold_between_calls) as client:
        runs = [client.start(hold_between_calls.run) for _ in range(2)]
        until(lambda: len(HOLDING) + len(engine_waits()) == 2)
        MAY_END.set()
        assert [each.result(20) for each in runs] == [None] * 2


@pytest.mark.parametrize("how", ["keep", "detach", "invalidate"])
def test_a_connection_that_is_never_returned_does_not_use_up_the_share(engine, tmp_path, how):
    """The fifth step gets the last connection of the pool."""
    with node_with(engine, tmp_path) as client:
        for _ in range(5):
            client.start(careless.run, how).result(60)
        for each in HOLDING:
            each.close()


def test_the_relay_works_while_a_step_has_the_only_connection(postgres, tmp_path):
    """It opens one outside the pool."""
    engine = sql.create_engine(postgres.url, pool_size=1, max_overflow=0, pool_timeout=300)
    db = Database(engine, metadata := sql.MetaData())
    metadata.create_all(engine)
    with engine.begin() as connection:
        db.start(connection, fa.call(greet), id="greeting")
    with node_with(engine, tmp_path, db.relay) as client:
        holder = client.start(hold.run)
        until(lambda: HOLDING)
        client.start(db.relay.run).result(60)
        assert client.get_handle("greeting").result(60) == "hello"
        MAY_END.set()
        holder.result(60)


def test_connections_that_were_opened_read_only_are_replaced(postgres, tmp_path):
    """After a failover, they may all lead to the old server, and one error is enough to tell."""
    engine = sql.create_engine(postgres.url, pool_pre_ping=True)
    Database(engine, sql.MetaData())
    with ExitStack() as stack:
        for _ in range(3):
            connection = stack.enter_context(engine.connect())
            connection.exec_driver_sql("SET default_transaction_read_only = on")
            connection.commit()
    with node_with(engine, tmp_path) as client:
        with pytest.raises(fa.WorkflowFailed, match="read-only"):
            client.execute(execute.run, "CREATE TABLE first ()")
        for number in range(3):
            client.execute(execute.run, f"CREATE TABLE table_{number} ()")


def test_errors_of_steps_never_fail_a_checkout_of_the_site(postgres, tmp_path):
    """Another step fails while the site is replacing its connection after the first error."""
    engine = sql.create_engine(postgres.url)
    Database(engine, sql.MetaData())

    def fail_a_step(*_):
        if threading.current_thread() is threading.main_thread():
            with pytest.raises(fa.WorkflowFailed, match="missing"):
                client.execute(execute.run, "SELECT FROM missing")

    with node_with(engine, tmp_path) as client:
        fail_a_step()
        sql.event.listen(engine, "connect", fail_a_step)
        with engine.connect() as connection:
            assert connection.exec_driver_sql("SELECT 1").scalar() == 1
