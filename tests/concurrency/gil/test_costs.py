"""Pacing stays cheap. These tests count its interventions, and bench_pacing.py measures time."""

import queue
import random
import sys
import threading
import time
from contextlib import contextmanager

import pytest

from flowactor.concurrency.gil import PACER, PacedBody
from flowactor.concurrency.gil.switch_interval import PYTHON_SWITCH_SECONDS, SWITCH_SECONDS_MAX
from tests.concurrency.gil.paced import Bodies, compute
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.long]


def lock_of(kind):
    lock = kind()
    return lambda: lock


def pool_of(size):
    connections = queue.Queue()
    for _ in range(size):
        connections.put(None)

    @contextmanager
    def connection():
        connections.get()
        yield
        connections.put(None)

    return connection


@pytest.mark.parametrize("count", [10, 40, 150, 500])
def test_bodies_that_queue_for_short_locks_pass_few_gates(count, monkeypatch):
    """Each takes hundreds of locks, between computing and a few sleeps. They start in a queue."""
    choices, gates, begin_slice = random.Random(count), [], PacedBody.begin_slice
    monkeypatch.setattr(PacedBody, "begin_slice", lambda body: gates.append(begin_slice(body)))
    first = lock_of(choices.choice([threading.Lock, threading.RLock, threading.Condition]))
    others = [lock_of(threading.Lock), lock_of(threading.Semaphore), pool_of(3)]
    locks = [first, *choices.choices([first, choices.choice(others)], [9, 1], k=200)]
    sleeps = {choices.randrange(200): choices.choice([0.001, 0.02]) for _ in range(2)}

    def body():
        for number, lock in enumerate(locks):
            with lock():
                sum(range(300))
            sum(range(300))
            if number in sleeps:
                time.sleep(sleeps[number])

    with Bodies() as bodies, first():
        bodies.start(body, count)
        until(lambda: len(bodies.threads) == count)
    assert len(gates) < 20 * count


def test_a_crowd_gets_gates_however_often_it_waits(monkeypatch):
    """While all bodies are blocked, none is in a queue that moves."""
    monkeypatch.setattr("flowactor.concurrency.gil.bodies._GATE_DELAYS", (0, 1e9))
    barrier = threading.Barrier(41, timeout=60)
    with Bodies() as bodies:
        bodies.start(lambda: [barrier.wait() for _ in range(4)], 40)
        for _ in range(4):
            until(lambda: barrier.n_waiting == 40 and len(PACER._pauses.asleep) > 30)
            barrier.wait()


def is_interval(seconds):
    return sys.getswitchinterval() == pytest.approx(seconds)


@pytest.fixture
def whole_core(monkeypatch):
    """On a busy test machine, the process would never count as saturated."""
    monkeypatch.setattr("flowactor.concurrency.gil.pacing._SATURATED_SHARE", 0.01)


@pytest.mark.usefixtures("whole_core")
def test_outcomes_are_delivered_even_if_no_further_body_ends():
    """The last bodies of a backlog block, while the outcomes of the others are being collected."""
    delivered, release = [], threading.Event()

    def body():
        compute(0.005)
        PACER.deliver_soon(lambda: delivered.append(True))

    with Bodies() as bodies:
        bodies.start(body, 100)
        bodies.start(lambda: release.wait(60), 2)
        until(lambda: len(delivered) == 100)
        release.set()


@pytest.mark.usefixtures("whole_core")
def test_the_outcomes_of_a_backlog_wait_for_each_other():
    """They can then share a log entry."""
    immediate = []

    def body():
        compute(0.005)
        delivered = threading.Event()
        PACER.deliver_soon(delivered.set)
        immediate.append(delivered.is_set())

    with Bodies() as bodies:
        bodies.start(body, 300)
    assert not all(immediate)


@pytest.mark.usefixtures("whole_core")
def test_a_backlog_of_short_bodies_gets_pythons_switch_interval():
    """The interval is short again once they have ended."""
    seen = []
    with Bodies() as bodies:
        bodies.start(lambda: seen.append(compute(0.01) or is_interval(PYTHON_SWITCH_SECONDS)), 100)
        until(lambda: len(seen) == 100 and is_interval(SWITCH_SECONDS_MAX))
    assert any(seen)


@pytest.mark.usefixtures("whole_core")
@pytest.mark.parametrize("busy", ["thread", "body"])
def test_the_interval_stays_short_beside_code_that_keeps_computing(busy):
    """Holding back other bodies would not protect the node from such code."""
    seen, is_long = [], threading.Event()

    def keep_computing():
        compute(0.2)
        is_long.set()
        while len(seen) < 100:
            pass

    with Bodies() as bodies:
        if busy == "body":
            bodies.start(keep_computing)
        else:
            threading.Thread(target=keep_computing, daemon=True).start()
        assert is_long.wait(60)
        for _ in range(100):
            bodies.start(lambda: seen.append(time.sleep(0.05) or is_interval(SWITCH_SECONDS_MAX)))
            time.sleep(0.01)
    assert sum(seen) > 70
