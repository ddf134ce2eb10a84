"""Threads that keep the interpreter's lock, beside one that needs it often."""

import ctypes
import subprocess
import sys
import threading
import time
from contextlib import contextmanager

import pytest

from flowactor.concurrency.gil import GIL_WATCH, Enrolled, watch
from flowactor.concurrency.gil.system import LineHook

pytestmark = pytest.mark.processes

HOLD_SECONDS = 0.1
TURNS = 200
WATCHED_SECONDS_MAX = 0.8 * TURNS * HOLD_SECONDS
"""Without the watch, every turn waits for a whole hold. A busy machine needs a wide margin."""
USLEEP = ctypes.PyDLL(None).usleep


def hold():
    USLEEP(round(HOLD_SECONDS * 1_000_000))


@contextmanager
def threads(work, count=1):
    """Yields once they have started, and tells them to end afterwards."""
    ends = threading.Event()
    started = [threading.Thread(target=work, args=(ends,)) for _ in range(count)]
    GIL_WATCH.stir()
    try:
        for thread in started:
            thread.start()
        yield
    finally:
        ends.set()
        for thread in started:
            thread.join()


def take_turns():
    """Gives the lock up and needs it back, as the engine does. Returns how long that took."""
    begun = time.monotonic()
    for _ in range(TURNS):
        time.sleep(0.0001)
    return time.monotonic() - begun


def holds_in_a_loop(ends):
    with Enrolled():
        while not ends.is_set():
            hold()


def holds_once_in_each_call(ends):
    while not ends.is_set():
        with Enrolled(function="once"):
            hold()


@pytest.mark.long
@pytest.mark.parametrize(
    ("work", "count"), [(holds_in_a_loop, 1), (holds_in_a_loop, 3), (holds_once_in_each_call, 3)]
)
def test_others_do_not_wait_for_a_hold_at_each_turn(work, count):
    """Also if several threads would fill each other's pauses, or each call ends after one hold."""
    with threads(work, count):
        assert take_turns() < WATCHED_SECONDS_MAX


@pytest.mark.long
def test_a_thread_that_was_found_harmless_may_begin_to_hold(monkeypatch):
    """The watch does not wait until the time is over for which it wanted to leave it alone."""
    monkeypatch.setattr(watch, "_EXEMPT_SECONDS", 60.0)

    def work(ends):
        with Enrolled() as thread:
            thread.suspect.traced_until = time.monotonic()
            while not ends.is_set():
                hold()

    with threads(work):
        assert take_turns() < WATCHED_SECONDS_MAX


@pytest.mark.long
def test_the_line_is_named_and_the_thread_is_let_go(caplog):
    """Once it holds the lock no longer, it runs at full speed again."""
    seen = []

    def warnings():
        return [text for text in caplog.messages if "holds the GIL" in text]

    def work(ends):
        with Enrolled() as enrolled:
            while not warnings() and not ends.is_set():
                USLEEP(round(HOLD_SECONDS * 1_000_000))
            while enrolled in GIL_WATCH.traced or isinstance(sys.gettrace(), LineHook):
                time.sleep(0.01)
            seen.extend(warnings())

    with threads(work):
        while not seen:
            time.sleep(0.01)
    assert seen[0].startswith(f"{__file__}:{work.__code__.co_firstlineno + 3} holds")


def test_a_pause_never_comes_before_the_end_of_a_block():
    """An interruption there would leave the lock of the block taken."""
    lock, was_locked = threading.Lock(), []

    def note(frame):
        if frame.f_code is rounds.__code__ and enrolled.is_interruptible(frame):
            was_locked.append(lock.locked())

    def rounds():
        hook.attach(sys._getframe())
        for _ in range(3):
            with lock:
                len(was_locked)
        hook.detach()

    with Enrolled() as enrolled:
        hook = LineHook(note)
        rounds()
    assert len(was_locked) >= 2
    assert not any(was_locked)


def test_an_error_in_a_hook_reaches_the_code():
    """So does Ctrl-C, and the exception that interrupts a workflow, if they come during a pause."""
    hooks, caught = [], []

    def interrupt(_):
        if not caught:
            caught.append(None)
            raise KeyboardInterrupt

    def wait():
        hooks.append((LineHook(interrupt), sys._getframe()))
        for _ in range(10_000):
            time.sleep(0.001)

    def work(_):
        try:
            wait()
        except KeyboardInterrupt as error:
            caught.append(error)

    with threads(work):
        while not hooks:
            time.sleep(0.001)
        [(hook, frame)] = hooks
        hook.attach(frame)
    hook.detach()  # its thread has ended
    assert isinstance(caught[-1], KeyboardInterrupt)


@pytest.mark.long
def test_a_watch_that_is_switched_off_leaves_threads_alone():
    """Ten holds in a row are neither traced nor counted."""
    seen = []

    def work(_):
        with Enrolled() as enrolled:
            for _ in range(10):
                hold()
                seen.append((enrolled in GIL_WATCH.traced, enrolled.suspect.stalls))

    with GIL_WATCH.switched_off(), threads(work):
        pass
    assert set(seen) == {(False, 0)}


ATTACHES_WHILE_ANOTHER_THREAD_DETACHES = """
import sys, threading
from flowactor.concurrency.gil.system import LineHook

is_detaching, is_attached = threading.Event(), threading.Event()

def audit(event, _):
    if event == "sys.settrace" and sys._getframe(1).f_code.co_name == "__bool__":
        is_detaching.set()
        is_attached.wait(0.05)

def work():
    hook = LineHook(lambda _: None)
    hook.attach(sys._getframe())
    hook.detach()

sys.addaudithook(audit)
hook, thread = LineHook(lambda _: None), threading.Thread(target=work)
thread.start()
is_detaching.wait()
hook.attach(sys._getframe())
is_attached.set()
thread.join()
"""


@pytest.mark.skipif(sys.version_info >= (3, 12), reason="only 3.11 uses trace functions")
def test_hooks_of_two_threads_change_at_the_same_time():
    """Python 3.11 raises an error in the user's thread if two changes overlap in an audit hook."""
    program = [sys.executable, "-c", ATTACHES_WHILE_ANOTHER_THREAD_DETACHES]
    result = subprocess.run(program, capture_output=True, text=True, timeout=30, check=False)
    assert (result.returncode, result.stderr) == (0, "")
