"""For each piece of advice, code that gets it and code that follows it.

The parameter ``fix`` is ``"bug"``, or a phrase from the report of that bug.
"""

import os
import time
import uuid
from pathlib import Path
from unittest import mock

import celery
import mongomock
import pytest
import redis
import requests
from jobs import sql

import flowactor as fa
from flowactor.testing.crashes import watchdog

watchdog.PATIENCE_SECONDS = 0.3
app = celery.Celery(broker="memory://")
app.conf.task_acks_late = True
store = redis.Redis(host="127.0.0.1", port=int(os.environ["REDIS_PORT"]))


def following(*phrases, **markers):
    """The markers are also advice, by the name of their argument."""
    marked = (
        pytest.param(f"{name}=", marks=pytest.mark.crash_test(**{name: [value]}))
        for name, value in markers.items()
    )
    return pytest.mark.parametrize("fix", ["bug", *phrases, *marked])


@pytest.fixture(autouse=True)
def _stores(_empty_folder):
    sql("create table done (key unique on conflict ignore, n)")
    store.flushdb()


def run(function, **options):
    app.task(function, name=f"job{id(function)}.{function.__name__}", **options)
    function(mock.Mock(name="bank"))


@following("as idempotency_key=", "turn acks_late off", may_repeat="bank.charge()")
def test_call(fix):
    """A call that adds something."""

    def call(bank):
        bank.charge(5, idempotency_key="order" if "key" in fix else None)

    run(call, acks_late="acks_late" not in fix)


@following("at_most_once=True", may_repeat="bank.send_mail()")
def test_mail(fix):
    """Mail has no key."""

    @fa.step(at_most_once="once" in fix)
    def mail(bank):
        bank.send_mail("ann")

    mail.function(mock.Mock(name="bank"))


@following("in the header Idempotency-Key")
def test_request(fix, provider):
    """A POST."""

    def request(_):
        headers = {"Idempotency-Key": "order"} if "header" in fix else {}
        requests.post(f"{provider.url}/charges", headers=headers, timeout=60)

    run(request)


@following("its key differs")
def test_key(fix):
    """A key that each attempt generates."""

    def key(bank):
        bank.charge(idempotency_key="order" if "key" in fix else uuid.uuid4().hex)

    run(key)


@following("its path differs", may_repeat="bank.put_object()")
def test_path(fix):
    """An object under a generated name."""

    def path(bank):
        bank.put_object(Bucket="b", Key="order" if "path" in fix else uuid.uuid4().hex)

    run(path)


@following("turn acks_late off", may_repeat="bank.delay()")
def test_enqueue(fix):
    """Another task."""

    def enqueue(bank):
        bank.delay()

    run(enqueue, acks_late="acks_late" not in fix)


@following("only after the work, or in the same transaction. A crash can then repeat bank.refund()")
def test_loss(fix):
    """Moving the mark alone would only turn the loss into a repetition."""

    def loss(bank):
        if not sql("select * from done"):
            if fix == "bug":
                sql("insert into done values (1, 1)")
            bank.refund(idempotency_key=None if fix == "bug" else "order")
            sql("insert into done values (1, 1)")

    run(loss)


@following("Remove or rename it last")
def test_removal(fix):
    """The file is the only record of the work."""

    def removal(_):
        if (scan := Path("scan")).exists():
            if fix == "bug":
                scan.unlink()
            sql("insert into done values (1, 1)")
            scan.unlink(missing_ok=True)

    Path("scan").touch()
    run(removal)


@following("let the retry wait for it")
def test_lock(fix):
    """The retry finds the lock of the crashed attempt."""

    def lock(_):
        while not store.set("busy", 1, nx=True, ex=600):
            if fix == "bug":
                return
            time.sleep(0.05)
        sql("insert into done values (1, 1)")
        store.delete("busy")

    run(lock)


@following("accept that an earlier attempt has done part")
def test_failure(fix):
    """The retry raises."""

    @fa.step
    def failure():
        Path("folder").mkdir(exist_ok=fix != "bug")

    failure.function()


@following("recognize its earlier attempt")
def test_result(fix):
    """The retry gives another result."""

    @fa.step
    def result():
        others = [x for x, _ in sql("select * from done") if x != "order" or fix == "bug"]
        sql("insert into done values ('order', 1)")
        return not others

    assert result.function()


@following("recognize its earlier attempt", ignore="bank.send().*")
def test_content(fix):
    """The message says something else."""

    def content(bank):
        count = sum(
            key != "order" or "recognize" not in fix for key, _ in sql("select * from done")
        )
        sql("insert into done values ('order', 1)")
        bank.send(count=count, idempotency_key="order")

    run(content)


@following("in a unique column", may_repeat="done")
def test_rows(fix):
    """A second row."""

    def rows(_):
        sql("insert into done values (?, 1)", "order" if "unique" in fix else None)

    run(rows)


@following(ignore="done.n")
def test_column(fix):
    """A counter."""

    def column(_):
        sql("update done set n = n + 1")

    sql("insert into done values (1, 1)")
    run(column)


@following("such as their ids", may_repeat="done")
def test_further_rows(fix):
    """The retry removes the next row."""

    def further(_):
        sql(
            f"delete from done where key = {'1' if 'ids' in fix else '(select min(key) from done)'}"
        )

    sql("insert into done values (1, 1), (2, 2)")
    run(further)


@following("write a temporary file")
def test_half_file(fix):
    """The retry takes an empty file for done."""

    def half(_):
        if not (file := Path("report")).exists():
            (target := file if fix == "bug" else Path("part")).write_text("7 lamps")
            target.rename(file)

    run(half)


@following("write the whole file", may_repeat="the file lines")
def test_appended_file(fix):
    """A second line."""

    def appended(_):
        with Path("lines").open("w" if "whole" in fix else "a") as file:
            file.write("line\n")

    run(appended)


@following("set values instead of changing them")
def test_redis(fix):
    """A counter in Redis."""

    def in_redis(_):
        store.incr("visits") if fix == "bug" else store.set("visits", 1)

    run(in_redis)


@following("upsert documents")
def test_documents(fix):
    """A counter in MongoDB."""
    pages = mongomock.MongoClient().db.pages

    def documents(_):
        change = {"$inc" if fix == "bug" else "$set": {"visits": 1}}
        pages.update_one({"_id": "home"}, change, upsert=True)

    run(documents)
