"""The database lives on while clusters are restored, replaced or started by mistake."""

import itertools
import os
import subprocess
import sys
import tarfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.ext.outbox import lease
from tests.ext.sqlalchemy.orders import node_of, relayed, ship
from tests.ext.sqlalchemy.shop import Base, Entry, Shop, restore, write
from tests.waiting import until

pytestmark = pytest.mark.processes


@fa.actor
class Tally:
    orders: fa.Log[int] = fa.Log()

    @fa.signal
    def add(self, order: int) -> None:
        self.orders.append(order)

    @fa.update
    def listed(self) -> list[int]:
        return list(self.orders)


def test_a_restore_under_load_keeps_the_ledger(postgres, tmp_path):
    """The procedure of the page on backups. Orders keep coming while the cluster is backed up, lost
    and restored. Each is booked once, charged with one key, and counted once.
    """
    charges, committed, stop = {}, [], threading.Event()
    with Shop(tmp_path, postgres.url, is_async=False) as shop, ThreadPoolExecutor(1) as threads:
        book = fa.step(name="book")(shop.once(write))

        @fa.step
        def charge(order: int, entry: int) -> None:
            charges.setdefault(fa.step_info().idempotency_key, order)

        @fa.workflow
        class Purchase:
            is_approved = False

            async def run(self, order: int) -> None:
                await fa.wait_condition(lambda: self.is_approved)
                await charge(order, (await book(f"{order:05}")).entry)

            @fa.signal
            def approve(self) -> None:
                assert not self.is_approved
                self.is_approved = True

        def place(order):
            with Session(shop.engine) as session:
                shop.db.start(session, fa.call(Purchase.run, order), id=f"order-{order}")
                shop.db.send(session, fa.Message.to_actor(Tally, "all", Tally.add, order))
                if order % 7 != 3:
                    session.commit()
                    committed.append(order)

        def approve(order):
            with Session(shop.engine) as session, session.begin():
                shop.db.send(session, fa.Message.signal(f"order-{order}", Purchase.approve))

        def web():
            approved, orders = 0, itertools.count()
            while not stop.wait(0.03):
                if len(committed) < len(charges) + 40:  # a busy machine would never catch up
                    place(next(orders))
                if len(committed) > approved + 5:  # so some are approved after the backup
                    approve(committed[approved])
                    approved += 1
            for order in committed[approved:]:
                approve(order)

        def node(name):
            return node_of(shop, name, Purchase, Tally, schedules=[shop.db.schedule])

        shop.callback(stop.set)
        try:
            with node("old") as old:
                old.client.start(shop.db.relay.run)
                load = threads.submit(web)
                until(lambda: len(charges) > 10)
                old.client.backup(str(tmp_path / "backups"))
                backed_up = len(committed)
                until(lambda: len(charges) > backed_up + 10)
            restore(shop, "new")
            with node("new") as new:
                stop.set()
                load.result()
                done = new.client.select(type=Purchase, status=fa.RunStatus.COMPLETED)
                until(lambda: done.count() == len(committed))
                until(lambda: not shop.column(shop.db.messages.c.id))
                assert new.client.get_actor(Tally, "all").update(Tally.listed) == committed
                assert new.client.status().problems == ()
        finally:
            stop.set()
        assert shop.entries() == [f"{order:05}" for order in committed]
        assert sorted(charges.values()) == committed


def test_a_rehearsed_restore_waits_until_it_is_told(small_shop, monkeypatch, caplog):
    """Even after the first cluster has stopped, since it has seen that cluster alive."""
    shop = small_shop
    with node_of(shop, "production", ship) as production:
        assert relayed(production, shop, "a") == "a"
        production.client.backup(str(shop.folder / "backups"))
        restore(shop, "rehearsal")
        rehearsal = shop.enter_context(node_of(shop, "rehearsal", ship))
        assert relayed(rehearsal, shop, "b") == "a"
        (problem,) = rehearsal.client.status().problems
        assert production.client.status().cluster in problem.summary
        assert "`flowactor start outbox true`" in problem.advice in caplog.text
        assert relayed(production, shop, "c") == "abc"
    monkeypatch.setattr(lease, "LEASE_SECONDS", 0)
    assert relayed(rehearsal, shop, "d") == "a"
    assert relayed(rehearsal, shop, "e", True) == "abcde"
    assert rehearsal.client.status().problems == ()


def test_a_restored_run_keeps_the_rows_of_steps_that_it_has_not_reached(small_shop):
    """They are older than ``keep``, like the backup, which the status reports."""
    shop, steps = small_shop, small_shop.db.steps
    db = shop.database(keep=0)
    book = fa.step(name="book")(db.once(write))

    @fa.workflow
    class Purchase:
        is_approved = False

        async def run(self) -> int:
            await fa.wait_condition(lambda: self.is_approved)
            return (await book("a")).entry

        @fa.signal
        def approve(self) -> None:
            self.is_approved = True

    with node_of(shop, "old", Purchase, ship, db=db) as node:
        node.client.start(Purchase.run, id="purchase")
        node.client.backup(str(shop.folder / "backups"))
        relayed(node, shop, "a")
        node.client.get_handle("purchase").signal(Purchase.approve)
        entry = node.client.get_handle("purchase").result()
    restore(shop, "new")
    with node_of(shop, "new", Purchase, ship, db=db) as node:
        for _ in range(2):
            node.client.execute(db.relay.run)
        assert len(shop.column(steps.c.key)) == 1
        assert "backup is older" in node.client.status().problems[0].summary
        node.client.get_handle("purchase").signal(Purchase.approve)
        assert node.client.get_handle("purchase").result() == entry
    assert shop.column(Entry.text) == ["a"]


RELEASED_PROGRAM = """
import dataclasses, sys, sqlalchemy as sql, flowactor as fa
from flowactor.ext.sqlalchemy import Database

@dataclasses.dataclass
class Parcel:
    name: str

@fa.workflow
async def deliver(parcel: Parcel) -> str:
    return parcel.name

url, data, name, *expected = sys.argv[1:]
engine, metadata = sql.create_engine(url), sql.MetaData()
db = Database(engine, metadata)
if name == "first":
    metadata.create_all(engine)
with engine.begin() as connection:
    db.start(connection, fa.call(deliver, Parcel(name)), id=name)
if expected:
    config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([deliver, db.relay]), config) as node:
        node.client.execute(db.relay.run)
        assert [node.client.get_handle(each).result() for each in expected] == expected
        print(*(problem.summary for problem in node.client.status().problems))
"""


def test_version_0_3_0_runs_side_by_side(tmp_path):
    """Each version relays the rows of the other, before and after the migration."""
    root, url = Path(__file__).parents[3], f"sqlite:///{tmp_path}/shop.db"
    if (root / "PKG-INFO").exists():
        pytest.skip("the source distribution has no archives of earlier releases")
    with tarfile.open(root / "tests/released/flowactor-0.3.0.tar.xz") as archive:
        archive.extractall(tmp_path / "released", filter="data")
    (tmp_path / "program.py").write_text(RELEASED_PROGRAM)

    def run(code, *words):
        command = [
            sys.executable,
            tmp_path / "program.py",
            url,
            tmp_path / f"{code.name}.d",
            *words,
        ]
        env = {**os.environ, "PYTHONPATH": str(code)}
        return subprocess.check_output(command, env=env, text=True)

    old, new = tmp_path / "released", root
    run(old, "first")
    assert "only the tables of flowactor 0.3.0" in run(new, "a", "first", "a")
    with Shop(tmp_path, url, is_async=False) as shop:  # creates the other tables
        assert "flowactor_lease" in Base.metadata.tables
        run(new, "b")
        run(old, "c", "b", "c")
        assert shop.column(shop.db.starts.c.id) == []


@pytest.mark.parametrize(
    "options", [{"at_most_once": True}, {"retry": fa.RetryPolicy(maximum_attempts=1)}], ids=",".join
)
def test_at_most_once_work_waits_for_a_decision_after_a_restore(small_shop, options):
    """Other rows are delivered again as usual, and so is a row that the operator releases."""
    shop, paid = small_shop, []

    @fa.step(**options)
    def pay(name: str) -> None:
        paid.append(name)

    @fa.workflow
    async def payout(name: str) -> None:
        await pay(name)

    @fa.actor
    class Wallet:
        @fa.signal
        async def withdraw(self) -> None:
            await pay("cid")

    with node_of(shop, "old", ship, pay, payout, Wallet) as old:
        assert relayed(old, shop, "a") == "a"
        old.client.backup(str(shop.folder / "backups"))
        with shop.engine.begin() as connection:
            shop.db.start(connection, fa.call(pay.run, "ann"), id="ann")
            shop.db.start(connection, fa.call(payout, "bob"), id="bob")
            shop.db.send(connection, fa.Message.to_actor(Wallet, "cid", Wallet.withdraw))
            shop.db.start(connection, fa.call(payout, "dan"), id="dan", delay=3600)
        assert relayed(old, shop, "b") == "ab"
        until(lambda: len(paid) == 3)
    restore(shop, "new")
    starts = shop.db.starts
    with node_of(shop, "new", ship, pay, payout, Wallet) as new:
        assert relayed(new, shop, "c") == "abc"
        assert [run.workflow_id for run in new.client.select(type=[payout, "pay"])] == ["dan"]
        (problem,) = new.client.status().problems
        assert (problem.kind, problem.count) == ("outbox_refused", 3)
        assert all("may have run already" in error for error in shop.column(starts.c.error))
        with shop.engine.begin() as connection:
            connection.execute(
                starts.update().where(starts.c.id == "bob").values(attempted=0, due=0)
            )
        relayed(new, shop, "d")
        new.client.get_handle("bob").result(30)
    assert sorted(paid) == ["ann", "bob", "bob", "cid"]
