"""The threads of the pacer and of the watchdog survive unexpected errors."""

import inspect
import random
import sys
import threading

import pytest

from flowactor.concurrency.gil import GIL_WATCH, PACER, Enrolled, pacing, watch
from flowactor.concurrency.gil.on_demand import OnDemandThread
from tests.concurrency.gil.paced import Bodies, compute
from tests.waiting import until

pytestmark = [pytest.mark.processes, pytest.mark.long]


def run_a_burst(count=60):
    """Bodies that wait for each other need the pacer to start, and then to take turns."""
    barrier = threading.Barrier(count)
    with Bodies() as bodies:
        bodies.start(lambda: (barrier.wait(60), compute(0.004)), count)


@pytest.mark.parametrize("seed", range(4))
def test_bodies_finish_whichever_calls_of_the_pacer_fail(seed, monkeypatch):
    """A seeded profile function raises errors at the calls that the pacer's thread makes."""
    choices, raised, look = random.Random(seed), [], PACER._look

    def fail_sometimes(frame, event, _):
        is_ours = frame.f_globals["__name__"].startswith("flowactor.concurrency.gil")
        is_function = not frame.f_code.co_flags & inspect.CO_GENERATOR  # closing one cannot fail
        if event == "call" and is_ours and is_function and choices.random() < 0.01:
            raised.append(frame.f_code.co_name)
            raise AttributeError(raised[-1])

    def look_with_faults():
        sys.setprofile(fail_sometimes)
        try:
            look()
        finally:
            sys.setprofile(None)

    monkeypatch.setattr(PACER._thread, "_look", look_with_faults)
    while len(raised) < 3:
        run_a_burst()


def test_bodies_finish_if_every_look_fails(monkeypatch, caplog):
    """The error is logged once, with its traceback."""
    monkeypatch.setattr(pacing, "process_time", lambda: 1 / 0)
    run_a_burst(100)
    until(lambda: any("flowactor pacer" in message for message in caplog.messages))
    (record,) = [each for each in caplog.records if "flowactor pacer" in each.getMessage()]
    assert record.exc_info[0] is ZeroDivisionError


def test_the_watchdog_lets_its_threads_go_after_an_error(monkeypatch):
    """Then it continues to watch."""
    checks = []

    def sleep(_):
        checks.append(None)
        if len(checks) == 1:
            GIL_WATCH.traced.add(thread)
            raise LookupError
        threading.Event().wait(0.01)

    with Enrolled() as thread:
        monkeypatch.setattr(watch, "sleep", sleep)
        GIL_WATCH.stir()
        until(lambda: len(checks) > 3 and thread not in GIL_WATCH.traced)


def test_waiters_are_released_if_the_thread_cannot_start(monkeypatch):
    """The system has no more threads."""
    released = []

    def refuse(_):
        raise RuntimeError("can't start new thread")

    thread = OnDemandThread("test", lambda: True, print, lambda: released.append(True))
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", refuse)
        thread.start()
    assert (released, thread.is_running()) == ([True], False)
