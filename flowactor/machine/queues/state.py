"""The state of one shard of a queue, as its policy sees it.

It is stored in the rows of the queue's actor. The actor (``library.queues``) and the state machine
(``stored_state``) each provide it from these rows. All attributes are stored under their names, so
they must not be renamed.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Protocol, TypeVar, overload

K = TypeVar("K")
V = TypeVar("V")
T = TypeVar("T")

News = tuple[str, str, str, int, str, int]
"""``(event, workflow id, run id, ticket, key, priority)``. The last three describe a run that has
joined. For ``"waits"``, the child's run id is in place of the key. For ``"throttled"``, the delay
is in place of the ticket, and for ``"expected"``, the due time. For ``"missing"``, it is the number
of the expectation.
"""
Expected = tuple[str, int, int, News]
"""``(key, due time, number, latest event)``. The number orders runs with the same due time. The
event is ``"expected"``, or a deferred ``"joined"``.
"""
Position = tuple[str, int, int]
"""``(scope, due time, number)``."""
Place = tuple[str, int, int]
"""``(key, rank, arrival number)``. The *rank* is the negated priority, so that urgent runs sort
first. ``cluster.service.queue_sql`` counts the stored places.
"""
Turn = tuple[int, int]
"""The negated priority of a key's first run, and a number that rises with each turn."""
Window = tuple[str, int]
"""A key, and the ``per`` of its rate in nanoseconds. A rate with another ``per`` starts afresh."""


class RateLimit(Protocol):
    """The fields of ``fa.Rate``."""

    @property
    def count(self) -> int: ...
    @property
    def per(self) -> float: ...


class QueueLimits(Protocol):
    """The limits of ``fa.Queue``."""

    @property
    def concurrency(self) -> int | None: ...
    @property
    def per_key(self) -> int | None: ...
    @property
    def rate(self) -> RateLimit | None: ...
    @property
    def rate_per_key(self) -> RateLimit | None: ...
    @property
    def shards(self) -> int: ...


class SortedMap(Protocol[K, V]):
    """The part of ``fa.Map`` that the policy uses. Values are replaced, never changed in place."""

    def __len__(self) -> int: ...
    def __iter__(self) -> Iterator[K]: ...
    def __contains__(self, key: object, /) -> bool: ...
    def __getitem__(self, key: K, /) -> V: ...
    def __setitem__(self, key: K, value: V, /) -> None: ...
    def __delitem__(self, key: K, /) -> None: ...
    @overload
    def get(self, key: K, /) -> V | None: ...
    @overload
    def get(self, key: K, default: V, /) -> V: ...
    @overload
    def get(self, key: K, default: T, /) -> V | T: ...
    @overload
    def pop(self, key: K, /) -> V: ...
    @overload
    def pop(self, key: K, default: V, /) -> V: ...
    @overload
    def pop(self, key: K, default: T, /) -> V | T: ...
    def popitem(self) -> tuple[K, V]: ...
    def items(self) -> Iterable[tuple[K, V]]: ...
    def keys_from(self, first: object, /) -> Iterator[K]: ...


class Times(Protocol):
    """The part of ``fa.Log`` that the policy uses."""

    def __len__(self) -> int: ...
    def __getitem__(self, index: int, /) -> int: ...
    def append(self, value: int, /) -> None: ...
    def drop(self, count: int, /) -> None: ...


class QueueState:
    """One shard of a queue. Subclasses provide the attributes.

    Attributes:
        shard: the queue's name, or ``NAME/1`` and so on for other shards.
        queue: the limits in force, or None until the queue is declared.
        number: one counter for arrivals, turns and returning tokens, which makes their keys unique.
        pause_note: None unless it is paused.
        places, lines, arrivals: the waiting runs: by run id, by key, and by age.
        turns: the keys whose first run may begin, in their order.
        keys: for each key with runs, how many are admitted, and its entry in ``turns``.
        running: for each admitted run its key, and whether it has yet to report its beginning.
        starting: how many have yet to report. They count against the rate.
        begun: when the latest runs began, if there is a rate.
        parents: for each admitted run that waits for children in this queue: its workflow id, the
            run ids of the children, and whether it was reported as deadlocked.
        is_watching: the reminder ``look_for_deadlock`` is set.
        own_limits: the keys that have their own limits, as in ``library.queues.OwnLimits``. Every
            shard has all of them.
        tokens: how many tokens each key has taken.
        unstarted: the window of each admitted run that has a token and has not begun.
        returns: the tokens of the runs that have begun, by the time when they come back and a
            number. A window of length 0 stands for the end of a suspension.
        held: until when a ``RetryAfter`` holds back a key.
        aside: for each run that has stepped aside, its key and its next number of arrival.
        expected, due_times: the runs that are delayed, or wait for one (``due_order``).
        deferred_until_ns: the latest due time of a run that was deferred, or 0 if the reminder
            ``look_for_missing`` is not set.
        overstays: for each step, the attempts whose threads may still be running. A negated
            number is an attempt whose thread has ended before the queue heard of its overstay.
        kept: the key of each step that has left, but still has its slot for such a thread.
    """

    shard: str
    queue: QueueLimits | None
    pause_note: str | None
    number: int
    starting: int
    places: SortedMap[str, Place]
    # The values are (workflow id, run id, ticket).
    lines: SortedMap[Place, tuple[str, str, int]]
    # The time of each arrival, by its number.
    arrivals: SortedMap[int, int]
    turns: SortedMap[Turn, str]
    keys: SortedMap[str, tuple[int, Turn | None]]
    running: SortedMap[str, tuple[str, bool]]
    begun: Times
    parents: SortedMap[str, tuple[str, list[str], bool]]
    is_watching: bool
    own_limits: SortedMap[str, Any]
    tokens: SortedMap[Window, int]
    unstarted: SortedMap[str, Window]
    returns: SortedMap[tuple[int, int], Window]
    held: SortedMap[str, int]
    aside: SortedMap[str, tuple[str, int]]
    expected: SortedMap[str, Expected]
    due_times: SortedMap[Position, str]
    deferred_until_ns: int
    overstays: SortedMap[str, list[int]]
    kept: SortedMap[str, str]
