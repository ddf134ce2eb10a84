"""The permits of plain steps, without a node."""

import subprocess
import sys
import threading
import time

import pytest
import trio

from flowactor.concurrency.gil import PACER, EngineLoop, Enrolled, PacedBody
from flowactor.concurrency.gil.pacing import Look, _may_pause, next_limit
from flowactor.limits import PERMITS_MAX, PERMITS_MIN

pytestmark = pytest.mark.processes


def settled_limit(look_at):
    limit, seen = 8, []
    for _ in range(100):
        limit = next_limit(limit, look_at(limit))
        seen.append(limit)
    return min(seen[50:]), max(seen[50:])


def test_computing_bodies_get_few_permits():
    """Each of them makes the engine wait for another switch interval."""
    assert settled_limit(lambda n: Look(n * 0.0005, 1, 1, n, 1000)) == (PERMITS_MIN, 3)


def test_bodies_that_leave_the_gil_free_get_all_permits():
    """They wait for I/O, or compute in C on several cores."""
    for cpu_share in (0.2, 8):
        limits = settled_limit(lambda n, share=cpu_share: Look(0.0001, share, 1, n, 1000))
        assert limits == (PERMITS_MAX, PERMITS_MAX)


def test_bodies_get_a_share_beside_other_busy_threads():
    """With the minimum, eight threads of a web server would leave them a fifth of the time."""
    low, high = settled_limit(lambda n: Look((n + 8) * 0.0005, 1, n / (n + 8), n, 1000))
    assert 10 <= low <= high <= 16


def test_unused_permits_are_withdrawn():
    """Otherwise that many of the sleeping bodies could begin to compute at once."""
    assert next_limit(PERMITS_MAX, Look(0, 0, 0, 0, 0, has_many_sleepers=True)) == 8


class Bodies:
    """Runs functions as paced bodies, and waits for them at the end of the block."""

    def __init__(self, threads_max=10_000):
        self.threads, self.refused, self.threads_max = [], [], threads_max
        self._ended, self._count = threading.Semaphore(0), 0

    def start(self, function):
        def live(paced):
            with Enrolled(paced.is_busy, "test") as thread:
                paced.enter(thread)
                function()
            self.threads.pop()
            paced.leave()
            self._ended.release()

        def launch(paced):
            if len(self.threads) >= self.threads_max:
                raise RuntimeError("can't start new thread")
            self.threads.append(paced)
            threading.Thread(target=live, args=(paced,), daemon=True).start()

        self._count += 1
        PACER.start(PacedBody(launch, self.refused.append, lambda _: None))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for _ in range(self._count - len(self.refused)):
            assert self._ended.acquire(timeout=60)


@pytest.mark.parametrize("wakes_by", ["returning", "raising"])
def test_bodies_that_wake_together_wait_for_permits(wakes_by):
    """They have all started, so only their hooks can hold them back."""
    count, backlogs = 80, []
    barrier, switch_interval = threading.Barrier(count + 1), sys.getswitchinterval()
    go = threading.Barrier(count + 1)

    def wait():
        go.wait(60)

    def body():
        barrier.wait(60)
        try:
            wait()
        except threading.BrokenBarrierError:
            assert wakes_by == "raising"
        until = time.monotonic() + 30
        while not any(backlogs) and time.monotonic() < until:
            if PACER.backlog()[0] >= count // 2:
                backlogs.append(True)

    with Bodies() as bodies:
        for _ in range(count):
            bodies.start(body)
        barrier.wait(60)
        while go.n_waiting < count or len(PACER._holders) > PERMITS_MIN:
            time.sleep(0.01)
        go.abort() if wakes_by == "raising" else go.wait(60)
    assert backlogs
    while PACER._running.locked():
        time.sleep(0.01)
    assert sys.getswitchinterval() == switch_interval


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


async def test_bodies_pause_during_a_long_pass_of_the_engine():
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
        until = time.monotonic() + 30
        while (waiting := PACER.backlog()[0]) < count and time.monotonic() < until:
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
    ("modules", "may_pause"),
    [
        (["shop", "copy"], True),
        (["flowactor.steps.threads", "shop", "socket"], True),
        (["shop", "flowactor.codec.payloads", "enum"], True),
        (["shop", "logging", "json.encoder"], False),
        (["shop", "concurrent.futures.thread", "weakref"], False),
        (["shop", "flowactor.steps.reports", "contextlib", "namedtuple_Usage"], False),
    ],
)
def test_a_body_never_pauses_where_it_may_hold_a_lock_of_the_engine(modules, may_pause):
    """The stack has a frame of each module, outermost first."""
    call = lambda: _may_pause(sys._getframe(1))  # noqa: E731
    for name in reversed(modules):
        call = eval("lambda: inner()", {"__name__": name, "inner": call})
    assert call() is may_pause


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
