"""A wait with a timeout always ends, and loses no item."""

import signal
import sys
import threading
import time
from pathlib import Path

import pytest

import flowactor
from flowactor._support.timed_queue import Empty, TimedQueue, sleep


def test_a_wait_ends_if_a_signal_delays_it_past_its_timeout():
    """The signal wakes the thread, which then waits for the GIL. Profilers send such signals."""
    thread = threading.Thread(target=sleep, args=(0.05,), daemon=True)
    handler, interval = signal.signal(signal.SIGUSR1, lambda *_: None), sys.getswitchinterval()
    try:
        thread.start()
        thread.join(0.01)
        sys.setswitchinterval(1)
        if thread.is_alive():
            signal.pthread_kill(thread.ident, signal.SIGUSR1)
        until = time.monotonic() + 0.1
        while time.monotonic() < until:
            pass
        thread.join(10)
    finally:
        sys.setswitchinterval(interval)
        signal.signal(signal.SIGUSR1, handler)
    assert not thread.is_alive()


def test_items_of_many_threads_arrive_once_and_in_order():
    """After the last one, the wait times out."""
    queue = TimedQueue()

    def produce(name):
        for number in range(500):
            queue.put((name, number))

    for name in "abc":
        threading.Thread(target=produce, args=(name,)).start()
    items = [queue.get(timeout=10) for _ in range(1500)]
    assert all([n for x, n in items if x == name] == list(range(500)) for name in "abc")
    with pytest.raises(Empty):
        queue.get(timeout=0.001)


def test_no_module_waits_for_a_simple_queue_with_a_timeout():
    """That wait can last forever before Python 3.13."""
    texts = {path: path.read_text() for path in Path(flowactor.__file__).parent.rglob("*.py")}
    assert not [x for x, text in texts.items() if "SimpleQueue" in text and ".get(timeout" in text]
