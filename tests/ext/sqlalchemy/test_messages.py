"""``Database.send``: a message arrives once and in order if its transaction commits."""

import asyncio
import itertools
import json
import subprocess
import sys

import pytest
import sqlalchemy as sql
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.outbox import delivery
from flowactor.ext.outbox.relay import Round
from flowactor.ext.sqlalchemy import Database
from flowactor.ext.sqlalchemy.tables import Tables
from flowactor.testing import step_attempt
from tests.codec.edited_classes import HEADER, deployed
from tests.ext.killing import is_killed
from tests.ext.sqlalchemy import setups
from tests.ext.sqlalchemy.order_notes import Order, note, notes, relay, write
from tests.ext.sqlalchemy.shop import Base, Shop
from tests.waiting import until

pytestmark = pytest.mark.processes


@fa.actor
class Cart:
    items: fa.Log[int] = fa.Log()

    @fa.signal
    def add(self, item: int) -> None:
        self.items.append(item)

    @fa.update
    def listed(self) -> list[int]:
        return list(self.items)


def test_each_kind_of_message_follows_its_transaction(small_shop, monkeypatch):
    """They were written while no node ran, and they span several batches."""
    shop = small_shop
    monkeypatch.setattr(delivery, "BATCH_ROWS", 2)
    write(shop, "a", "b", "c", "d", "e")
    with fa.context(tenant="!"):
        write(shop, note("e", "1"), fa.Message.cancel("c"))
    write(shop, note("e", "no"), fa.Message.cancel("e"), commit=False)
    write(shop, note("e", "2"), *(fa.Message.to_actor(Cart, "ann", Cart.add, n) for n in range(5)))
    client = shop.client(Order, Cart)
    assert relay(client, shop) == []
    assert notes(client, "e", 2) == ["1!", "2"]
    assert client.get_actor(Cart, "ann").update(Cart.listed) == [0, 1, 2, 3, 4]
    a, b = (client.get_handle(name).query(Order.token) for name in "ab")
    write(shop, fa.Message.resolve(a, "no"), commit=False)
    write(shop, fa.Message.resolve(a, "yes"), fa.Message.reject(b, ValueError("never")))
    assert relay(client, shop) == []
    assert client.get_handle("a").result() == "yes"
    ends = [client.get_handle(name).wait().status for name in "bc"]
    assert ends == [fa.RunStatus.FAILED, fa.RunStatus.CANCELLED]


def test_a_cancellation_does_not_reach_a_later_run(small_shop):
    """An application cancels an id in case it is taken, and then starts it."""
    write(small_shop, fa.Message.cancel("a"), "a", note("a", "1"))
    client = small_shop.client(Order)
    assert relay(client, small_shop) == ["a"]
    assert notes(client, "a", 1) == ["1"]
    assert client.get_handle("a").describe().status is fa.RunStatus.RUNNING


def test_a_refused_message_holds_up_only_its_run_and_is_visible(small_shop, monkeypatch):
    """It is in the status and the metrics. When the relay gives up, the next message follows."""
    shop, messages = small_shop, small_shop.db.messages
    monkeypatch.setattr(delivery, "BATCH_ROWS", 2)
    wrong = fa.Message.signal("a", "note", 7)
    write(shop, "a", "b", wrong, note("a", "1"), note("a", "2"), note("a", "3"), note("b", "1"))
    with shop.engine.begin() as connection:
        connection.execute(messages.update().values(created=messages.c.created - 100))
    config = fa.NodeConfig(data=shop.folder / "node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Order, shop.db.relay]), config) as node:
        client = node.client
        assert relay(client, shop) == ["a"] * 4
        assert notes(client, "b", 1) == ["1"]
        command = [sys.executable, "-m", "flowactor", "status", "--json", "--connect", node.address]
        status = json.loads(subprocess.check_output(command))
        ((outbox,), (problem,)) = status["outboxes"], status["problems"]
        assert (outbox["waiting"], outbox["refused"], outbox["waited_seconds"] > 100) == (
            4,
            1,
            True,
        )
        assert "cannot deliver 1 row, for example to a: InvalidInput" in problem["summary"]
        assert 'flowactor_outbox_refused_rows{outbox="outbox"} 1' in node._node.metrics.text(
            asyncio.run(node._node.metrics.read())
        )
        monkeypatch.setattr(delivery, "PATIENCE_SECONDS", 0)
        until(lambda: relay(client, shop) == ["a"])
        assert notes(client, "a", 3) == ["1", "2", "3"]
        with shop.engine.begin() as connection:
            connection.execute(messages.delete())
        relay(client, shop)
        assert client.status().problems == ()


def test_a_relay_that_dies_twice_remembers_its_first_attempt(small_shop, monkeypatch):
    """A signal may have arrived a day ago, so it is not repeated, although the second attempt is
    recent.
    """
    shop, messages = small_shop, small_shop.db.messages
    write(shop, "a", note("a", "1"))
    client, attempts = shop.client(Order), []
    with monkeypatch.context() as patch:
        patch.setattr(delivery, "settle", None)
        for _ in range(2):
            assert client.start(shop.db.relay.run).wait().status is fa.RunStatus.FAILED
            attempts.append([shop.column(x.c.attempted) for x in (messages, shop.db.starts)])
    assert attempts[0] == attempts[1] != [[0], [0]]
    assert "its relay fails with TypeError" in client.status().problems[0].summary
    with shop.engine.begin() as connection:
        connection.execute(messages.update().values(attempted=messages.c.attempted - 86_400))
    assert relay(client, shop) == ["a"]
    assert "too long ago to tell" in shop.column(messages.c.error)[0]
    assert notes(client, "a", 1) == ["1"]


def test_the_relay_is_killed_at_every_statement(project, tmp_path):
    """Twice in a row, in a process of its own. The next round delivers each row exactly once."""
    db = project.db
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)

    async def relay_elsewhere():
        async with fa.connect(address) as client:
            await Round("outbox", client, db._use_tables, 60).run(
                is_forced=False, is_scheduled=False
            )

    with fa.sync.Node(fa.App([Order, db.relay], loop="asyncio"), config) as node:
        address = node.address
        for number in itertools.count():
            name = f"order-{number}"
            project.request(lambda x, name=name: db.start(x, fa.call(Order.run), id=name))
            for text in "12":
                project.request(lambda x, row=note(name, text): db.send(x, row))  # noqa: B008
            project.before_fork()
            run = lambda: asyncio.run(relay_elsewhere())  # noqa: E731
            kills = [is_killed(number, run, setups.watch_statements) for _ in range(2)]
            node.client.execute(db.relay.run)
            node.client.get_handle(name).signal(Order.note, "end")
            assert notes(node.client, name, 3) == ["1", "2", "end"]
            if not kills[0]:
                break
    assert number > 10
    assert project.column(db.messages.c.id) == project.column(db.starts.c.id) == []


def test_waiting_rows_survive_a_deploy(small_shop, monkeypatch):
    """An enum gains a member between the commit and the delivery."""
    source = """
Status = enum.IntEnum("Status", "NEW PAID")

@fa.workflow
async def show(status: Status) -> str:
    return status.name
"""
    old = deployed(HEADER + source, monkeypatch)
    with small_shop.engine.begin() as connection, fa.context(tenant="acme"):
        small_shop.db.start(connection, fa.call(old.show, old.Status.PAID), id="a")
    client = small_shop.client(deployed(HEADER + source.replace("NEW", "NEW X"), monkeypatch).show)
    relay(client, small_shop)
    assert client.get_handle("a").result() == "PAID"


@pytest.mark.parametrize(
    ("make", "message"),
    [
        (lambda: "approve", "pass a message"),
        (lambda: note("a", 7), "expected str"),
        (lambda: note("", "1"), "its id"),
        (lambda: fa.Message.signal("a", Order.seen), "signal"),
        (lambda: fa.Message.resolve("abc"), "not the token"),
        (lambda: fa.Message.cancel("a", 7), "reason"),
        (lambda: fa.Message.cancel("a", "x" * 70_000), "reason has 70000 bytes"),
        (lambda: fa.Message.signal("flowactor.Schedule/nightly", "pause"), "belongs to flowactor"),
    ],
)
def test_an_impossible_message_is_refused_before_the_commit(make, message):
    """The caller gets the error, while it can still roll back."""
    engine = sql.create_engine("sqlite://", poolclass=sql.NullPool)
    with Session(engine) as session, pytest.raises(fa.InvalidInput, match=message):
        Database(engine, Base.metadata).send(session, make())


def test_a_stored_result_survives_a_deploy(small_shop, monkeypatch):
    """After a restore, it may be days old."""
    source = """
Status = enum.IntEnum("Status", "NEW PAID")

def pay(session) -> Status:
    return Status.PAID
"""
    for number, members in enumerate(["NEW", "NEW LOST"], 1):
        pay = deployed(HEADER + source.replace("NEW", members), monkeypatch).pay
        with step_attempt(attempt=number):
            assert small_shop.once(pay)().name == "PAID"


def test_a_refused_start_does_not_hold_up_earlier_messages(small_shop):
    """They were written for the run that has the id. Later messages wait for the start."""
    shop, client = small_shop, small_shop.client(Order)
    client.start(Order.run, id="a")
    write(shop, note("a", "1"), note("a", "2"))
    with shop.engine.begin() as connection:
        shop.db.start(connection, fa.call(shop.db.relay.run), id="a")
    write(shop, note("a", "3"))
    assert relay(client, shop) == ["a"]
    assert notes(client, "a", 2) == ["1", "2"]


@pytest.mark.parametrize("backlog", ["of one run", "of refused rows"])
def test_other_runs_overtake_a_backlog(small_shop, monkeypatch, backlog):
    """They are in the second batch, however many rows are ahead of them."""
    shop, batches, send = small_shop, [], delivery.send

    def watched(client, batch):
        batches.append({row.id for row in batch.rows})
        return send(client, batch)

    monkeypatch.setattr(delivery, "BATCH_ROWS", 2)
    monkeypatch.setattr(delivery, "send", watched)
    if backlog == "of one run":
        write(shop, "a", *(note("a", text) for text in "123456"))
    else:
        write(shop, *(note(missing, "1") for missing in "uvwxyz"))
        with shop.engine.begin() as connection:
            connection.execute(shop.db.messages.update().values(due=1))
    write(shop, "b", note("b", "1"))
    client = shop.client(Order)
    relay(client, shop)
    assert batches[1] == {"b"}
    if backlog == "of one run":
        assert notes(client, "a", 6) == list("123456")
    else:
        assert all(shop.column(shop.db.messages.c.error))


def test_a_repeated_answer_is_not_refused_when_it_has_ended_its_run(small_shop, monkeypatch):
    """The relay dies after the first delivery."""
    shop, client = small_shop, small_shop.client(Order)
    run = client.start(Order.run, id="a")
    write(shop, fa.Message.resolve(run.query(Order.token), "yes"))
    with monkeypatch.context() as patch:
        patch.setattr(delivery, "settle", None)
        client.start(shop.db.relay.run).wait()
    assert run.result() == "yes"
    assert relay(client, shop) == []


def test_a_failing_relay_does_not_hide_the_waiting_rows(small_shop, monkeypatch):
    """It counts them if it can, and otherwise keeps the numbers of its last report."""
    shop, client = small_shop, small_shop.client(Order)
    write(shop, "a", note("a", "1"))
    for broken in ("update", "has"):
        monkeypatch.setattr(f"flowactor.ext.sqlalchemy.tables.Tables.{broken}", None)
        assert client.start(shop.db.relay.run).wait().status is fa.RunStatus.FAILED
        (outbox,) = client.cluster.view().outboxes
        assert (outbox.waiting, outbox.waited_ms > 0) == (2, True)
        assert "its relay fails" in outbox.trouble
        assert outbox.is_current == (broken == "update")


@pytest.mark.parametrize("is_async", [False, True], ids=["sync", "async"])
def test_overlapping_relays_work_at_serializable(postgres, tmp_path, monkeypatch, is_async):
    """Another relay renews the lease during this relay's transaction, which is then repeated."""
    update, conflicts = Tables.update, [1, 2]

    def conflicting(tables, *args, **values):
        if conflicts and conflicts.pop():
            tables.count("lease")
            with shop.engine.begin() as connection:
                connection.exec_driver_sql("UPDATE flowactor_lease SET pruned = 0")
        return update(tables, *args, **values)

    monkeypatch.setattr(Tables, "update", conflicting)
    with Shop(tmp_path, postgres.url, is_async=is_async) as shop:
        shop.db = shop.database({"isolation_level": "SERIALIZABLE"})
        write(shop, "a", note("a", "1"))
        assert relay(shop.client(Order), shop) == conflicts == []


def test_the_relay_has_transactions_on_an_autocommit_engine(url, tmp_path, monkeypatch):
    """Otherwise its lock on the lease would not keep overlapping relays apart."""
    monkeypatch.setattr(delivery, "settle", None)  # fails after the journal has been written
    with Shop(tmp_path, url, is_async=False) as shop:
        shop.db = shop.database({"isolation_level": "AUTOCOMMIT"})
        write(shop, "a")
        client = shop.client(Order)
        assert client.start(shop.db.relay.run).wait().status is fa.RunStatus.FAILED
        assert client.get_handle("a").describe().status.is_open
        assert "a" not in shop.column(shop.db._tables["journal"].c.id)
