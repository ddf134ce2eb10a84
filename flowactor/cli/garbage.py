"""Keeps the garbage of a node's or worker's process proportional to its live memory.

Steps leave cyclic garbage behind, such as a parsed XML tree or models that refer to each other.
Python decides when to collect it by counting objects. That misses a small cycle that holds a large
buffer, and the incremental collector of Python 3.14.0 falls far behind. So a thread also watches
the size of the process, and runs a full collection whenever it has grown by half.

A full collection pauses all threads, for a time that depends on the number of objects. The pauses
are kept short by freezing the objects that exist at startup, and a process that does not grow gets
no additional pauses. ``benchmarks/bench_garbage.py`` measures them.

The thread also lets a process shrink after a burst of work (``GrowthCollector.review``). For that,
the commands call ``share_one_arena`` before they start any thread.

Only the commands do this. An embedded node leaves its program's collector and allocator alone.
"""

import gc
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from typing import Final

from flowactor._support.garbage import GrowthCollector
from flowactor._support.thread_errors import keep_running

THRESHOLDS: Final = (10_000, 5, 10)
"""The arguments of ``gc.set_threshold``. Most of the engine's objects are freed before the first
threshold is reached. Scanning 100,000 objects takes 40 ms, so it must not be much higher. The last
number is Python's default.
"""
_CHECK_SECONDS: Final = 0.25
_CHECKS_PER_REVIEW: Final = 20


@contextmanager
def managed_garbage_collector() -> Iterator[None]:
    """Manage the collector during the block. Enter it once the node or worker has started.

    The objects that exist by then live as long as the process, so they are excluded from later
    collections. That cuts the 99th percentile of latency to a third.
    """
    gc.collect()
    gc.freeze()
    gc.set_threshold(*THRESHOLDS)
    stop = threading.Event()
    watch = partial(_collect_after_growth, stop)
    threading.Thread(target=keep_running, args=(watch,), name="garbage", daemon=True).start()
    try:
        yield
    finally:
        stop.set()


def _collect_after_growth(stop: threading.Event) -> None:
    collector = GrowthCollector()
    checks = 0
    while not stop.wait(_CHECK_SECONDS):
        collector.collect_if_grown()
        checks += 1
        if checks % _CHECKS_PER_REVIEW == 0:
            collector.review()
