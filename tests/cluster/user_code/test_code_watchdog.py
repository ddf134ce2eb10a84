"""Moments between the watch and a thread that are too short to meet with real threads."""

import threading
from itertools import count
from types import SimpleNamespace

import pytest
import trio

from flowactor.cluster.user_code import watchdog
from flowactor.codec.payloads import value_classes
from flowactor.codec.payloads.ordinary_code import call_as_ordinary_code
from flowactor.limits import CODE_REQUEST_SECONDS, NANOSECONDS
from flowactor.observability import ignore


@pytest.mark.parametrize("ends", [False, True])
def test_a_thread_between_two_runs_is_not_interrupted(monkeypatch, ends):
    """It may have taken the next run already, whose code would get the exception."""
    interrupted, thread = [], watchdog.Watched()
    monkeypatch.setattr(watchdog, "_interrupt", interrupted.append)
    thread.thread = threading.current_thread()
    task = SimpleNamespace(run_id="r", progress=0, is_closed=True)
    task.answers_request = task.give_up = lambda *_: False
    thread.begin(task, None)

    def displace(_):
        if ends:
            thread.end()
        return True

    clock = SimpleNamespace(monotonic_ns=count(0, NANOSECONDS).__next__)
    monkeypatch.setattr(watchdog, "_BLOCKED_NS", NANOSECONDS)
    watching = watchdog.CodeWatch(clock, watchdog.CodeLimits(), ignore, displace)
    watching.add(thread)
    watching._look()
    watching._look()
    assert interrupted == ([] if ends else [thread.thread])


def test_compiling_value_classes_does_not_count(monkeypatch):
    """The time limit of a request stops while a class is compiled, and continues afterwards."""
    interrupted, thread = [], watchdog.Watched()
    monkeypatch.setattr(watchdog, "_interrupt", interrupted.append)
    thread.thread = threading.current_thread()
    task = SimpleNamespace(run_id="", progress=0, is_closed=False)
    task.answers_request = task.give_up = lambda *_: True
    thread.begin(task, None)
    clock = SimpleNamespace(monotonic_ns=count(0, NANOSECONDS).__next__)
    watching = watchdog.CodeWatch(clock, watchdog.CodeLimits(), ignore, lambda _: False)
    watching.add(thread)

    def exceed_the_limit(_=None):
        for _ in range(int(CODE_REQUEST_SECONDS) + 1):
            watching._look()

    monkeypatch.setattr(value_classes, "_WATCHERS", [exceed_the_limit])
    value_classes.announce(type("Part", (), {}))
    assert interrupted == []
    exceed_the_limit()
    assert interrupted == [thread.thread]


def test_importing_a_module_for_a_run_does_not_count(monkeypatch):
    """The module of a task may load a model. The limit applies again afterwards."""
    interrupted, thread = [], watchdog.Watched()
    monkeypatch.setattr(watchdog, "_interrupt", interrupted.append)
    thread.thread = threading.current_thread()
    task = SimpleNamespace(run_id="", progress=0, is_closed=False)
    task.answers_request = task.give_up = lambda *_: False
    thread.begin(task, None)
    clock = SimpleNamespace(monotonic_ns=count(0, NANOSECONDS).__next__)
    watching = watchdog.CodeWatch(clock, watchdog.CodeLimits(seconds=3), ignore, lambda _: False)
    watching.add(thread)

    def exceed_the_limit():
        for _ in range(5):
            watching._look()

    call_as_ordinary_code(exceed_the_limit)
    assert interrupted == []
    exceed_the_limit()
    assert interrupted == [thread.thread]


async def test_an_idle_watch_looks_ever_more_rarely(autojump_clock, nursery):
    """A day without work costs few looks. New work brings the short intervals back."""
    looks = []

    def look() -> int:
        looks.append(trio.current_time())
        return round(looks[-1] * NANOSECONDS)

    clock = SimpleNamespace(monotonic_ns=look)
    watching = watchdog.CodeWatch(clock, watchdog.CodeLimits(), ignore, lambda _: False)
    nursery.start_soon(watching.run)
    await trio.sleep(86_400)
    assert len(looks) < 30
    looks.clear()
    watching.stir()
    await trio.sleep(2)
    assert [at - 86_400 for at in looks] == pytest.approx([0.05, 1.1])


async def test_work_that_comes_between_a_rest_and_its_look_is_watched(autojump_clock, nursery):
    """No thread has begun it at that look, so the next one must come soon."""
    looks, stirred = [], []

    def look() -> int:
        looks.append(trio.current_time())
        if looks[-1] > 3600 and not stirred:
            stirred.append(looks[-1])
            watching.stir()
        return round(looks[-1] * NANOSECONDS)

    clock = SimpleNamespace(monotonic_ns=look)
    watching = watchdog.CodeWatch(clock, watchdog.CodeLimits(), ignore, lambda _: False)
    nursery.start_soon(watching.run)
    await trio.sleep(86_400)
    assert looks[looks.index(stirred[0]) + 1] - stirred[0] < 2
