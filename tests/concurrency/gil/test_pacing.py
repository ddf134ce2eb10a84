"""The permits and the pauses of plain steps, without a node."""

import random
import socket
import subprocess
import sys
import threading
import time
from functools import partial

import pytest
import trio

from flowactor.concurrency.gil import PACER, EngineLoop, pauses
from flowactor.concurrency.gil.stacks import gate_frames, may_pause
from flowactor.limits import PERMITS_MAX
from tests.concurrency.gil.paced import Bodies, compute
from tests.waiting import until

pytestmark = pytest.mark.processes


@pytest.fixture
def patient_node(monkeypatch):
    """A busy test machine must not look like a node that is about to lose its lease."""
    monkeypatch.setattr(pauses, "_UNBEARABLE_SECONDS", 60)
    monkeypatch.setattr(PACER._pauses, "_capacity", PERMITS_MAX)
    until(lambda: not PACER._thread.is_running())


@pytest.mark.long
@pytest.mark.usefixtures("patient_node")
def test_a_burst_of_computing_bodies_needs_no_pause():
    """They start a few at a time."""
    with Bodies() as bodies:
        bodies.start(lambda: compute(0.01), 150)
    assert not bodies.paused


@pytest.mark.long
def test_long_bodies_do_not_keep_short_ones_from_starting():
    """Each holds its permit only for the first part of its CPU time."""
    done = []

    def long_body():
        while len(done) < 100:
            pass

    with Bodies() as bodies:
        bodies.start(long_body, 5)
        bodies.start(lambda: done.append(time.sleep(0.01)), 100)
    assert len(done) == 100


@pytest.mark.long
def test_bodies_that_wait_for_each_other_in_a_busy_loop_all_start(monkeypatch):
    """While none ends, a few more start in each window, although no permit is free."""
    monkeypatch.setattr("flowactor.concurrency.gil.bodies.PERMIT_SECONDS", 1000)
    started = []

    def body():
        started.append(True)
        while len(started) < PERMITS_MAX + 8:
            pass

    with Bodies() as bodies:
        bodies.start(body, PERMITS_MAX + 8)
    assert len(started) == PERMITS_MAX + 8


@pytest.mark.parametrize("wakes_by", ["returning", "raising", "yielding"])
def test_bodies_that_wake_together_take_turns(wakes_by):
    """They have all started, so only their gates can hold them back. A read from a socket returns,
    is yielded, or raises an error that only the caller of its function catches.
    """
    count, switch_interval = 80, sys.getswitchinterval()
    ours, theirs = socket.socketpair()

    def read():
        return ours.recv(1)

    def chunks():
        yield ours.recv(1)

    def body():
        stream = chunks()
        try:
            next(stream) if wakes_by == "yielding" else read()
        except ConnectionResetError:
            assert wakes_by == "raising"
        deadline = time.monotonic() + 30
        while len(bodies.paused) < count // 2 and time.monotonic() < deadline:
            pass

    with ours, theirs, Bodies() as bodies:
        bodies.start(body, count)
        until(lambda: len(PACER._pauses.asleep) > count - 10)
        if wakes_by == "raising":
            ours.send(b"unread")
        theirs.close()
    assert len(bodies.paused) >= count // 2
    until(lambda: sys.getswitchinterval() == switch_interval)


def test_a_body_waits_if_the_system_has_no_more_threads():
    """It fails only if no other body could free one."""
    ran = []
    with Bodies(threads_max=3) as bodies:
        for _ in range(20):
            bodies.start(lambda: ran.append(time.sleep(0.005)))
    assert (len(ran), bodies.refused) == (20, [])
    with Bodies(threads_max=0) as bodies:
        bodies.start(print)
    assert len(bodies.refused) == 1


async def test_bodies_pause_during_a_stuck_pass_of_the_engine():
    """They continue as soon as the engine blocks, since it may be waiting for one of them."""
    count, stop, done = 10, [], threading.Event()

    def body():
        while not stop:
            pass
        done.set()

    engine = EngineLoop()
    with Bodies() as bodies:
        for _ in range(count):
            bodies.start(body)
        await trio.sleep(0.001)
        deadline = time.monotonic() + 30
        while (waiting := PACER.backlog()[0]) < count and time.monotonic() < deadline:
            pass
        stop.append(True)
        assert done.wait(30)
    engine.close()
    assert waiting == count


def test_bodies_that_poll_do_not_keep_new_bodies_from_starting():
    """Each waits for all the others in a loop of very short sleeps."""
    started = []

    def body():
        started.append(True)
        while len(started) < 4 * PERMITS_MAX:
            time.sleep(0.002)

    with Bodies() as bodies:
        for _ in range(4 * PERMITS_MAX):
            bodies.start(body)
    assert len(started) == 4 * PERMITS_MAX


@pytest.mark.parametrize(
    ("modules", "expected"),
    [
        (["shop", "copy"], True),
        (["flowactor.steps.threads", "shop", "socket"], True),
        (["shop", "flowactor.codec.payloads", "enum"], True),
        (["shop", "logging", "json.encoder"], False),
        (["shop", "concurrent.futures.thread", "weakref"], False),
        (["shop", "flowactor.steps.reports", "contextlib", "namedtuple_Usage"], False),
    ],
)
def test_a_body_never_pauses_where_it_may_hold_a_lock_of_the_engine(modules, expected):
    """The stack has a frame of each module, outermost first."""
    call = lambda: may_pause(sys._getframe(1))  # noqa: E731
    for name in reversed(modules):
        call = eval("lambda: inner()", {"__name__": name, "inner": call})
    assert call() is expected


def test_the_stack_of_a_running_thread_may_change_at_any_moment():
    """A generator's frame loses its caller whenever it yields, here between any two reads."""

    class Frame:
        f_globals, f_code = {"__name__": "logging"}, until.__code__

        def __init__(self, depth):
            self.callers = [Frame(depth - 1)] if depth else []

        @property
        def f_back(self):
            return self.callers.pop() if self.callers else None

    innermost = Frame(3)
    assert gate_frames(innermost) == [innermost]


def test_a_fork_does_not_keep_the_pacer_from_attaching_hooks():
    """Other handlers of a fork may wait for a paused body, which only the pacer can resume."""
    program = """if True:
        import os, sys, threading
        os.register_at_fork(before=lambda: (thread.start(), thread.join()))
        from flowactor.concurrency.gil.system import LineHook
        thread = threading.Thread(target=lambda: LineHook(id).attach(sys._getframe()))
        os.fork() or os._exit(0)
    """
    subprocess.run([sys.executable, "-c", program], timeout=30, check=True)


def compute_in_c(rounds):
    """Keeps the GIL for milliseconds at a time, as a parser does."""
    for _ in range(rounds):
        sum(range(200_000))


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
def test_no_body_is_credited_with_more_than_its_age(seed):
    """Bursts follow quiet periods, in some of which the pacer's thread ends."""
    choose, credited = random.Random(seed), []
    for quiet_seconds in choose.sample([0, 0.1, 0.6, 1], 4):
        time.sleep(quiet_seconds)
        with Bodies() as bodies:
            for _ in range(choose.randint(4, 12)):
                bodies.start(partial(compute_in_c, 4 * choose.randint(5, 25)))
                time.sleep(choose.choice([0, 0, 0.01]))
        credited += bodies.credits
    assert credited
    assert [(credit, age) for credit, age in credited if credit > age] == []
