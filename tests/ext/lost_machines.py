"""The checks for frozen processes and silent connections that both integrations must pass.

They take a *site*: an application of one integration, on one database. It has:

- ``port``, the port of the database or its pooler, and ``is_mysql``;
- ``enqueue(name)``, which commits the start of an ``Order`` and the notes "1" and "2" for it;
- ``relay(port, round)``, which awaits ``round(use_tables, wait)`` with access through that port;
- ``book(port, key, pause)``, a ``once`` function that writes an entry, calls ``pause()``, and
  returns the number of its attempt;
- ``booked(key)`` and ``waiting()``, which count those entries and the rows in the outbox.

No call leaves a connection open, so a forked child can make any of them.
"""

import itertools
import threading
import time
from contextlib import contextmanager, suppress
from functools import partial

import psycopg
import pytest

import flowactor as fa
from flowactor._support import silent_sockets
from flowactor.ext import lost_attempts, server_sessions, time_limits
from flowactor.ext.outbox import questions
from flowactor.ext.outbox.relay import Round
from flowactor.machine.attempts.reasons import Reason
from flowactor.steps.outcomes import failure_of
from flowactor.testing import step_attempt
from tests.ext import freezing
from tests.ext.conftest import HOST, USER, pgbouncer

pytestmark = pytest.mark.processes

TRIES_MAX = 20
STRIDES = [pytest.param(1, id="every"), pytest.param(9, id="some")]
"""The distance between the requests at which a fault is injected."""


@fa.workflow
class Order:
    def __init__(self):
        self.notes = []

    async def run(self) -> list[str]:
        await fa.wait_condition(lambda: "end" in self.notes)
        return self.notes

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text)


def rows_of(name):
    """The call and the messages for ``enqueue``."""
    return fa.call(Order.run), [fa.Message.signal(name, Order.note, text) for text in "12"]


def hurry(patch, site):
    """Shorten the limits. A healthy process can then exceed them on a busy machine, so the checks
    try again after an error, as a node does. MySQL takes only whole seconds.
    """
    patch.setattr(server_sessions, "IDLE_SECONDS", 1 if site.is_mysql else 0.3)
    patch.setattr(server_sessions, "LOCK_WAIT_SECONDS", 1 if site.is_mysql else 0.4)
    patch.setattr(questions, "PATIENCE_SECONDS", 0.2)
    patch.setattr(lost_attempts, "LOOK_SECONDS", 0.2)
    patch.setattr(time_limits, "ANSWER_SECONDS", 1)
    patch.setattr(time_limits, "_LONGER_SECONDS", {})
    patch.setattr(silent_sockets, "_TICK_SECONDS", 0.05)


@contextmanager
def node_in(folder):
    config = fa.NodeConfig(data=folder / "node", listen="127.0.0.1:0", bootstrap=True)
    with fa.sync.Node(fa.App([Order]), config) as node:
        yield node


def relay_once(site, address, port):
    """Run one round of the relay, and return its report."""

    async def run(use_tables, wait):
        async with fa.connect(address) as client:
            relay = Round("outbox", client, use_tables, 3600)
            return await relay.run(is_forced=True, is_scheduled=False, wait=wait)

    return site.relay(port, run)


def relay(site, address, port):
    """Run rounds until one succeeds."""
    for _ in range(TRIES_MAX):
        with suppress(Exception):
            return relay_once(site, address, port)
    return relay_once(site, address, port)


def book(site, key, port, *, first=1, pause=lambda: None, may_count=0):
    """Attempt the step until it succeeds. At most ``may_count`` failures may use up an attempt."""
    lost_commits = 0
    for number in range(first, first + TRIES_MAX):
        with step_attempt(attempt=number, idempotency_key=key):
            object.__setattr__(fa.step_info(), "lost_commits", lost_commits)  # as a node does
            try:
                return site.book(port, key, pause)
            except Exception as error:
                reason = failure_of(error, fa.step_info(), ()).reason
                lost_commits += reason is Reason.COMMIT_LOST
                may_count -= reason is Reason.RAISED
                if may_count < 0:
                    raise
    raise AssertionError("the step has never succeeded")


def check_at_most_once(site, database, folder):
    """A step that is never retried waits for PgBouncer's only session, beyond the time limit."""

    @fa.step(at_most_once=True)
    def book_once(port: int) -> int:
        has_begun.set()
        return site.book(port, "a", lambda: None)

    has_begun = threading.Event()
    config = fa.NodeConfig(data=folder / "node", listen="127.0.0.1:0", bootstrap=True)
    with (
        pgbouncer(site.port, default_pool_size=1) as port,
        psycopg.connect(host=HOST, port=port, user=USER, dbname=database) as other,
        fa.sync.Node(fa.App([book_once]), config) as node,
    ):
        other.execute("SELECT 1")
        run = node.client.start(book_once.run, port)
        assert has_begun.wait(60)
        time.sleep(3 * time_limits.ANSWER_SECONDS)
        other.rollback()
        assert run.result() == 1
    assert site.booked("a") == 1


def in_child(function):
    """A hang then ends with the child's alarm, even if a driver's call cannot be interrupted."""
    with freezing.Child(function) as child:
        assert child.start().wait() == 0, "the successor has failed or has hung"


def check_relay(site, folder, fault, stride, *, wakes=False):
    """After the fault, another relay delivers each row exactly once and in order."""
    with node_in(folder) as node:
        run = partial(relay, site, node.address)
        run(site.port)  # so that each child finds a lease, and sends the same requests
        for number in itertools.count(stride // 2, stride):
            name = f"order-{number}"
            site.enqueue(name)
            with freezing.struck(site.port, run, number, fault) as child:
                if child and not wakes:
                    child.kill()
                in_child(partial(run, site.port))
                assert site.waiting() == 0
                if child and wakes:
                    assert child.start().wait() == 0
            node.client.get_handle(name).signal(Order.note, "end")
            assert node.client.get_handle(name).result(60) == ["1", "2", "end"]
            assert site.waiting() == 0
            if not child:
                break
    assert number > 30


def check_once(site, name, fault, stride, *, wakes=False):
    """After the fault, a later attempt succeeds, and the function's write exists exactly once."""
    for number in itertools.count(stride // 2, stride):
        key = f"{name}-{number}"
        # The fault may hit the function's own statement, which uses up an attempt.
        attempts = partial(book, site, key, may_count=TRIES_MAX)
        with freezing.struck(site.port, attempts, number, fault) as child:
            if child and not wakes:
                child.kill()
            in_child(partial(attempts, site.port, first=100))
            assert site.booked(key) == 1
            if child and wakes:
                assert child.start().wait() == 0
        assert site.booked(key) == 1
        if not child:
            break
    assert number > 6
