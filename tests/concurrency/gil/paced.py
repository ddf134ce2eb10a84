"""Runs functions as paced bodies, without a node."""

import threading
import time
from functools import partial

from flowactor.concurrency.gil import PACER, SWITCH_INTERVAL, Enrolled, PacedBody


def compute(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        sum(range(200))


class Bodies:
    """Waits for all bodies at the end of the block.

    Attributes:
        paused: the bodies that were held back after they had begun.
        credits: for each wait that a body was credited with, its total credit and its age.
    """

    def __init__(self, threads_max=10_000):
        self.threads, self.refused, self.threads_max = [], [], threads_max
        self.paused, self.errors = set(), []
        self.credits = []
        self._ended, self._count = threading.Semaphore(0), 0

    def start(self, function, count=1):
        for _ in range(count):
            self._start(function)

    def _start(self, function):
        def live(paced):
            try:
                with Enrolled(partial(PACER.is_busy, paced), "test") as thread:
                    paced.enter(thread)
                    function()
            except Exception as error:  # noqa: BLE001
                self.errors.append(error)
            self.threads.pop()
            PACER.end(paced)
            self._ended.release()

        def launch(paced):
            if len(self.threads) >= self.threads_max:
                raise RuntimeError("can't start new thread")
            self.threads.append(paced)
            threading.Thread(target=live, args=(paced,), daemon=True).start()

        def set_waiting(is_waiting):
            if is_waiting and body.thread is not None:
                self.paused.add(body)

        began, waits = time.monotonic(), []

        def add_wait(seconds):
            waits.append(seconds)
            self.credits.append((sum(waits), time.monotonic() - began))

        self._count += 1
        body = PacedBody(launch, self.refused.append, set_waiting, add_wait)
        PACER.start(body)

    def __enter__(self):
        SWITCH_INTERVAL.request(self)  # as a node does
        return self

    def __exit__(self, *_):
        try:
            for _ in range(self._count - len(self.refused)):
                assert self._ended.acquire(timeout=60)
        finally:
            SWITCH_INTERVAL.release(self)
        assert not self.errors
