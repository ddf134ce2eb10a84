"""Keeps the results of a worker's bodies until the log has them.

A result that was sent to its owner is kept for a lease, because that owner may die before it has
recorded it. Once a connection has ended, the worker cannot tell which results were recorded. They
are then *unclaimed*, like a result whose body had no owner when it ended. An unclaimed result is
kept for ten minutes, unless an owner adopts it or a node refuses it first.
"""

from collections import OrderedDict
from collections.abc import Iterator
from itertools import chain
from typing import Final, Generic, TypeVar

import trio

from flowactor.limits import WORKER_KEEP_SECONDS, WORKER_RESULTS_BYTES_MAX

_KEY_WEIGHT: Final = 64
"""Every beat repeats the key of a result, so each byte of the key counts this many times."""

_Body = TypeVar("_Body")


class KeptResults(Generic[_Body]):
    """Finished bodies by their idempotency keys. ``lease`` is in seconds."""

    def __init__(self, lease: float) -> None:
        self._lease: Final = lease
        self._bodies: Final[dict[str, _Body]] = {}
        self._weights: Final[dict[str, int]] = {}
        self._total_weight = 0
        # Each key is in one of these, with the Trio time at which it expires, oldest first.
        self._sent: Final[OrderedDict[str, float]] = OrderedDict()
        self._unclaimed: Final[OrderedDict[str, float]] = OrderedDict()

    def get(self, key: str) -> _Body | None:
        """Return the body with this key, if its result is still kept."""
        self._expire()
        return self._bodies.get(key)

    def all_keys(self) -> Iterator[str]:
        """The keys of all results."""
        self._expire()
        return iter(self._bodies)

    def unclaimed(self) -> Iterator[_Body]:
        """The bodies of the unclaimed results, oldest first."""
        self._expire()
        return (self._bodies[key] for key in self._unclaimed)

    def keep(self, key: str, body: _Body, result: bytes, *, is_sent: bool) -> None:
        """Keep a result from now on. If there is too much, those that were sent go first."""
        self.drop(key)
        self._bodies[key] = body
        self._weights[key] = len(result) + _KEY_WEIGHT * len(key)
        self._total_weight += self._weights[key]
        if is_sent:
            self._sent[key] = trio.current_time() + self._lease
        else:
            self._unclaimed[key] = self._unclaimed_until()
        while self._total_weight > WORKER_RESULTS_BYTES_MAX:
            self.drop(next(chain(self._sent, self._unclaimed)))

    def doubt_all(self) -> None:
        """Treat all results as unclaimed, because a connection has ended."""
        self._expire()
        self._unclaimed.update(dict.fromkeys(self._sent, self._unclaimed_until()))
        self._sent.clear()

    def refuse(self, key: str) -> None:
        """Forget a result that no owner will want, if it is still unclaimed."""
        if key in self._unclaimed:
            self.drop(key)

    def drop(self, key: str) -> None:
        """Forget a result, if it is kept."""
        if key in self._bodies:
            del self._bodies[key]
            self._total_weight -= self._weights.pop(key)
            self._sent.pop(key, None)
            self._unclaimed.pop(key, None)

    def _unclaimed_until(self) -> float:
        return trio.current_time() + max(WORKER_KEEP_SECONDS, self._lease)

    def _expire(self) -> None:
        now = trio.current_time()
        for expiries in (self._sent, self._unclaimed):
            while expiries:
                key, until = next(iter(expiries.items()))
                if until > now:
                    break
                self.drop(key)
