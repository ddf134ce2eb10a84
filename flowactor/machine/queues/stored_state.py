"""Gives the state machine the state of a queue, from the rows of the queue's actor.

The rows have the format of ``workflow.keyed``, because the actor reads and writes them too. Values
are written without a description of their types, which is optional, and lists are read as tuples.

The state stays in memory between log entries. It is only a cache, and a decision must not depend on
what it holds.
"""

from collections.abc import Iterator, Mapping, MutableMapping
from functools import lru_cache, partial
from typing import Any, Final, NamedTuple, TypeVar

from flowactor.codec import records
from flowactor.codec.changes.envelope import only_value
from flowactor.codec.payloads.api import decode_payload, encode_exact
from flowactor.codec.sealing import is_sealed
from flowactor.errors import InvalidInput
from flowactor.identity import RunId
from flowactor.levels import DIRECT_ADMISSIONS
from flowactor.limits import QUEUE_CACHE_BYTES_MAX
from flowactor.machine.actors.map_keys import pack_key, unpack_key
from flowactor.machine.actors.rows import ATTRIBUTE, ENTRY, HEAD, ActorRows, StatePage
from flowactor.machine.actors.state_rows import StateRows
from flowactor.machine.queues.state import QueueState

K = TypeVar("K")
V = TypeVar("V")

_SCALARS: Final = {"number": 0, "starting": 0, "is_watching": False, "deferred_until_ns": 0}
"""The plain attributes that the policy changes, with their initial values."""
_MAP_BYTES_MAX: Final = QUEUE_CACHE_BYTES_MAX // 4
"""A waiting run has rows in three maps."""
_RECENT_MAX: Final = 1024
"""A decision uses the same few keys and values many times."""

_packed: Final = lru_cache(_RECENT_MAX)(pack_key)
_unpacked: Final = lru_cache(_RECENT_MAX)(unpack_key)


class _Rate(NamedTuple):
    count: int  # type: ignore[assignment]  # it hides the method of a tuple
    per: float


class _Limits(NamedTuple):
    concurrency: int | None
    per_key: int | None
    rate: _Rate | None
    rate_per_key: _Rate | None
    shards: int


class _Entries:
    """The rows of one collection.

    Attributes:
        rows: a cache of its own, because a change costs more in a larger one.
        prefix: the beginning of their keys.
        head: its head row, which is updated as the entries change.
    """

    def __init__(self, state: "StoredQueue", name: str) -> None:
        self._state: Final = state
        self._head_key: Final = HEAD + name.encode()
        self.prefix: Final = ENTRY + name.encode() + b"\x00"
        self.head: Final[dict[str, int]] = _decode_head(state.read_row(self._head_key))
        self._stored_head = dict(self.head)
        # An empty collection has nothing to read.
        self.rows: Final = StateRows(state.read_page, None if self.head["entries"] else StatePage())

    def write(self, key: bytes, data: bytes, added: int) -> None:
        """Change a row. That changes the number of entries by ``added``."""
        state = self._state
        self.head["entries"] += added
        self.rows.write(key, data)
        state.changed[self] = None
        if added > 0 and key not in state.writes:
            state.new_keys.add(key)
        state.writes[key] = data
        if not data and key in state.new_keys:  # the row was never stored
            del state.writes[key]

    def finish(self) -> None:
        """Add the head to the writes of a decision that is complete."""
        if self.head != self._stored_head:
            self._state.writes[self._head_key] = _encode_head(
                self.head["entries"], self.head.get("first")
            )
            self._stored_head = dict(self.head)


class _StoredMap(MutableMapping[K, V]):
    """Like ``fa.Map``, for plain keys and values."""

    def __init__(self, entries: _Entries) -> None:
        self._entries: Final = entries
        self._head: Final = entries.head
        self._prefix: Final = entries.prefix
        self._rows: Final = entries.rows

    def __len__(self) -> int:
        return self._head["entries"]

    def __contains__(self, key: object, /) -> bool:
        return bool(self._rows.get(self._prefix + _packed(key)))

    def get(self, key: K, default: Any = None, /) -> Any:
        data = self._rows.get(self._prefix + _packed(key))
        return _decoded(data) if data else default

    def __getitem__(self, key: K, /) -> V:
        if not (data := self._rows.get(self._prefix + _packed(key))):
            raise KeyError(key)
        value: V = _decoded(data)
        return value

    def __setitem__(self, key: K, value: V, /) -> None:
        row_key = self._prefix + _packed(key)
        added = 0 if self._rows.get(row_key) else 1
        self._entries.write(row_key, records.encode_plain(value), added)

    def __delitem__(self, key: K, /) -> None:
        row_key = self._prefix + _packed(key)
        if not self._rows.get(row_key):
            raise KeyError(key)
        self._entries.write(row_key, b"", -1)

    def __iter__(self) -> Iterator[K]:
        return self._keys(b"")

    def keys_from(self, first: object, /) -> Iterator[K]:
        return self._keys(_packed(first))

    def _keys(self, first: bytes) -> Iterator[K]:
        for key in self._rows.keys(self._prefix, first):
            yield _unpacked(key.removeprefix(self._prefix))


class _OwnLimits(_StoredMap[str, Any]):
    """The policy only calls ``get`` on this map, whose values contain a ``Rate``."""

    def get(self, key: str, default: Any = None, /) -> Any:
        if (own := super().get(key)) is None:
            return default
        names, per_key, rate = own
        return names, per_key, _rate(rate)


class _StoredTimes:
    """Like ``fa.Log``. The keys of its entries are consecutive, from ``first`` on."""

    def __init__(self, entries: _Entries) -> None:
        self._map: Final = _StoredMap[int, int](entries)
        self._head: Final = entries.head
        self._head.setdefault("first", 0)

    def __len__(self) -> int:
        return len(self._map)

    def __getitem__(self, index: int, /) -> int:
        first = self._head["first"]
        return self._map[range(first, first + len(self))[index]]

    def append(self, value: int, /) -> None:
        self._map[self._head["first"] + len(self)] = value

    def drop(self, count: int, /) -> None:
        for _ in range(min(count, len(self))):
            del self._map[self._head["first"]]
            self._head["first"] += 1


class StoredQueue(QueueState):
    """The state of the shard ``shard``, whose actor has this run id.

    Attributes:
        writes: the rows that the current decision has changed. An empty value deletes a row.
        new_keys: the keys of the rows that it has added.
        changed: an ordered set of the collections that it has changed.

    Raises:
        InvalidInput: only the actor can read the rows. So may every use of a map.
    """

    def __init__(self, rows: ActorRows, run_id: RunId, shard: str) -> None:
        self.read_row: Final = partial(rows.get, run_id)
        self.read_page: Final = partial(rows.page, run_id)
        self.writes: dict[bytes, bytes] = {}
        self.new_keys: Final[set[bytes]] = set()
        self.changed: Final[dict[_Entries, None]] = {}
        self.shard = shard
        self.queue = _limits(self._read(ATTRIBUTE + b"queue", None))
        self.pause_note = self._read(ATTRIBUTE + b"pause_note", None)
        self._stored: Final = {
            name: self._read(ATTRIBUTE + name.encode(), initial)
            for name, initial in _SCALARS.items()
        }
        vars(self).update(self._stored)
        self.begun = _StoredTimes(_Entries(self, "begun"))
        self.own_limits = _OwnLimits(_Entries(self, "own_limits"))
        # All other attributes are maps.
        for name in QueueState.__annotations__:
            if name not in vars(self):
                setattr(self, name, _StoredMap(_Entries(self, name)))

    def _read(self, key: bytes, default: Any) -> Any:
        data = self.read_row(key)
        return _decoded(data) if data else default

    def take_writes(self) -> dict[bytes, bytes]:
        """End a decision, and return the rows that the caller must store before the next one."""
        for entries in self.changed:
            entries.finish()
            entries.rows.shrink(_MAP_BYTES_MAX)
        for name, stored in self._stored.items():
            if (value := getattr(self, name)) != stored:
                self._stored[name] = value
                self.writes[ATTRIBUTE + name.encode()] = records.encode_plain(value)
        writes = self.writes
        self.writes = {}
        self.new_keys.clear()
        self.changed.clear()
        return writes


@lru_cache(_RECENT_MAX)
def _encode_head(entries: int, first: int | None) -> bytes:
    """A head must have the same bytes as the actor would write. Otherwise a query that reads the
    collection would seem to change it, and would fail.
    """
    head = {"entries": entries} if first is None else {"entries": entries, "first": first}
    return encode_exact(head, dict[str, Any], "the head of a map", level=DIRECT_ADMISSIONS)


def _decode_head(row: bytes) -> dict[str, int]:
    return decode_payload(row, dict[str, int], "the head of a map") if row else {"entries": 0}


@lru_cache(_RECENT_MAX)
def _decoded(data: bytes) -> Any:
    """Decode a row to a value that cannot be changed, so that it can be shared."""
    if is_sealed(data):
        raise InvalidInput("an earlier release has encrypted a row of this queue")
    return records.decode_plain(only_value(data))


def _fields(stored: Any) -> Mapping[str, Any]:
    """The fields of a stored object, which follow the name of its class."""
    fields: Mapping[str, Any] = stored.value[1]
    return fields


def _rate(stored: Any) -> _Rate | None:
    return None if stored is None else _Rate(_fields(stored)["count"], _fields(stored)["per"])


def _limits(stored: Any) -> _Limits:
    if stored is None:
        raise InvalidInput("the queue is not declared yet")
    fields = _fields(stored)
    rates = _rate(fields["rate"]), _rate(fields.get("rate_per_key"))  # old rows lack the second
    return _Limits(fields["concurrency"], fields["per_key"], *rates, fields["shards"])
