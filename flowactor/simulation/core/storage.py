"""Storage at core depth: a log whose writes take time and may be lost, and rows in memory.

A write waits in ``_waiting`` until ``_begin`` moves it to ``_syncing``. After a random delay,
``_move`` waits out any stall of the disk, and ``_finish`` makes the write durable and calls its
``done``.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from random import Random
from typing import Any, Final

from flowactor.codec.records import decode
from flowactor.ports import RowWrite
from flowactor.raft import (
    Configuration,
    Entry,
    EntryKind,
    LoadEntries,
    LogWrite,
    Restored,
    Snapshot,
)
from flowactor.raft.log import size_bytes
from flowactor.simulation.checks.consensus.durable_log import SyncedLog
from flowactor.simulation.core.heap import Heap
from flowactor.simulation.disk.speed import DiskSpeed
from flowactor.simulation.machines import ALWAYS
from flowactor.storage import LogSize

LOAD_NS: Final = 100_000
HICCUP_ODDS: Final = 1 / 200
HICCUP_NS: Final = 200_000_000
"""Maximum length of an occasional slow write, as real devices have them."""
FLUSH_NS: Final = 2_000_000
FULL_RETRY_NS: Final = 100_000_000

_Waiting = tuple[LogWrite, Callable[[], None]]


class CoreLog:
    """The log of one machine; see ``storage_ports.Log``. It outlives the processes that write to
    it.

    Args:
        heap: schedules completions.
        rng: decides delays and what survives a crash.
        failed: called when a sync fails. The process must then end.

    Attributes:
        durable: the synced content.
        pace: speed of the disk.
        generation: number of snapshots installed so far.
        damaged: True if stored data was corrupted. The next process will notice and refuse to
            start.
        full: there is no space for new entries.
        failing_syncs: how many of the next syncs fail, or ``ALWAYS``.
    """

    def __init__(self, heap: Heap, rng: Random, failed: Callable[[], None]) -> None:
        self.durable: Final = SyncedLog()
        self.pace: Final = DiskSpeed(rng)
        self.generation = 0
        self.damaged = False
        self.full = False
        self.failing_syncs = 0
        self._heap: Final = heap
        self._rng: Final = rng
        self._failed: Final = failed
        self._waiting: deque[_Waiting] = deque()
        self._syncing: list[_Waiting] = []
        # Counts crashes. Callbacks carry this number, so a dead process's callbacks are dropped.
        self._life = 0
        # The last result of ``size``: (first index, last index, bytes). It lets ``size`` count
        # only the new entries. Zeros force a full count, because no log begins at index 0.
        self._measured = (0, 0, 0)

    def restored(self, applied: int, founding: Configuration) -> Restored:
        """The state that a new process reads. ``founding`` is the group's first configuration."""
        durable = self.durable
        return Restored(
            hard_state=durable.hard_state,
            first_index=durable.previous_index + 1,
            entries=tuple(durable.entries),
            previous_index=durable.previous_index,
            previous_term=durable.previous_term,
            applied=applied,
            configuration=durable.configuration or founding,
            configuration_index=durable.configuration_index,
        )

    def submit(self, write: LogWrite, done: Callable[[], None]) -> None:
        """See ``Log``. All writes that wait for the current sync share the next one."""
        self._waiting.append((write, done))
        if not self._syncing:
            self._begin()

    def load(
        self, request: LoadEntries, done: Callable[[tuple[int, tuple[Entry, ...]]], None]
    ) -> None:
        """Pass the term before the requested entries, and those entries, to ``done``. The answer
        is ``(0, ())`` if they have been compacted.
        """
        size = 0
        chosen: list[Entry] = []
        previous_term = self.durable.term_at(request.first - 1)
        wanted = (
            self.durable.between(request.first, request.last) if previous_term is not None else ()
        )
        for entry in wanted:
            size += size_bytes(entry)
            # The first entry is returned even if it exceeds the limit.
            if chosen and size > request.bytes_max:
                break
            chosen.append(entry)
        self._answer(done, (previous_term or 0, tuple(chosen)))

    def snapshot_at(
        self, index: int, founding: Configuration, done: Callable[[Snapshot | None], None]
    ) -> None:
        """See ``Log``. ``founding`` is the group's first configuration."""
        durable = self.durable
        term = durable.term_at(index)
        if term is None:
            self._answer(done, None)
            return
        members = durable.configuration or founding
        configuration_index = durable.configuration_index
        for entry in durable.between(durable.previous_index + 1, index):
            if entry.kind is EntryKind.CONFIGURATION:
                members = decode(entry.data)
                configuration_index = entry.index
        self._answer(done, Snapshot(index, term, members, configuration_index))

    def compact(self, index: int) -> None:
        """Delete the entries up to ``index`` after a delay, unless the process dies first."""
        self._answer(self._purge, index)

    def _purge(self, index: int) -> None:
        if index > self.durable.previous_index:
            self.durable.purge_to(index)

    def size(self) -> LogSize:
        """See ``Log``."""
        first = self.durable.previous_index + 1
        last = self.durable.last_index
        measured_first, measured_last, data_bytes = self._measured
        if measured_first != first:
            measured_last = first - 1
            data_bytes = 0
        if measured_last != last:
            grown = self.durable.between(measured_last + 1, last)
            data_bytes += sum(len(entry.data) for entry in grown)
        self._measured = (first, last, data_bytes)
        return LogSize(*self._measured)

    def _answer(self, done: Callable[[Any], None], answer: object) -> None:
        """Call ``done(answer)`` after the time of a read, unless the process dies first."""
        due_ns = self._heap.now_ns + LOAD_NS
        self._heap.post(due_ns, self._unless_dead, self._life, done, answer)

    def _unless_dead(self, life: int, done: Callable[..., None], *arguments: Any) -> None:
        if life == self._life:
            done(*arguments)

    def _begin(self) -> None:
        self._syncing = list(self._waiting)
        self._waiting.clear()
        took = self.pace.job_ns()
        if self._rng.random() < HICCUP_ODDS:
            took += int(self._rng.random() * HICCUP_NS)
        self._heap.post(self._heap.now_ns + took, self._move, self._life)

    def _move(self, life: int) -> None:
        if life == self._life:
            self.pace.when_moving(lambda: self._finish(life))

    def _finish(self, life: int) -> None:
        """Complete the sync in progress. On a full disk, a sync with entries is retried later."""
        if life != self._life:
            return
        if self.full and any(write.entries for write, _ in self._syncing):
            self._heap.post(self._heap.now_ns + FULL_RETRY_NS, self._move, life)
            return
        if self.failing_syncs:
            if self.failing_syncs != ALWAYS:
                self.failing_syncs -= 1
            # This kills the process, and ``crash`` then decides the fate of ``_syncing``.
            self._failed()
            return
        synced = self._syncing
        self._syncing = []
        for write, _ in synced:
            self._persist(write)
        for _, done in synced:
            done()
        if self._waiting:
            self._begin()

    def _persist(self, write: LogWrite) -> None:
        self.durable.persist(write)
        # Both remove entries that ``size`` may have counted.
        if write.truncate_from or write.snapshot is not None:
            self._measured = (0, 0, 0)
        if write.snapshot is not None:
            self.generation += 1

    def flip_bit(self, fraction: float) -> None:  # noqa: ARG002  # the position makes no difference
        """See ``FaultyDisk``."""
        self.damaged = True

    def misdirect_next_write(self, fraction: float) -> None:  # noqa: ARG002
        """See ``FaultyDisk``."""
        self.damaged = True

    def crash(self) -> None:
        """Drop all writes that were not synced. The sync in progress is one transaction: all of it
        survives, or nothing.
        """
        self._life += 1
        if self._syncing and not self.full and self._rng.random() < 1 / 2:
            for write, _ in self._syncing:
                self._persist(write)
        self._syncing = []
        self._waiting.clear()


_Key = tuple[Any, ...]
_Rows = dict[str, dict[Any, dict[_Key, tuple[Any, ...] | None]]]
"""Table -> first column of the key -> key -> values, or None for a deleted row."""


class CoreState:
    """The group state of one machine: stored rows, and newer rows in memory. See
    ``storage_ports.AppliedState``.

    A crash loses the newer rows. They are rebuilt from the log.
    """

    def __init__(self, heap: Heap) -> None:
        self._heap: Final = heap
        self._stored: Final[_Rows] = {}
        self._newer: _Rows = {}
        # The last log index that is reflected in ``_stored``, and in ``_newer``.
        self._applied_index = self._written_index = 0
        # Counts crashes, so that the pending flush of a dead process is dropped.
        self._life = 0

    @property
    def applied_index(self) -> int:
        """See ``State``."""
        return self._applied_index

    @property
    def size(self) -> int:
        """Number of stored rows, including the markers of deleted rows."""
        return sum(len(group) for table in self._stored.values() for group in table.values())

    def copy(self) -> "CoreState":
        """A new state with the same stored rows."""
        twin = CoreState(self._heap)
        for table, groups in self._stored.items():
            twin._stored[table] = {first: dict(group) for first, group in groups.items()}
        twin._applied_index = twin._written_index = self._applied_index
        return twin

    def get(self, table: str, key: Sequence[Any]) -> tuple[Any, ...] | None:
        """See ``RowReader``."""
        full_key = tuple(key)
        for rows in (self._newer, self._stored):
            rows_by_key = rows.get(table, {}).get(full_key[0], {})
            if full_key in rows_by_key:
                return rows_by_key[full_key]
        return None

    def candidates(self, prefixes: Mapping[str, tuple[Any, ...]]) -> set[str]:
        """See ``RowReader``."""
        return {table for table, prefix in prefixes.items() if self.scan(table, prefix)}

    def page(
        self, table: str, prefix: Sequence[Any], start: Any, limit: int
    ) -> list[tuple[Any, ...]]:
        """See ``RowReader``."""
        return [row for row in self.scan(table, prefix) if row[len(prefix)] >= start][:limit]

    def scan(self, table: str, prefix: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """See ``RowReader``."""
        start = tuple(prefix)
        merged: dict[_Key, tuple[Any, ...] | None] = {}
        for rows in (self._stored, self._newer):
            merged.update(
                (key, values)
                for key, values in _candidates(rows.get(table, {}), start)
                if key[: len(start)] == start
            )
        return [(*key, *values) for key, values in sorted(merged.items()) if values is not None]

    def write(self, rows: Sequence[RowWrite], applied_index: int) -> None:
        """See ``State``."""
        self._written_index = applied_index
        _put(self._newer, rows)

    def flush(self, done: Callable[[], None]) -> None:
        """See ``State``."""
        self._heap.post(self._heap.now_ns + FLUSH_NS, self._store, self._life, done)

    def _store(self, life: int, done: Callable[[], None]) -> None:
        if life != self._life:
            return
        for table, groups in self._newer.items():
            stored = self._stored.setdefault(table, {})
            for first, group in groups.items():
                stored.setdefault(first, {}).update(group)
        self._newer = {}
        self._applied_index = self._written_index
        done()

    def crash(self) -> None:
        """Lose all rows that were not stored."""
        self._life += 1
        self._newer = {}
        self._written_index = self._applied_index


def _put(rows: _Rows, writes: Sequence[RowWrite]) -> None:
    for write in writes:
        rows.setdefault(write.table, {}).setdefault(write.key[0], {})[write.key] = write.values


def _candidates(
    table: dict[Any, dict[_Key, tuple[Any, ...] | None]], start: _Key
) -> Iterator[tuple[_Key, tuple[Any, ...] | None]]:
    """Yield the rows that match the first column of ``start``, or all rows if it is empty."""
    groups = [table.get(start[0], {})] if start else list(table.values())
    for group in groups:
        yield from group.items()
