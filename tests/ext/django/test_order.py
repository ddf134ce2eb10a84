"""A start outside a transaction does not overtake the rows in the outbox."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from django.db import connections, transaction
from django.test import override_settings

import flowactor as fa
from flowactor.ext import system
from flowactor.ext.django import models, send, start
from tests.ext.django.conftest import HOST, exists


@fa.workflow
async def book() -> None:
    pass


@pytest.fixture(scope="module")
def client(databases, tmp_path_factory):
    """Its node has no relay."""
    app = fa.App([book], queues=[fa.Queue("serial", concurrency=1), fa.Queue("wide")])
    config = fa.NodeConfig(data=tmp_path_factory.mktemp("node"), listen=f"{HOST}:0", bootstrap=True)
    with fa.sync.Node(app, config) as node, override_settings(FLOWACTOR={"connect": node.address}):
        node.client.execute(book, queue="wide")
        yield node.client


@pytest.fixture
def rows(alias):
    starts = models.Start.objects.using(alias)
    starts.all().delete()
    yield starts.order_by("created").values_list("workflow_id", flat=True)
    starts.all().delete()
    models.Message.objects.using(alias).delete()


def test_a_direct_start_follows_the_rows_of_its_id_and_its_line(client, alias, rows, monkeypatch):
    """Other starts are still sent directly. A database server's clock orders the rows."""
    if alias != "default":
        monkeypatch.setattr(system, "increasing_time", lambda: -system.now())
    with transaction.atomic(alias):
        start(fa.call(book, queue="serial"), id="a")
        start(fa.call(book, queue="wide"), id="b")
        start(fa.call(book, queue="wide", key="ann"), id="c")
        send(fa.Message.signal("d", "approve"))
    start(fa.call(book), id="a", if_running="replace")
    start(fa.call(book), id="d")
    start(fa.call(book, queue="serial"), id="e")
    start(fa.call(book, queue="wide", key="ann"), id="f")
    for number, options in enumerate([{}, {"key": "bob"}, {"key": "ann", "priority": 1}]):
        start(fa.call(book, queue="wide", **options), id=f"{alias}-{number}")
        assert exists(client, f"{alias}-{number}")
    assert "".join(rows) == "abcadef"


def test_the_manual_purges_only_the_mistaken_rows(alias, rows):
    """Its statement works on each database."""
    page = (Path(__file__).parents[3] / "docs/integrations/outbox.md").read_text()
    statement = re.search(r"DELETE FROM[^;]*", page)[0]
    if alias != "postgres":
        statement = f"{statement.partition('WHERE')[0]} WHERE {re.search('``(instr.*)``', page)[1]}"
    with transaction.atomic(alias):
        for name in ("wrong_mail", "invoice"):
            start(fa.call(book, attributes={"task": f"shop.tasks.{name}"}), id=name)
    with connections[alias].cursor() as cursor:
        cursor.execute(statement)
    assert list(rows) == ["invoice"]


def test_a_token_for_one_type_can_start_behind_a_row(databases, tmp_path):
    """It cannot ask whether the queue is ordered, so its start joins the outbox."""
    words = ["cert", "token", "web", "--role", "operator", "--type", "book", "--file", "tokens"]
    output = subprocess.check_output([sys.executable, "-m", "flowactor", *words], cwd=tmp_path)
    token = re.search(r"flowactor_\w+", output.decode())[0]
    config = fa.NodeConfig(
        data=tmp_path / "data", listen=f"{HOST}:0", bootstrap=True, tokens=tmp_path / "tokens"
    )
    with (
        fa.sync.Node(fa.App([book], queues=[fa.Queue("serial", concurrency=1)]), config) as node,
        override_settings(FLOWACTOR={"connect": node.address, "token": token}),
    ):
        with transaction.atomic():
            start(fa.call(book, queue="serial"), id="inside")
        start(fa.call(book, queue="serial"), id="after")
    assert models.Start.objects.filter(workflow_id__in=["inside", "after"]).delete()[0] == 2
