"""flowactor's own features, in each way of running a test."""

import sqlite3
from contextlib import closing, contextmanager
from datetime import timedelta

import pytest
import sqlalchemy as sql

import flowactor as fa
from flowactor.ext.sqlalchemy import Database
from flowactor.testing import check_every_crash

CALLS = []
NO_RETRY = fa.FAIL_ON_ERROR


def write(statement, *values):
    with closing(sqlite3.connect("shop.db")) as db, db:
        return db.execute(statement, values).fetchall()


def book(item, bug):
    key = None if bug else fa.step_info().idempotency_key
    write("insert into books (key, item) values (?, ?) on conflict do nothing", key, item)


@pytest.fixture(autouse=True)
def _tables(_empty_folder):
    write("create table books (number integer primary key autoincrement, key unique, item)")
    CALLS.clear()


@fa.step(retry=NO_RETRY)
def reserve(item: str, bug: bool) -> None:
    book(item, bug)


@fa.step
def pure(number: int) -> int:
    CALLS.append(number)
    return number


@fa.step
def resume(bug: bool) -> None:
    for index in range(fa.last_heartbeat(int) or 0, 2):
        if bug:
            fa.heartbeat(index + 1)
        write("insert into books (key) values (?) on conflict do nothing", index)
        fa.heartbeat(index + 1)


@fa.step
async def think(bug: bool) -> None:
    for item in ("a", "b"):
        await fa.compute("book", book, item, bug)


@fa.actor
class Counter:
    total: int = 0

    @fa.signal
    def add(self) -> None:
        self.total += 1


@fa.step
def notify(bug: bool) -> None:
    key = None if bug else fa.step_info().idempotency_key
    fa.sync.step_client().get_actor(Counter, "all").signal(Counter.add, id=key)


@fa.workflow
async def child(item: str, bug: bool) -> None:
    await reserve(item, bug)


@fa.workflow
async def trip(bug: bool) -> None:
    await fa.gather(*(fa.execute_child(child, item, False, queue="few") for item in "ab"))
    await fa.sleep(timedelta(days=1))
    try:
        async with fa.saga() as saga:
            await saga.step(reserve, "hotel", False, undo=lambda *_: reserve("refund", bug))
            raise LookupError  # noqa: TRY301
    except LookupError:
        pass


@fa.workflow
async def add_up() -> int:
    return sum([await pure(number) for number in range(5)])


WORKFLOWS = [reserve, resume, think, notify, Counter, add_up]
CONFIG = {"listen": "127.0.0.1:0", "bootstrap": True, "data": "data"}


def test_fa_run(bug):
    """A crash does not use up the only attempt."""
    fa.run(child, "a", bug)


def test_children_queues_sagas_and_schedules(flowactor_clock, bug):
    """The bug is in a compensation. Hooks surround each attempt."""
    hooks = []

    @contextmanager
    def hook(call):
        hooks.append(call.kind == "step" and fa.step_info().attempt)
        yield

    daily = fa.Schedule("daily", fa.call(child, "report", False), every=timedelta(days=1))
    queues = [fa.Queue("few", concurrency=1)]
    app = fa.App([trip, child], queues=queues, schedules=[daily], around=[hook])
    with fa.sync.Node(app, fa.NodeConfig(**CONFIG)) as node:
        flowactor_clock.skip_blocking()
        run = node.client.start(trip, bug)
        flowactor_clock.skip_blocking(days=1)
        flowactor_clock.skip_blocking(1)
        run.result(timeout=0)
    assert hooks.count(1) == 5
    assert hooks.count(2) <= 1


def test_once_and_the_outbox(flowactor_clock, bug, tmp_path):
    """The relay itself is not crashed."""
    engine = sql.create_engine(f"sqlite:///{tmp_path}/shop.db", poolclass=sql.NullPool)
    db = Database(engine, metadata := sql.MetaData())
    metadata.create_all(engine)

    def insert(session) -> None:
        session.execute(sql.text("insert into books (item) values ('paid')"))

    def without_once() -> None:
        with engine.begin() as connection:
            insert(connection)

    pay = fa.step(name="pay")(without_once if bug else db.once(insert))
    with engine.begin() as connection:
        db.start(connection, fa.call(pay.run), id="pay")
    with fa.sync.Node(fa.App([pay, db.relay], schedules=[db.schedule]), fa.NodeConfig(**CONFIG)):
        flowactor_clock.skip_blocking()
    assert write("select item from books")


@pytest.mark.asyncio
async def test_asyncio(flowactor_clock, bug):
    """The step shares the event loop of the test."""
    async with fa.Node(fa.App([think], loop="asyncio"), fa.NodeConfig(**CONFIG)) as node:
        await node.client.execute(think.run, bug)


@pytest.mark.trio
async def test_trio(bug):
    """The same under pytest-trio."""
    async with fa.Node(fa.App([think]), fa.NodeConfig(**CONFIG)) as node:
        await node.client.execute(think.run, bug)


# From here on, a node runs until the end of the module.
def test_heartbeats(client, bug):
    """The bug reports progress before it has made it."""
    client.execute(resume.run, bug)


def test_checkpoints(client, bug):
    """The twin uses the key of each call."""
    client.execute(think.run, bug)


def test_step_client(client, bug):
    """The bug sends a signal without an id."""
    client.execute(notify.run, bug)


def test_steps_without_effects(client, bug):
    """The bug is a test that counts the calls of a step."""
    assert client.execute(add_up) == 10
    assert not bug or CALLS.count(3) == 1


def test_a_simulation_is_left_alone():
    """Its steps are not observed."""
    assert check_every_crash(fa.App([pure]), pure.run, (1,))
