"""Tasks whose crashes are easy to misjudge, each beside a similar one with a real bug."""

import os
import sqlite3
from contextlib import closing
from pathlib import Path
from unittest import mock

import celery
import psycopg
import pytest
import requests
from django.conf import settings
from django.core import mail
from django.core.cache import cache
from jobs import sql
from sqlalchemy import NullPool, create_engine, orm, text

settings.configure(EMAIL_BACKEND="django.core.mail.backends.locmem.EmailBackend")
mail.utils.DNS_NAME._fqdn = "localhost"
app = celery.Celery(broker="memory://")
app.conf.task_always_eager = app.conf.task_acks_late = True
app.conf.beat_schedule = {"sweep": {"task": f"{__name__}.sweep", "schedule": 600}}
URL = os.environ["POSTGRES_URL"]
courier = None
only_bug = pytest.mark.parametrize("kind", ["bug"])


@pytest.fixture(autouse=True)
def _tables(_empty_folder):
    sql("create table done (id unique)")
    sql("create table unrelated as select 1 as cents")


@app.task
def archive():
    if Path("scan").exists():
        Path("scan").rename("archived")
        sql("insert into done values (1)")


@only_bug
def test_unopened_database(kind):
    """The retry never opens the database."""
    Path("scan").touch()
    archive()


@app.task
def register():
    return len(sql("insert or ignore into done values (1) returning id"))


def test_rows_of_the_test():
    """After a crash, the test stops before its own write."""
    assert register() == 1
    sql("insert into unrelated values (2)")


@app.task
def settle(execute, savepoint, commit, bug):
    if execute("select count(*) from bills").fetchone()[0]:
        with savepoint():
            execute("delete from bills")
        if bug:
            commit()
        Path("progress").write_text("half")
        with savepoint():
            execute("insert into receipts values (1)")
    commit()


@pytest.mark.parametrize("mode", ["driver", "session", "create_savepoint", "rollback_only"])
def test_savepoints(bug, mode):
    """The test has read a row first, in a real transaction or in one that it rolls back."""
    address = URL.replace("+psycopg", "")
    with psycopg.connect(address) as db:
        db.execute("drop table if exists bills, receipts")
        db.execute("create table bills as select 1 as id; create table receipts (id int)")
    if mode == "driver":
        with psycopg.connect(address) as db:
            db.execute("select * from bills")
            settle(db.execute, db.transaction, db.commit, bug)
        return
    with create_engine(URL, poolclass=NullPool).connect() as db:
        options = {}
        if mode != "session":
            db.begin()
            options["join_transaction_mode"] = mode
        with orm.Session(db, **options) as session:
            session.execute(text("select * from bills"))
            settle(lambda x: session.execute(text(x)), session.begin_nested, session.commit, bug)


@app.task
def sweep(seconds):
    if cache.add("sweeping", 1, timeout=seconds):
        sql("insert or ignore into done values (1)")
        sql("insert or ignore into done values (2)")
        cache.delete("sweeping")


def test_periodic_lock(bug):
    """The bug's lock never expires."""
    sweep(None if bug else 60)


@app.task
def publish(url, bug):
    requests.patch(url, json={"state": os.urandom(8).hex() if bug else "ready"}, timeout=10)


def test_patch(bug, http_server):
    """The bug sends another value in each attempt."""
    http_server.accepted = {}
    publish(f"{http_server.url}/videos", bug)


@app.task
def discard(name):
    with closing(sqlite3.connect("shop.db", isolation_level=None)) as db:
        [_] = db.execute("select * from done where id = ?", [name])
        if name == "old":
            db.execute("delete from done where id = ?", [name])
            Path(name).unlink()


@only_bug
def test_retry_that_raises(kind):
    """The test then never makes its second call."""
    sql("insert into done values ('old'), ('new')")
    Path("old").touch()
    discard("old")
    discard("new")


@app.task
def deliver():
    mail.send_mail("Hello", "Welcome", "shop@example.com", ["member@example.com"])
    courier.send("parcel")


@app.task
def welcome(depth):
    _ = welcome.delay(depth - 1) if depth else deliver.delay()


@pytest.mark.crash_test(may_repeat=["an email", "*send()"])
def test_marker_covers_subtasks(monkeypatch):
    """They are enqueued twice after a crash, and the test counts what they send."""
    monkeypatch.setitem(globals(), "courier", mock.Mock())
    mail.outbox = []
    welcome(1)
    assert len(mail.outbox) == 1
    courier.send.assert_called_once()


@app.task
def give_defaults():
    sql("insert or ignore into done values (1)")
    sql("insert or ignore into done values (2)")


@pytest.mark.parametrize("_number", range(10))
def test_same_path(_number):
    """Only the first few are crashed."""
    give_defaults()


@app.task
def credit(amount):
    if sql("insert or ignore into done values (1) returning id"):
        sql("update unrelated set cents = cents + ?", amount)


@pytest.mark.parametrize("amount", [*[0] * 4, pytest.param(5, id="bug")])
def test_loss_with_other_data(amount):
    """All take the same path, but only the last has something to lose."""
    credit(amount)
