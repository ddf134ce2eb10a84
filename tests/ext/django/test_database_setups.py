"""``once`` and ``start`` keep their promises however the databases are configured."""

import asyncio
import itertools
import os
import socket
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.test import override_settings

import flowactor as fa
from flowactor.ext.django import models, once, routing, send, start
from flowactor.ext.django.tables import Tables
from flowactor.ext.outbox.relay import Round
from tests.ext.django import setups
from tests.ext.django.attempts import attempt
from tests.ext.django.conftest import check_ids
from tests.ext.django.order_notes import Order, note
from tests.ext.django.shop.models import Entry
from tests.ext.killing import is_killed

pytestmark = pytest.mark.processes
PLAIN_SERVERS = [x for x in setups.SETUPS if x.id.startswith("plain") and "sqlite" not in x.id]


def count(alias, case):
    return attempt(Entry.objects.using(alias).filter(case=case).count, key="count")


def test_once_is_killed_at_every_statement(setup, request):
    """The next attempt always ends with exactly one write, and returns its result."""

    @once(using=setup)
    def write(case: str) -> int:
        Entry.objects.using(setup).create(case=case)
        return fa.step_info().attempt

    winners = []
    for number in itertools.count():
        key = f"{request.node.callspec.id}-{number}"
        setups.disconnect()
        if not is_killed(number, lambda k=key: attempt(write, k, key=k), setups.watch_statements):
            break
        winners.append(attempt(write, key, key=key, number=2))
        assert count(setup, key) == 1
    assert (winners[0], winners[-1]) == (2, 1)


def test_the_relay_is_killed_at_every_statement(setup, tmp_path):
    """Twice in a row, in a process of its own. The next round delivers each row exactly once."""
    check_every_statement(setup, tmp_path)


@pytest.mark.parametrize("setup", PLAIN_SERVERS, indirect=True)
def test_the_relay_loses_its_database_at_every_statement(setup, tmp_path):
    """Unlike a killed relay, it sees the error and continues."""

    def disconnect():
        if driver := connections[setup].connection:
            number = driver._sock.fileno() if setup == "mysql" else driver.fileno()
            with socket.socket(fileno=os.dup(number)) as end:
                end.shutdown(socket.SHUT_RDWR)

    check_every_statement(setup, tmp_path, disconnect)


def check_every_statement(setup, tmp_path, damage=None):
    config = fa.NodeConfig(data=tmp_path / "node", listen="127.0.0.1:0", bootstrap=True)
    tables = [model.objects.using(setup) for model in (models.Start, models.Message)]

    async def relay():
        async with fa.connect(address) as client:
            use = Tables(setup).use
            await Round("outbox", client, use, 60).run(is_forced=True, is_scheduled=False)

    def run():
        asyncio.run(relay())

    with fa.sync.Node(fa.App([Order]), config) as node:
        address = node.address
        for number in itertools.count():
            name = f"killed-{number}"
            with transaction.atomic(setup):
                start(fa.call(Order.run), id=name, using=setup)
                for text in "12":
                    send(note(text, name), using=setup)
            connections[setup].commit()  # needed without autocommit
            setups.disconnect()
            kills = [is_killed(number, run, setups.watch_statements, damage) for _ in range(2)]
            is_killed(0, run, lambda _: None)  # only after it has finished
            node.client.get_handle(name).signal(Order.note, "end")
            assert node.client.get_handle(name).result(30) == ["1", "2", "end"]
            if not kills[0]:
                break
    models.Lease.objects.using(setup).delete()  # the next cluster would have to take it over
    connections[setup].commit()
    assert number > 10
    assert not any(rows.filter(workflow_id__startswith="killed-") for rows in tables)


def test_a_callback_that_fails_fails_the_step_for_good(setup, request):
    """Callbacks run after the commit. A retry would return the result without calling them."""
    key, seen = request.node.name[-40:], []

    @once(using=setup)
    def write() -> None:
        Entry.objects.using(setup).create(case=key)
        transaction.on_commit(lambda: 1 / 0, setup, robust=True)
        transaction.on_commit(lambda: seen.append("called"), setup)
        transaction.on_commit([].pop, setup)

    with pytest.raises(fa.NonRetryableError, match=r"has committed .* IndexError"):
        attempt(write, key=key)
    assert (count(setup, key), seen) == (1, ["called"])


def test_steps_do_not_conflict_at_serializable(configure):
    """PostgreSQL scans a small table as a whole, so the steps must not read it."""
    alias, together = configure("postgres", setups.SERIALIZABLE), threading.Barrier(4)
    with connections[alias].cursor() as cursor:
        cursor.execute("ANALYZE")

    def meet(execute, *args):
        """All four store their results before the first one commits."""
        result = execute(*args)
        together.wait(10)
        return result

    @once(using=alias)
    def write() -> None:
        Entry.objects.using(alias).create(case="together")
        together.wait(10)
        connections[alias].execute_wrappers.append(meet)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: attempt(write, key=f"together-{key}"), "abcd"))
    assert count(alias, "together") == 4


def test_no_step_inherits_settings_through_the_pool(configure):
    """A ``once`` step may select a schema without our tables. Django's time zone is kept."""
    alias = configure("postgres", {**setups.POOL, "TIME_ZONE": "Asia/Tokyo"})

    @once(using=alias)
    def step(first: str) -> list:
        with connections[alias].cursor() as cursor:
            cursor.execute(first)
            settings = (f"current_setting('{x}')" for x in ("search_path", "app.id", "TimeZone"))
            cursor.execute(f"SELECT pg_backend_pid(), {', '.join(settings)}")
            return list(cursor.fetchone())

    first = attempt(step, "SET search_path TO acme; SET app.id TO 'acme'", key="pool-1")
    assert first[1:] == ["acme", "acme", "Asia/Tokyo"]
    second = attempt(step, "SELECT 1", key="pool-2")
    assert second == [first[0], '"$user", public', "", "Asia/Tokyo"]


@pytest.mark.parametrize(
    ("replica", "changes"),
    [
        ("archive", {}),
        ("legacy", {"TEST": {"MIRROR": "default"}}),
        ("postgres", {"OPTIONS": {"options": "-c default_transaction_read_only=on"}}),
    ],
    ids=["unmigrated", "mirror", "read-only"],
)
def test_a_replica_has_no_say_in_on_commit(configure, replica, changes):
    """``ATOMIC_REQUESTS`` still has a transaction open there."""
    configure(replica, {"ATOMIC_REQUESTS": True, **changes})
    found = []
    with transaction.atomic(replica), transaction.atomic():
        transaction.on_commit(lambda: found.append(routing.deciding_alias(None)))
    assert found == [None]


def test_a_request_on_a_database_without_an_outbox_still_counts(configure):
    """Outside ``on_commit``, the view may write there and roll back."""
    alias = configure("archive", {"ATOMIC_REQUESTS": True})
    with transaction.atomic(alias), pytest.raises(ImproperlyConfigured, match="'archive'"):
        routing.tables_of(routing.deciding_alias(None))


@pytest.mark.parametrize(
    ("pool", "warnings"), [(True, 1), ({"max_size": 10}, 1), ({"min_size": 31}, 0), (False, 0)]
)
def test_a_check_compares_the_concurrency_with_the_pool(configure, pool, warnings):
    """The project's four queues run up to 31 tasks."""
    configure("postgres", {"OPTIONS": {"pool": pool}, "CONN_MAX_AGE": 0})
    with override_settings(FLOWACTOR={}):
        assert check_ids(databases=[]) == ["flowactor.W001"] * warnings
