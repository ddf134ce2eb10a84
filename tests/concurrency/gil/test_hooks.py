"""Code runs at full speed beside the hooks of other threads. The tests count events, not time."""

import sys
import threading

import pytest

from flowactor.concurrency.gil import PACER, Enrolled, system
from tests.concurrency.gil.paced import Bodies
from tests.waiting import until

pytestmark = pytest.mark.processes

CALLS = 50_000


def small_function(lock):
    with lock:
        return 1


def loop(lock, count=0):
    for _ in range(count):
        lock.locked()
    with lock:
        return 1


def generator(lock):
    with lock:
        yield 1


SHARED_CODE = {
    "small function": (small_function, lambda lock: [small_function(lock) for _ in range(CALLS)]),
    "loop": (loop, lambda lock: loop(lock, CALLS)),
    "generator": (
        lambda lock: list(generator(lock)),
        lambda lock: [list(generator(lock)) for _ in range(CALLS)],
    ),
}


@pytest.mark.parametrize("code", SHARED_CODE)
def test_sleeping_bodies_cost_other_threads_almost_no_events(code, monkeypatch):
    """The program's thread runs the very lines in which the bodies sleep behind their gates."""
    (wait, run), taken, events = SHARED_CODE[code], threading.Lock(), []
    clock, this_thread = system.monotonic, threading.get_ident()

    def count_event():
        if threading.get_ident() == this_thread:
            events.append(None)
        return clock()

    with Bodies() as bodies, taken:
        bodies.start(lambda: wait(taken), 20)
        until(lambda: len(PACER._pauses.asleep) > 8)
        began = clock()
        with monkeypatch.context() as patch:
            patch.setattr(system, "monotonic", count_event)
            run(threading.Lock())
        budget = 300 + (clock() - began) * 60_000
    assert bool(events) is (sys.version_info >= (3, 12))
    assert len(events) < budget


def is_tool_id_taken():
    return "flowactor" in map(sys.monitoring.get_tool, range(6))


def test_no_hook_is_left_after_a_burst():
    """The thread of the pacer has ended, and flowactor's id in ``sys.monitoring`` is free."""
    taken = threading.Lock()
    with Bodies() as bodies, taken:
        bodies.start(lambda: small_function(taken), 20)
        until(lambda: len(PACER._pauses.asleep) > 8)
    until(lambda: not PACER._thread.is_running())
    assert not any([PACER._pauses.awake, PACER._pauses.asleep, PACER._holders, PACER._recent])
    if sys.version_info >= (3, 12):
        until(lambda: not is_tool_id_taken())


@pytest.mark.skipif(sys.version_info < (3, 12), reason="3.11 has no tool ids")
def test_a_gate_that_outlives_the_pacer_frees_the_tool_id():
    """One body of a burst can sleep for longer than the pacer's thread runs."""
    may_pass = False

    def gate(_):
        if may_pass:
            thread.remove_gate()

    with Enrolled(is_busy=lambda: False) as thread:
        thread.add_gate(gate, [sys._getframe()], is_running=True)
        system.release_tool()  # as the pacer's thread does when it ends
        was_taken = is_tool_id_taken()
        may_pass = True
        until(lambda: thread.gate is None)
    assert was_taken
    until(lambda: not is_tool_id_taken())


def test_a_gate_that_is_removed_while_it_is_added_leaves_no_hook(monkeypatch):
    """A body can end at that moment. The hook would slow down later bodies in the same thread."""
    events = []
    monkeypatch.setattr(Enrolled, "_on_line", lambda *_: events.append(None))
    with Enrolled(is_busy=lambda: False) as thread:
        attach = thread.hook.attach

        def attach_too_late(*frames, **options):
            thread.remove_gate()
            attach(*frames, **options)

        monkeypatch.setattr(thread.hook, "attach", attach_too_late)
        thread.add_gate(print, [sys._getframe()], is_running=True)
    events.clear()
    small_function(threading.Lock())
    events_afterwards = len(events)
    thread.hook.detach()  # otherwise a failure would affect later tests
    assert events_afterwards == 0
