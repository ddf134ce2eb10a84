"""A paused body never keeps a thread of the program from a lock, whatever the lock is.

The tests count turns instead of seconds. Without a rescue, the holder would continue only after
each of the other bodies has had a whole time slice, and here that slice never ends.
"""

import fcntl
import logging
import queue
import random
import sqlite3
import threading
import time
from concurrent.futures import Future
from contextlib import ExitStack, closing

import pytest

from flowactor._support.stack_frames import current_frames
from flowactor.concurrency.gil import PACER, PacedBody, pauses
from flowactor.concurrency.gil.stacks import is_idle
from tests.concurrency.gil.paced import Bodies, compute
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.long]


def of_class(kind):
    def make(*_):
        lock = kind()
        return lambda: (lock.acquire, lock.release)

    return make


def pool(*_):
    connections = queue.Queue()
    connections.put(None)
    return lambda: (connections.get, lambda: connections.put(None))


def file_lock(folder, stack):
    def open_one():
        file = stack.enter_context((folder / "lock").open("w"))
        return lambda: fcntl.flock(file, fcntl.LOCK_EX), lambda: fcntl.flock(file, fcntl.LOCK_UN)

    return open_one


def transaction(folder, stack):
    def connect():
        database = sqlite3.connect(folder / "db", timeout=60, check_same_thread=False)
        stack.enter_context(closing(database))
        return lambda: database.execute("begin exclusive"), database.rollback

    return connect


LOCKS = {
    "Lock": of_class(threading.Lock),
    "RLock": of_class(threading.RLock),
    "Semaphore": of_class(threading.Semaphore),
    "Condition": of_class(threading.Condition),
    "log handler": of_class(logging.Handler),
    "pool": pool,
    "file": file_lock,
    "transaction": transaction,
}


def bare(acquire, release, work):
    acquire()
    work()
    release()


def with_finally(acquire, release, work):
    acquire()
    try:
        work()
    finally:
        release()


@pytest.mark.parametrize("kind", LOCKS)
def test_a_paused_holder_continues_when_a_thread_needs_its_lock(kind, tmp_path, monkeypatch):
    """The seed chooses the crowd, how the lock is held, and whether its holder waits."""
    monkeypatch.setattr(pauses, "PERMIT_SECONDS", 1e9)
    monkeypatch.setattr(pauses, "_HURRY_SECONDS", 1e9)
    monkeypatch.setattr(pauses, "_FAVORED_MAX", 0)  # the holder looks like all other bodies
    seed = random.Random(kind)
    count, hold, waits = (
        seed.randint(40, 70),
        seed.choice([bare, with_finally]),
        seed.random() < 0.5,
    )
    go, is_needed, is_served, begun = threading.Event(), [], [], []

    def crowd():
        begun.append(go.wait(60))
        while not is_served:
            pass

    def work():
        begun.append(waits and go.wait(60))
        while not is_needed:
            pass

    def is_holder_paused():
        return any(body.thread.hook.thread == holder[0] for body in list(PACER._pauses.paused))

    def is_computing(body):
        """A paused body can also be listed as awake, and must not take up a turn."""
        return body not in list(PACER._pauses.paused)

    with ExitStack() as stack, Bodies() as bodies:
        handle, holder = LOCKS[kind](tmp_path, stack), []
        request = threading.Thread(target=bare, args=(*handle(), list), daemon=True)
        try:
            bodies.start(crowd, count)
            bodies.start(lambda: (holder.append(threading.get_ident()), hold(*handle(), work)))
            until(lambda: len(bodies.threads) > count and (holder if waits else begun))
            # Otherwise the turns would also advance when the GIL looks free, or a permit expires.
            monkeypatch.setattr(pauses, "SWITCH_SECONDS_MAX", 0)
            monkeypatch.setattr(PacedBody, "needs_permit", False)
            go.set()
            with monkeypatch.context() as short_slices:
                short_slices.setattr(pauses, "PERMIT_SECONDS", 0.005)
                until(lambda: len(begun) > count and is_holder_paused())
            monkeypatch.setattr(PacedBody, "is_computing", property(is_computing))
            is_needed.append(True)
            request.start()
            request.join(30)
            assert not request.is_alive()
        finally:
            go.set()
            is_needed.append(True)
            is_served.append(True)
            if request.is_alive():  # closing its connection meanwhile would crash the process
                request.join(30)


def test_a_holder_continues_although_only_another_body_waits_for_it(monkeypatch):
    """Nothing makes the bodies hurry, and the holder needs several slices."""
    monkeypatch.setattr(pauses, "_HURRY_SECONDS", 0)
    lock, go, is_served = threading.Lock(), threading.Event(), []

    def crowd():
        go.wait(60)
        while not is_served:
            pass

    def holder():
        with lock:
            go.wait(60)
            until(lambda: len(PACER._pauses.paused) > 30)
            monkeypatch.setattr(pauses, "PERMIT_SECONDS", 1e9)
            compute(0.1)

    with Bodies() as bodies:
        try:
            bodies.start(holder)
            until(lock.locked)
            bodies.start(lambda: is_served.append(lock.acquire()))
            bodies.start(crowd, 50)
            until(lambda: len(bodies.threads) == 52)
            go.set()
            until(lambda: is_served, seconds=30)
        finally:
            is_served.append(True)


@pytest.mark.parametrize(
    ("place", "expected"),
    [("event", True), ("barrier", True), ("future", True), ("lock", False), ("queue", False)],
)
def test_only_threads_that_may_wait_for_a_lock_make_the_bodies_hurry(place, expected):
    """A queue can be a pool of connections, so its reader does not count as idle."""
    lock, items, future = threading.Lock(), queue.Queue(), Future()
    event, barrier = threading.Event(), threading.Barrier(2)
    wait, end = {
        "event": (event.wait, event.set),
        "barrier": (barrier.wait, barrier.wait),
        "future": (future.result, lambda: future.set_result(None)),
        "lock": (lock.acquire, lock.release),
        "queue": (items.get, lambda: items.put(None)),
    }[place]
    lock.acquire()
    thread = threading.Thread(target=lambda: (wait(), None), daemon=True)
    thread.start()
    time.sleep(0.1)
    assert is_idle(current_frames()[thread.ident]) is expected
    end()
    thread.join()
