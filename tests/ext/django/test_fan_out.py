"""A fan-out leaves connections for the site. PostgreSQL has its default limit of 100."""

import threading
import time

import pytest
from asgiref.sync import sync_to_async
from django.db import connections

import flowactor as fa
from flowactor.ext.django.hook import OwnConnections
from flowactor.orms.django import budget
from flowactor.steps import backlog
from tests.ext.django.setups import POOL
from tests.waiting import until

pytestmark = pytest.mark.processes

USED = "select count(*) from pg_stat_activity where datid is not null"
MEETINGS, QUICK = [], []


def query(text, alias="postgres"):
    with connections[alias].cursor() as cursor:
        cursor.execute(text)
        return cursor.fetchone()[0]


def slow_query() -> int:
    return query(f"select ({USED}), pg_sleep(0.3)")


@fa.step(start_to_close=1.5)
def plain() -> tuple[int, int]:
    return fa.step_info().attempt, slow_query()


@fa.step(start_to_close=3)  # its time includes the computing of the other async steps
async def in_asyncio() -> tuple[int, int]:
    return fa.step_info().attempt, await sync_to_async(slow_query)()


@fa.step
def quick() -> tuple[int, int]:
    QUICK.append(query(USED))
    return fa.step_info().attempt, QUICK[-1]


@fa.step
def meet() -> tuple[int, int]:
    used = query(USED)
    MEETINGS[0].wait(60)
    return fa.step_info().attempt, used


@fa.step
def clean_up() -> tuple[int, int]:
    try:
        while True:
            QUICK.append("began")
            fa.heartbeat()
            time.sleep(0.01)
    finally:
        QUICK.append(query("select 'cleaned up'"))


@fa.step
def both() -> tuple[int, int]:
    """Half of these steps take their two connections in the opposite order."""
    QUICK.append(order := (-1) ** len(QUICK))
    for alias in ["legacy", "postgres"][::order]:
        used = query(f"select ({USED}), pg_sleep(0.3)", alias)
    return fa.step_info().attempt, used


STEPS = {each.__name__: each for each in (clean_up, plain, quick, meet, both)} | {
    "async": in_asyncio
}


@fa.workflow
async def fan_out(step: str, count: int) -> list[tuple[int, int]]:
    return list(await fa.gather(*(STEPS[step]() for _ in range(count))))


@pytest.fixture
def start_node(databases, tmp_path):
    def start(*, has_hook=True):
        app = fa.App([fan_out], loop="asyncio", around=[OwnConnections()] * has_hook)
        config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True)
        return fa.sync.Node(app, config)

    yield start
    connections.close_all()


@pytest.mark.parametrize(("step", "has_hook"), [("plain", True), ("async", True), ("plain", False)])
def test_steps_wait_for_a_connection(start_node, step, has_hook):
    """The wait uses up neither an attempt nor the timeout. After the burst, only a few spare
    connections remain.
    """
    with start_node(has_hook=has_hook) as node:
        attempts, used = zip(*node.client.execute(fan_out, step, 200), strict=True)
        until(lambda: query(USED) < 10)
    assert set(attempts) == {1}
    assert 20 <= max(used) <= 80


def test_the_second_connection_of_a_step_counts(start_node, monkeypatch):
    """Two aliases lead to one server, and the steps do not block each other for good."""
    monkeypatch.setattr(budget, "CONNECTIONS_LONG_SECONDS", 0.05)
    monkeypatch.setitem(connections.settings, "legacy", connections.settings["postgres"])
    with start_node() as node:
        attempts, used = zip(*node.client.execute(fan_out, "both", 150), strict=True)
    assert set(attempts) == {1}
    assert max(used) <= 90


def test_steps_that_wait_for_each_other_get_more_connections(start_node, monkeypatch):
    """Sixty of them each hold a connection, which is more than half of those that are available."""
    monkeypatch.setattr(budget, "CONNECTIONS_LONG_SECONDS", 0.2)
    MEETINGS[:] = [threading.Barrier(60)]
    with start_node() as node:
        assert {attempt for attempt, _ in node.client.execute(fan_out, "meet", 60)} == {1}


def test_steps_leave_a_connection_of_the_pool_to_the_site(start_node, configure, monkeypatch):
    """The others wait longer than the pool would let them, and ``status`` says what they lack."""
    monkeypatch.setattr(budget, "CONNECTIONS_LONG_SECONDS", 60)
    monkeypatch.setattr(backlog, "OVERLOAD_SECONDS", 0.5)
    pool = {"min_size": 3, "timeout": 0.4}
    configure("postgres", POOL | {"OPTIONS": {"pool": pool}})
    connections["postgres"].pool.open(wait=True)
    MEETINGS[:] = [threading.Event()]
    with start_node() as node:
        run = node.client.start(fan_out, "meet", 10)
        (problem,) = until(lambda: node.client.status().problems)
        assert problem.summary.endswith("8 steps are waiting for a database connection")
        assert query("select 1") == 1
        MEETINGS[0].set()
        assert {attempt for attempt, _ in run.result()} == {1}


def test_a_cancelled_step_stops_waiting(start_node, configure, monkeypatch):
    """It never connects, and the next step gets the connection."""
    monkeypatch.setattr(budget, "CONNECTIONS_LONG_SECONDS", 60)
    configure("postgres", POOL | {"OPTIONS": {"pool": {"min_size": 2}}})
    MEETINGS[:], QUICK[:] = [threading.Barrier(2)], []
    with start_node() as node:
        holder = node.client.start(fan_out, "meet", 1)
        until(lambda: MEETINGS[0].n_waiting)
        waiting = node.client.start(fan_out, "quick", 5)
        until(lambda: len(budget.connection_waits()) == 5)
        waiting.cancel()
        until(lambda: not budget.connection_waits())
        MEETINGS[0].wait(60)
        holder.result()
        assert len(node.client.execute(fan_out, "quick", 3)) == 3
    assert len(QUICK) == 3


def test_the_limit_of_a_role_counts(start_node, configure):
    """Hosted databases often limit the role rather than the server."""
    with connections["postgres"].cursor() as cursor:
        cursor.execute("create role small login connection limit 10")
    configure("postgres", {"USER": "small"})
    with start_node() as node:
        assert {attempt for attempt, _ in node.client.execute(fan_out, "plain", 24)} == {1}


def test_the_cleanup_of_a_cancelled_step_gets_a_connection(start_node):
    """It waits behind a fan-out like any other query."""
    QUICK.clear()
    with start_node() as node:
        cancelled = node.client.start(fan_out, "clean_up", 1)
        until(lambda: QUICK)
        crowd = node.client.start(fan_out, "plain", 150)
        until(budget.connection_waits)
        cancelled.cancel()
        until(lambda: "cleaned up" in QUICK)
        crowd.result()


def test_steps_notice_that_other_clients_have_disconnected(start_node, monkeypatch):
    """While the server is nearly full only two steps connect, and none of them ends."""
    monkeypatch.setattr(budget, "_PROBE_SECONDS", 0.2)
    budget._BUDGETS.clear()  # the previous test's reading may still count as current
    MEETINGS[:], database = [threading.Barrier(5)], connections["postgres"]
    site = [database.get_new_connection(database.get_connection_params()) for _ in range(85)]
    with start_node() as node:
        run = node.client.start(fan_out, "meet", 5)
        until(lambda: max(budget.connection_waits(), default=0) > 1.5)
        assert MEETINGS[0].n_waiting == 2
        for each in site:
            each.close()
        assert {attempt for attempt, _ in run.result(60)} == {1}
