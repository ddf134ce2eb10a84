"""The order of rows on real databases, and what a bulk action says about undelivered rows."""

import itertools
import json
import subprocess
import sys

import pytest

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.outbox import delivery
from tests.ext.sqlalchemy.order_notes import Order, note, notes, relay, write
from tests.ext.sqlalchemy.shop import Shop

pytestmark = pytest.mark.processes


def test_a_signal_reaches_its_own_run_whatever_the_clocks_say(url, tmp_path, monkeypatch):
    """Each writer's clock is behind that of the previous one. With SQLite, one clock goes back."""
    with Shop(tmp_path, url, is_async=False) as shop:
        with monkeypatch.context() as patch:
            clock = "now" if shop.engine.name == "sqlite" else "increasing_time"
            patch.setattr(system, clock, itertools.count(system.now(), -60).__next__)
            write(shop, note("a", "before the first start"), "a", note("a", "old"))
            with shop.engine.begin() as connection:
                shop.db.start(connection, fa.call(Order.run), id="a", if_running="replace")
            write(shop, note("a", "new"))
        client = shop.client(Order)
        assert relay(client, shop) == []
        assert notes(client, "a", 1) == ["new"]
        _, old = client.list(type="Order").runs
        events = client.get_handle("a", old.run_id).history()
        signals = [each.value_as(tuple[str])[0] for each in events if "signal" in each.kind]
        assert signals == ["before the first start", "old"]


def test_refused_rows_hold_up_neither_their_key_nor_their_remedy(small_shop):
    """The messages for a run that never started do not reach another run."""
    shop, ledger = small_shop, fa.Queue("ledger")
    app = fa.App([Order, shop.db.relay], queues=[ledger])
    config = fa.NodeConfig(data=shop.folder / "node", listen="127.0.0.1:0", bootstrap=True)

    def start(name, *call, **policies):
        with shop.engine.begin() as connection:
            shop.db.start(connection, fa.call(*call, queue=ledger, key="ann"), id=name, **policies)

    start("typo", "Odrer")
    start("arguments", "Order", 7)
    write(shop, note("typo", "never"))
    start("signal", "Order")
    write(shop, fa.Message.signal("signal", "note", 7))
    with fa.sync.Node(app, config) as node:
        relay(node.client, shop)
        assert sorted(shop.column(shop.db.starts.c.id)) == ["arguments", "typo"]
        start("typo", "Order")
        start("arguments", "Order")
        start("signal", "Order", if_running="replace")
        names = ("typo", "arguments", "signal")
        write(shop, *(note(name, "1") for name in names))
        relay(node.client, shop)
        assert [notes(node.client, name, 1) for name in names] == [["1"]] * 3
    for table in (shop.db.starts, shop.db.messages):
        assert [error[:8] for error in shop.column(table.c.error)] == ["Given up"] * 2


def test_a_bulk_action_warns_of_a_backlog(small_shop, monkeypatch, caplog):
    """The relay has reported it before it delivers the first row."""
    shop, mark, results = small_shop, delivery.mark_attempted, []
    config = fa.NodeConfig(data=shop.folder / "node", listen="127.0.0.1:0", bootstrap=True)

    def cancel_first(*args):
        if not results:
            node.client.select(type=Order).cancel()
            words = ["cancel", "--where", "type=Order", "--json", "--connect", node.address]
            command = [sys.executable, "-m", "flowactor", *words]
            results.append(subprocess.run(command, capture_output=True, text=True, check=True))
        return mark(*args)

    monkeypatch.setattr(delivery, "BATCH_ROWS", 2)
    monkeypatch.setattr(delivery, "mark_attempted", cancel_first)
    write(shop, *"abcde")
    with fa.sync.Node(fa.App([Order, shop.db.relay]), config) as node:
        relay(node.client, shop)
        assert json.loads(results[0].stdout)["total"] == 0
        assert "undelivered starts or messages (5 in 'outbox')" in results[0].stderr
        assert node.client.select(type=Order).cancel() == 5
    assert caplog.text.count("undelivered starts") == 1
