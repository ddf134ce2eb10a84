"""Keeps blobs in memory while a simulation runs.

``blobs_in_memory`` replaces every store with a ``MemoryStore`` for the duration of a simulation,
and draws ids and keys from a seeded generator. It applies to the simulation's thread, or to all
threads if the steps are real. Tests that only skip time use the real store.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from random import Random
from typing import Final

from flowactor.stores import MemoryStore

_REAL_RUNS: Final = count(1)


class SimulatedBlobs:
    """The blobs of one simulation. Like a real store, they survive all faults.

    Args:
        has_real_steps: the steps run in other threads. Each such simulation gets different ids,
            so that a comparison of database states recognizes them as generated values.
    """

    def __init__(self, *, has_real_steps: bool) -> None:
        self.thread: Final = None if has_real_steps else threading.get_ident()
        self._random: Final = Random(f"blobs/{next(_REAL_RUNS) if has_real_steps else 0}")
        self._stores: Final[dict[str, MemoryStore]] = {}

    def store(self, where: str) -> MemoryStore:
        """Return the store that replaces the real one at this location."""
        return self._stores.setdefault(where, MemoryStore())

    def random_hex(self, size_bytes: int) -> str:
        """Return the digits of an id or a key."""
        return self._random.randbytes(size_bytes).hex()


_ACTIVE: Final[list[SimulatedBlobs]] = []


def simulated_blobs() -> SimulatedBlobs | None:
    """Return the blobs of the simulation that the calling thread belongs to, if any."""
    return next((each for each in _ACTIVE if each.thread in (None, threading.get_ident())), None)


@contextmanager
def blobs_in_memory(*, has_real_steps: bool = False) -> Iterator[None]:
    """Replace all stores of blobs in this block. A nested block shares the outer block's blobs."""
    _ACTIVE.append(blobs := SimulatedBlobs(has_real_steps=has_real_steps))
    try:
        yield
    finally:
        _ACTIVE.remove(blobs)
