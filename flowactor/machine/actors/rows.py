"""Stores the state of keyed actors, as rows of bytes that are sorted by key.

The first byte of a key gives its kind. The machine decodes only reminders; all other values are
user payloads.

Since level 5, clearing a large collection hides its rows immediately and deletes them in batches. A
``Clearing`` marks a range of keys as obsolete. A row that is written into that range afterwards
gets a ``Fresh`` record, which keeps it visible. For example:

1. A handler clears a map with a million entries. That writes only a ``Clearing``.
2. The next handler sets the key "x". Its row is in the obsolete range, so it is marked as fresh.
3. ``sweep`` works through the range in later log entries. It keeps "x", and removes its ``Fresh``
   record.
"""

from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from typing import Any, Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.errors import Unavailable
from flowactor.identity import RunId
from flowactor.limits import ACTOR_PAGE_ROWS
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import ResidentTable, RunRecords, StoredTable
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.ports import RowWrite, merged_page

ATTRIBUTE: Final = b"a"
"""Followed by the name of an attribute."""
LAYOUT: Final = ATTRIBUTE
"""The row that lists the attributes. Since level 7."""
HEAD: Final = b"b"
"""Followed by the name of an attribute that is a collection. The value has its size."""
REMINDER: Final = b"c"
"""Followed by the name of a handler, a zero byte and the user's key. The value is a ``Reminder``.
"""
ENTRY: Final = b"e"
"""Followed by the name of a collection, a zero byte and the key of an entry."""
PAST_ALL: Final = b"\xff"
"""Higher than every byte that begins a key, a name or the key of an entry."""


Snapshot = dict[tuple[Any, ...], tuple[Any, ...] | None]
"""An earlier state of an actor: for each ``(run id, key)`` that has changed since, its previous
``(value,)``, or None if it had no row.
"""

ACTOR_STATE: Final = declare_table(
    "actor_state", (RUN_ID, ("name", "BLOB")), (("value", "BLOB"),), order=56
)


@record(830)
@frozen
class Clearing:
    """The keys of a collection that still have to be deleted, from ``start`` up to ``stop``.

    Attributes:
        number: increases if the collection is cleared again before the deletion has finished, which
            invalidates all of its ``Fresh`` records.
        fresh_stop: no key at or after this one has a valid ``Fresh`` record.
    """

    start: NotPayload
    stop: NotPayload
    number: int
    fresh_stop: NotPayload = b""


@record(831)
@frozen
class Fresh:
    """The row was written during the ``Clearing`` with this number."""

    number: int


CLEARINGS: Final = ResidentTable[Clearing]("clearings", order=33)
FRESH_ENTRIES: Final = StoredTable[Fresh]("fresh_entries", order=44)


class ClearedEntries:
    """The obsolete rows of a group's actors. An actor stays active while it has any.

    Attributes:
        by_run: the clearings of the actors that have any, read-only.
        added: how many actor rows were written in the current log entry.
    """

    def __init__(self, rows: RowOverlay, records: RunRecords) -> None:
        self._rows: Final = rows
        # A clearing is stored under its ``stop`` in hexadecimal, because its ``start`` advances.
        self._clearings: Final = records.table(CLEARINGS)
        self._fresh: Final = records.table(FRESH_ENTRIES)
        self.by_run: Final[Mapping[RunId, Mapping[str, Clearing]]] = self._clearings.by_run
        self.added = 0

    def begin(self, run_id: RunId, start: bytes, stop: bytes, few: int) -> bool:
        """Hide the rows of a collection. Do nothing and return False if it has at most ``few``."""
        before = self._clearings.get(run_id, stop.hex())
        if before is None and len(self._keys(run_id, start, stop, few + 1)) <= few:
            return False
        self._put(run_id, Clearing(start, stop, before.number + 1 if before else 0))
        return True

    def is_obsolete(self, run_id: RunId, key: bytes) -> bool:
        """True if a row with this key is hidden."""
        clearing = self._around(run_id, key)
        if clearing is None:
            return False
        if key >= clearing.fresh_stop:
            return True
        return self._fresh.get(run_id, key.hex()) != Fresh(clearing.number)

    def skip(self, run_id: RunId, key: bytes) -> bytes:
        """Return ``key``, or a later key if all rows in between are known to be obsolete."""
        clearing = self._around(run_id, key)
        return clearing.stop if clearing and key >= clearing.fresh_stop else key

    def written(self, run_id: RunId, key: bytes, value: bytes) -> None:
        """Note that a message has written a row, or deleted it with an empty value."""
        self.added += 1
        clearing = self._around(run_id, key)
        if clearing and value:
            self._fresh.put(run_id, key.hex(), Fresh(clearing.number))
            # Appending a zero byte gives the lowest possible key after this one.
            self._put(run_id, evolve(clearing, fresh_stop=max(clearing.fresh_stop, key + b"\x00")))
        elif clearing:
            self._fresh.delete(run_id, key.hex())

    def sweep(self, run_id: RunId, count: int) -> int:
        """Examine the next ``count`` rows and delete the obsolete ones. Return how many it saw."""
        name, clearing = min(self.by_run[run_id].items())
        keys = self._keys(run_id, clearing.start, clearing.stop, count)
        for key in keys:
            if self.is_obsolete(run_id, key):
                self._rows.add((RowWrite(ACTOR_STATE.name, (run_id, key), None),))
            # After a repeated clearing, outdated ``Fresh`` records may also lie beyond
            # ``fresh_stop``.
            if clearing.number or key < clearing.fresh_stop:
                self._fresh.delete(run_id, key.hex())
        if len(keys) < count:
            self._clearings.delete(run_id, name)
        else:
            self._put(run_id, evolve(clearing, start=keys[-1] + b"\x00"))
        return len(keys)

    def _around(self, run_id: RunId, key: bytes) -> Clearing | None:
        """The unfinished clearing whose range contains this key, if any."""
        for clearing in self.by_run.get(run_id, {}).values():
            if clearing.start <= key < clearing.stop:
                return clearing
        return None

    def _keys(self, run_id: RunId, start: bytes, stop: bytes, count: int) -> list[bytes]:
        return [
            key
            for _, key, _ in self._rows.page(ACTOR_STATE.name, (run_id,), start, count)
            if key < stop
        ]

    def _put(self, run_id: RunId, clearing: Clearing) -> None:
        self._clearings.put(run_id, clearing.stop.hex(), clearing)


def reminder_key(name: str, key: str) -> bytes:
    """The key of a reminder's row."""
    return REMINDER + f"{name}\0{key}".encode()


def subject_of(key: bytes) -> str:
    """The name of the attribute or reminder that a key or prefix belongs to, for display."""
    name = key[1:].partition(b"\x00")[0].decode()
    return f"reminder {name}" if key.startswith(REMINDER) else name or "everything"


@frozen
class StatePage:
    """All rows of an actor from some key up to, but not including, ``end``."""

    rows: tuple[tuple[bytes, bytes], ...] = ()
    end: bytes = PAST_ALL


class ActorRows:
    """Reads and writes the rows of all actors of a group. An empty value means no row."""

    def __init__(self, rows: RowOverlay, records: RunRecords) -> None:
        self.cleared: Final = ClearedEntries(rows, records)
        self._rows: Final = rows
        # Each actor's snapshots by their ``id``. They serve this node's queries, and are not
        # replicated.
        self._snapshots: Final[dict[RunId, dict[int, Snapshot]]] = {}
        # The ``id`` of each snapshot that is unusable, because rows were hidden without saving
        # them.
        self._outdated: Final[set[int]] = set()

    def get(self, run_id: RunId, key: bytes) -> bytes:
        value: bytes = (self._rows.get(ACTOR_STATE.name, (run_id, key)) or (b"",))[0]
        return b"" if self.cleared.is_obsolete(run_id, key) else value

    def put(self, run_id: RunId, key: bytes, value: bytes) -> None:
        self._save_for_snapshots(run_id, (key,))
        self.cleared.written(run_id, key, value)
        self._add(run_id, {key: value})

    def put_idle(self, run_id: RunId, writes: Mapping[bytes, bytes]) -> None:
        """Like ``put``, for the rows of an idle actor, which has no clearings."""
        self._save_for_snapshots(run_id, writes)
        self._add(run_id, writes)

    def _save_for_snapshots(self, run_id: RunId, keys: Collection[bytes]) -> None:
        for snapshot in self._snapshots.get(run_id, {}).values():
            for key in keys:
                before = self.get(run_id, key)
                snapshot.setdefault((run_id, key), (before,) if before else None)

    def _add(self, run_id: RunId, writes: Mapping[bytes, bytes]) -> None:
        table = ACTOR_STATE.name
        self._rows.add(
            [
                RowWrite(table, (run_id, key), (data,) if data else None)
                for key, data in writes.items()
            ]
        )

    def clear_large(self, run_id: RunId, prefix: bytes, few: int) -> None:
        """Clear the collections under ``prefix`` that have more than ``few`` rows."""
        if prefix:
            starts = [prefix]
        else:  # the whole actor: each head row names one collection
            # ``REMINDER`` is the byte after ``HEAD``, so this range has only the head rows.
            starts = [ENTRY + key[1:] + b"\x00" for key, _ in self.between(run_id, HEAD, REMINDER)]
        for start in starts:
            if self.cleared.begin(run_id, start, start + PAST_ALL, few):
                self._outdated.update(self._snapshots.get(run_id, ()))

    def page(self, run_id: RunId, start: bytes, snapshot: Snapshot | None = None) -> StatePage:
        """The rows from ``start`` on, as they are now or were at the time of ``snapshot``. A page
        may be empty without being the last.

        Raises:
            Unavailable: a large collection was cleared since ``snapshot``.
        """
        if id(snapshot) in self._outdated:
            raise Unavailable("a large collection of the actor was cleared during the query")
        present = partial(self._rows.page, ACTOR_STATE.name, (run_id,), start)
        rows = merged_page(present, (snapshot or {}).items(), (run_id, start), ACTOR_PAGE_ROWS)
        end = PAST_ALL
        if len(rows) >= ACTOR_PAGE_ROWS:
            _, last_key, _ = rows[-1]
            end = last_key + b"\x00"
        if run_id in self.cleared.by_run:
            is_obsolete = self.cleared.is_obsolete
            earlier = snapshot or {}
            # A row is (run id, key, value). A row from the snapshot was visible when it was saved.
            rows = [row for row in rows if row[:2] in earlier or not is_obsolete(run_id, row[1])]
            end = self.cleared.skip(run_id, end)
        return StatePage(tuple((key, value) for _, key, value in rows), end)

    def between(self, run_id: RunId, start: bytes, stop: bytes) -> Iterator[tuple[bytes, bytes]]:
        """The rows from ``start`` up to, but not including, ``stop``."""
        while start < stop:
            page = self.page(run_id, start)
            yield from ((key, value) for key, value in page.rows if key < stop)
            start = page.end

    @contextmanager
    def snapshot(self, run_id: RunId) -> Iterator[Snapshot]:
        """Keep the current state of an actor readable while it handles more messages."""
        snapshot: Snapshot = {}
        snapshots = self._snapshots.setdefault(run_id, {})
        snapshots[id(snapshot)] = snapshot
        try:
            yield snapshot
        finally:
            del snapshots[id(snapshot)]
            self._outdated.discard(id(snapshot))
            if not snapshots:
                del self._snapshots[run_id]
