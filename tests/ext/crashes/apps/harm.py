"""Tasks in which a crash could stall the test, break later tests, or hide a loss."""

import fcntl
import itertools
import os
import queue
import threading
import time
import traceback
from multiprocessing.pool import ThreadPool
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import celery
import django
import pytest
import redis
from django.conf import settings
from django.core.mail import get_connection, send_mass_mail
from django.core.mail.backends.base import BaseEmailBackend
from django.db import connection, connections, transaction
from jobs import sql

from flowactor.testing.crashes import watchdog

settings.configure(
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}}
)
django.setup()
watchdog.WAIT_SECONDS, watchdog.PATIENCE_SECONDS = 6, 0.3

app = celery.Celery(broker="memory://")
task = app.task(acks_late=True)
store = redis.Redis(host="127.0.0.1", port=int(os.environ["REDIS_PORT"]))
REGISTRY = {}
EXECUTIONS = itertools.count()


@pytest.fixture(autouse=True)
def _table(_empty_folder):
    sql("create table entries (text unique on conflict ignore)")


def note(text):
    sql("insert into entries values (?)", text)


@task
def publish(lock):
    descriptor = os.open("lock", os.O_CREAT | os.O_RDONLY)
    lock(descriptor)
    note("published")
    fcntl.flock(descriptor, fcntl.LOCK_UN)


def test_file_lock():
    """The system frees it."""
    publish(lambda descriptor: fcntl.flock(descriptor, fcntl.LOCK_EX))


@task
def tally(seconds):
    while not store.set("busy", "yes", nx=True, ex=seconds):
        time.sleep(0.05)
    store.delete("busy")


def test_redis_lock(bug):
    """The bug's lock never expires, and must not stop the twin."""
    tally(None if bug else 600)


@task
def in_threads(way):
    if way == "pool":
        with ThreadPool(1) as pool:
            pool.map(note, "ab")
    else:
        done = queue.SimpleQueue()
        threading.Thread(target=lambda: (note("a"), note("b"), done.put(None))).start()
        done.get()


@pytest.mark.parametrize("way", ["pool", "own"])
def test_threads(way):
    """The dead attempt waits for a thread that has died."""
    in_threads(way)


class Forwarder:
    def __getattr__(self, name):
        return getattr(connections["default"], name)


@task
def rename(way):
    if way == "by hand":
        (block := transaction.atomic()).__enter__()
        note("renamed")
        block.__exit__(None, None, None)
    else:
        with transaction.atomic(using="mirror"):
            note("renamed")


@pytest.mark.parametrize("way", ["by hand", "forwarded"])
def test_atomic(way):
    """No block stays open."""
    connections["mirror"] = Forwarder()
    with transaction.atomic():
        rename(way)
    assert not connection.in_atomic_block


def registered(function):
    REGISTRY[function] = function.__name__
    return function


def own_decorator(function):
    app.task(acks_late=True)(function)
    return function


def make_nightly(verb):
    return lambda bank, bug=False, *, key="k": getattr(bank, verb)(key=None if bug else key)


nightly = registered(make_nightly("charge"))


@own_decorator
def decorated(bank, bug):
    bank.charge(key=None if bug else "k")


class Logged(celery.Task):
    def __call__(self, bank, bug):
        bank.send(key=None if bug else "k")
        return super().__call__()


@app.task(base=Logged, acks_late=True)
def with_base():
    pass


@pytest.mark.parametrize("way", ["registry", "decorator", "base"])
def test_other_ways_to_declare(bug, way):
    """The function keeps its identity, and is found through any reference."""
    assert nightly in REGISTRY
    {"registry": next(iter(REGISTRY)), "decorator": decorated, "base": with_base}[way](
        mock.Mock(), bug
    )


class SilentBackend(BaseEmailBackend):
    send_messages = eval("lambda self, email_messages: 1")  # as if from a library


@task
def remind(backend):
    mail = ("Due", "Please pay.", "club@example.com", ["ann@example.com"])
    send_mass_mail([mail], connection=get_connection(backend))


@pytest.mark.parametrize("kind", ["bug"])
@pytest.mark.parametrize("backend", ["dummy", "console", "other"])
def test_mail(backend, kind):
    """Each backend is observed."""
    built_in = f"django.core.mail.backends.{backend}.EmailBackend"
    remind(f"{__name__}.SilentBackend" if backend == "other" else built_in)


@task
def convert(bank):
    rate = bank.get_rate("EUR")
    try:
        bank.api.get_fee()
    except OSError:
        sql("replace into entries (rowid, text) values (1, ?)", traceback.format_exc())
    return rate


def test_own_doings():
    """Neither a recorded read nor the frames of a stored traceback are a difference."""
    asked, api = [], mock.Mock(**{"get_fee.side_effect": OSError("down")})
    convert(SimpleNamespace(get_rate=lambda name: asked.append(name) or 2, api=api))
    assert asked == ["EUR"]


@task
def file_away(bug):
    if not sql("select * from entries") or not bug:
        note("filed")
        Path("scan.pdf").unlink(missing_ok=True)


def test_kept_file(bug):
    """Only the run without a crash touches the file."""
    Path("scan.pdf").touch()
    file_away(bug)


@task
def settle(bug):
    if (invoice := Path("invoice")).exists():
        sql("insert into log values ('looked')")
        if bug:
            invoice.unlink()
        sql("insert into log values ('owes 40')")
        invoice.unlink(missing_ok=True)


@pytest.mark.crash_test(may_repeat=["log"])
def test_loss_beside_a_repetition(bug):
    """Excusing the repetitions in a table does not excuse its losses."""
    sql("create table log (text)")
    Path("invoice").touch()
    settle(bug)


@task
def sweep():
    sql("delete from entries where text in (select text from entries order by text limit 2)")


@pytest.mark.parametrize(
    "kind", ["bug", pytest.param("due", marks=pytest.mark.crash_test(may_repeat=["entries"]))]
)
def test_next_batch(kind):
    """Only a person knows whether the further rows were due."""
    sql("insert into entries values ('a'), ('b'), ('c')")
    sweep()


@app.task
def greet(courier):
    courier.send("Welcome")


def test_never_repeated():
    """A repetition is only a note."""
    greet(mock.Mock())


def test_broken_repetition():
    """The third execution is the first with a crash."""
    assert next(EXECUTIONS) < 2
    in_threads("pool")
