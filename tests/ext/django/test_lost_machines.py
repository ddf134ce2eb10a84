"""A frozen process, a silent connection and an outage of the database cost Django only time."""

import asyncio
import os
import socket
import time
from contextlib import contextmanager

import pytest
from django.conf import settings
from django.db import OperationalError, connections, transaction
from django.test import override_settings

import flowactor as fa
from flowactor._support import silent_sockets
from flowactor.ext import lost_attempts
from flowactor.ext.django import get_client, make_app, models, once, send, start
from flowactor.ext.django.framework import TaskResultStatus as Status
from flowactor.ext.django.framework import task
from flowactor.ext.django.hook import OwnConnections
from flowactor.ext.django.tables import Tables
from flowactor.orms.django import budget, spares
from tests.ext import freezing, lost_machines
from tests.ext.conftest import pgbouncer
from tests.ext.django import setups
from tests.ext.django.attempts import attempt
from tests.ext.django.setups import forget_outboxes
from tests.ext.django.shop.models import Entry
from tests.ext.lost_machines import STRIDES
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.timeout(900)]

SERVERS = [each for each in setups.SETUPS if "sqlite" not in each.id]
PLAIN = [each for each in SERVERS if each.id.startswith("plain")]
CALLS = []


class Site:
    """See ``lost_machines``."""

    def __init__(self, alias):
        self.alias, self.is_mysql = alias, alias == "mysql"
        self.port = connections.settings[alias]["PORT"]

    @contextmanager
    def through(self, port):
        connections.settings[self.alias]["PORT"] = port
        try:
            yield
        finally:
            setups.disconnect()
            connections.settings[self.alias]["PORT"] = self.port

    def enqueue(self, name):
        call, messages = lost_machines.rows_of(name)
        with self.through(self.port):
            with transaction.atomic(self.alias):
                start(call, id=name, using=self.alias)
                for each in messages:
                    send(each, using=self.alias)
            connections[self.alias].commit()  # needed without autocommit

    def relay(self, port, run):
        async def step():
            tables = Tables(self.alias)
            hook = OwnConnections()(fa.Invocation("step", "relay", is_async=True))
            async with hook, tables.listen() as wait:
                return await run(tables.use, wait)

        with self.through(port):
            return asyncio.run(step())

    def book(self, port, key, pause):
        @once(using=self.alias)
        def write() -> int:
            Entry.objects.using(self.alias).create(case=key)
            pause()
            return fa.step_info().attempt

        with self.through(port), OwnConnections()(fa.Invocation("step", "write")):
            return write()

    def booked(self, key):
        with self.through(self.port):
            return Entry.objects.using(self.alias).filter(case=key).count()

    def waiting(self):
        with self.through(self.port):
            return sum(x.objects.using(self.alias).count() for x in (models.Start, models.Message))


@pytest.fixture
def site(setup, monkeypatch):
    site = Site(setup)
    forget_outboxes()
    lost_machines.hurry(monkeypatch, site)
    yield site
    forget_outboxes()


@pytest.mark.parametrize("wakes", [False, True], ids=["lost", "wakes"])
@pytest.mark.parametrize("setup", PLAIN, indirect=True)
@pytest.mark.parametrize("stride", STRIDES)
def test_the_relay_is_frozen_at_every_request(site, tmp_path, stride, wakes):
    """The next relay delivers each row exactly once, whether or not the first one wakes up."""
    lost_machines.check_relay(site, tmp_path, freezing.freeze, stride, wakes=wakes)


@pytest.mark.parametrize("setup", [x for x in SERVERS if x not in PLAIN], indirect=True)
def test_the_relay_is_frozen_with_other_settings(site, tmp_path):
    """Pools, isolation levels and manual commits change nothing about that."""
    lost_machines.check_relay(site, tmp_path, freezing.freeze, 5, wakes=True)


@pytest.mark.parametrize("setup", [x for x in PLAIN if x.id == "plain-postgres"], indirect=True)
def test_an_at_most_once_step_waits_for_a_busy_pooler(site, tmp_path):
    """It has no second attempt, so giving up the connection would fail it."""
    lost_machines.check_at_most_once(site, connections.settings[site.alias]["NAME"], tmp_path)


@pytest.mark.parametrize("wakes", [False, True], ids=["lost", "wakes"])
@pytest.mark.parametrize("setup", SERVERS, indirect=True)
def test_once_is_frozen_at_every_request(site, request, wakes):
    """A later attempt succeeds, and nothing is written twice."""
    name = f"frozen-{request.node.callspec.id}"
    lost_machines.check_once(site, name, freezing.freeze, 1, wakes=wakes)


@pytest.mark.parametrize("setup", PLAIN, indirect=True)
@pytest.mark.parametrize("stride", STRIDES)
def test_the_relays_connection_goes_silent(site, tmp_path, stride):
    """The process notices that by itself, and its next round succeeds."""
    lost_machines.check_relay(site, tmp_path, freezing.cut_off, stride)


@pytest.mark.parametrize("setup", PLAIN, indirect=True)
def test_the_database_fails_over_at_every_request_of_once(site, request):
    """The process notices that by itself, even during a statement of the function."""
    name = f"silent-{request.node.callspec.id}"
    lost_machines.check_once(site, name, freezing.fail_over, 1)


# -- with a node ----------------------------------------------------------------------------------


@task
@once(using="postgres")
def book(case):
    CALLS.append(case)
    Entry.objects.using("postgres").create(case=case)


@task
@once(using="postgres")
def end_own_session():
    CALLS.append("ending")
    with connections["postgres"].cursor() as cursor:
        cursor.execute("SELECT pg_terminate_backend(pg_backend_pid())")


@task
@once(using="postgres")
def lose_the_commit():
    CALLS.append("called")
    if len(CALLS) == 1:
        with socket.socket(fileno=os.dup(connections["postgres"].connection.fileno())) as end:
            end.shutdown(socket.SHUT_RDWR)


@task
def mail_and_book():
    CALLS.append("mail")
    book.func("after the mail")


@task
def count_entries(barrier_size):
    connections["postgres"].ensure_connection()
    CALLS.append("connected")
    until(lambda: CALLS.count("connected") >= barrier_size)
    return Entry.objects.using("postgres").filter(case="none").count()


@pytest.fixture
def proxy(configure, postgres_port, tmp_path):
    """A node runs the project's tasks, and reaches PostgreSQL through this proxy."""
    CALLS.clear()
    budget._BUDGETS.clear()
    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
    with freezing.Proxy(postgres_port) as proxy:
        configure("postgres", {"PORT": proxy.port})
        options = {"databases": ["default", "postgres"]}
        with (
            override_settings(FLOWACTOR=options),
            fa.sync.Node(make_app(), config) as node,
            override_settings(FLOWACTOR={**options, "connect": node.address}),
        ):
            yield proxy
        proxy.is_down = False
        forget_outboxes()


def outcome(result):
    until(lambda: result.refresh() or result.is_finished)
    return result.status


def test_an_outage_uses_no_attempt_of_a_task(proxy):
    """The task has no retries. One that only calls a ``once`` function fails as before, because it
    would repeat what it has done up to that call.
    """
    get_client().queues.pause("default")
    waiting, calling = book.enqueue("outage"), mail_and_book.enqueue()
    until(lambda: get_client().search("type=django_task").count() == 2)
    setups.disconnect()
    proxy.is_down = True
    proxy.disconnect()
    get_client().queues.resume("default")
    until(get_client().search("type=django_task status=failed").count)
    until(lambda: "steps_failing" in [each.kind for each in get_client().status().problems])
    proxy.is_down = False
    assert (outcome(waiting), outcome(calling)) == (Status.SUCCESSFUL, Status.FAILED)
    assert calling.errors[0].exception_class is OperationalError
    assert CALLS == ["mail", "outage"]


@pytest.mark.parametrize("at_most_once", [False, True])
def test_a_read_only_database_uses_no_attempt_of_a_task(proxy, at_most_once):
    """The database refuses flowactor's own statement, so the function has not been called."""

    def alter(change):
        with connections["postgres"].cursor() as cursor:
            cursor.execute("SET default_transaction_read_only = off")
            cursor.execute(
                f"ALTER DATABASE {connections['postgres'].settings_dict['NAME']} {change}"
            )
        setups.disconnect()

    options = {book.module_path: {"at_most_once": at_most_once}}
    with override_settings(FLOWACTOR={**settings.FLOWACTOR, "tasks": options}):
        get_client().queues.pause("default")
        waiting = book.enqueue("read-only")
        until(get_client().search("type=django_task").count)
        alter("SET default_transaction_read_only = on")
        try:
            proxy.disconnect()
            get_client().queues.resume("default")
            run = get_client().get_handle(
                next(iter(get_client().search("type=django_task"))).workflow_id
            )
            until(lambda: any("read-only" in each.detail for each in run.history() if each.reason))
        finally:
            alter("RESET ALL")
        assert (outcome(waiting), CALLS) == (Status.SUCCESSFUL, ["read-only"])
        assert {each.reason for each in run.history()} == {"", "not_begun"}


def test_a_task_that_loses_its_connection_itself_is_not_repeated(proxy):
    """An error inside the function is the task's own."""
    assert outcome(end_own_session.enqueue()) == Status.FAILED
    assert CALLS == ["ending"]


@pytest.mark.parametrize(
    ("at_most_once", "status", "calls"), [(False, Status.SUCCESSFUL, 2), (True, Status.FAILED, 1)]
)
def test_a_task_loses_its_connection_after_it_has_returned(proxy, at_most_once, status, calls):
    """Its writes are rolled back, so it is called again, unless its options forbid that."""
    options = {lose_the_commit.module_path: {"at_most_once": at_most_once}}
    with override_settings(FLOWACTOR={**settings.FLOWACTOR, "tasks": options}):
        assert (outcome(lose_the_commit.enqueue()), len(CALLS)) == (status, calls)


def test_a_task_gets_no_spare_connection_that_is_silent(proxy, monkeypatch):
    """Otherwise it would wait for its first answer forever."""
    monkeypatch.setattr(spares, "_ANSWER_SECONDS", 0.5)
    monkeypatch.setattr(spares, "_UNCHECKED_SECONDS", 0)
    for each in [count_entries.enqueue(2) for _ in range(2)]:
        assert outcome(each) == Status.SUCCESSFUL
    until(lambda: budget._BUDGETS["postgres"].spares.idle)
    setups.disconnect()  # this thread's own connection
    proxy.silence(ends_sessions=True)
    assert outcome(count_entries.enqueue(0)) == Status.SUCCESSFUL


def test_the_watch_of_a_connection_ends_with_its_transaction(configure, postgres_port, monkeypatch):
    """PgBouncer closes the server's session after the commit, while a callback is still at work."""
    monkeypatch.setattr(lost_attempts, "LOOK_SECONDS", 0.05)
    monkeypatch.setattr(silent_sockets, "_TICK_SECONDS", 0.02)

    def after_commit():
        time.sleep(1)
        Entry.objects.using("postgres").create(case="after the commit")

    @once(using="postgres")
    def close_order() -> str:
        transaction.on_commit(after_commit, "postgres")
        return "closed"

    with pgbouncer(postgres_port, server_lifetime=0) as port:
        configure("postgres", setups.PGBOUNCER | {"PORT": port})
        assert attempt(close_order, key="watched until the commit") == "closed"
