"""Lets delayed runs join a queue in the order of their due times (rule *delays_keep_order*).

A delayed run joins its queue when its timer fires. Timers do not always fire in order: a dormant
run waits for its turn to wake, and each group recovers from an outage at its own pace. So a delayed
run reports its due time when it is started, and the queue *expects* it. If a run joins while an
earlier one is still expected, the queue *defers* its ``joined`` event until that run has joined or
left. A run without a delay is due when it joins.

Only runs with the same key wait for each other, unless the queue runs one at a time. The *scope* of
an order is therefore a key, or the empty string for the whole queue.

**Lost runs.** A restore can lose an expected run, or its messages. So while runs are deferred, the
queue keeps asking about the oldest runs that are ``overdue``. A run's group answers ``missing`` if
the queue would wait in vain. Silence changes nothing, so the order survives any outage. A run that
is far from due in its own group is ``missing`` too, because log times can differ permanently.

**Why in the queue.** A group could wake the earlier runs before it fires a timer. But it knows
nothing about other groups, and one timer could force it to load any number of runs.
"""

from collections.abc import Iterator
from itertools import islice

from attrs import frozen

from flowactor.machine.queues.state import Expected, News, Position, SortedMap


@frozen
class DueOrder:
    """A view of two maps of a queue's state. A run with a key has a position in both of its scopes,
    because the queue's concurrency can change at any time.
    """

    runs: SortedMap[str, Expected]
    positions: SortedMap[Position, str]

    def add(self, run_id: str, expected: Expected) -> None:
        """Add a run, or replace its entry."""
        self.discard(run_id)
        key, due_ns, number, _ = self.runs[run_id] = expected
        for scope in _scopes_of(key):
            self.positions[scope, due_ns, number] = run_id

    def discard(self, run_id: str) -> tuple[str, ...]:
        """Remove a run if it is listed, and return the scopes in which it had a position."""
        if (expected := self.runs.pop(run_id, None)) is None:
            return ()
        key, due_ns, number, _ = expected
        for scope in _scopes_of(key):
            del self.positions[scope, due_ns, number]
        return _scopes_of(key)

    def has_earlier(self, position: Position) -> bool:
        """True if a run in the same scope comes before this position."""
        first = self._first(position[0])
        return first is not None and first < position

    def take_ready(self, scope: str) -> Iterator[News]:
        """Remove and yield the deferred events that no expected run of the scope precedes."""
        while first := self._first(scope):
            run_id = self.positions[first]
            _, _, _, event = self.runs[run_id]
            if event[0] != "joined":
                return
            self.discard(run_id)
            yield event

    def oldest(self, until_ns: int, limit: int) -> Iterator[Expected]:
        """Yield the first ``limit`` entries that are due by ``until_ns``, whatever their keys."""
        for position in islice(self.positions, limit):
            scope, due_ns, _ = position
            if scope or due_ns > until_ns:
                return
            yield self.runs[self.positions[position]]

    def _first(self, scope: str) -> Position | None:
        first = next(self.positions.keys_from((scope,)), None)
        return first if first and first[0] == scope else None


def _scopes_of(key: str) -> tuple[str, ...]:
    """The scopes in which a run with this key has a position."""
    return (key, "") if key else ("",)
