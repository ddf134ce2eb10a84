"""The durable log of all groups of a node, in one SQLite file.

Each ``persist`` is a group commit: one transaction and one fsync for all its writes. All methods
block; ``LogWriter`` runs them in a worker.

The table ``entry`` has the entries by group and index. The table ``start`` has each group's
``LogStart``.

Row 0 of a group is its hard state. So the common write (some entries and a new commit index) is a
single statement. Each further statement would release the GIL and wait until a busy event loop
returns it.

Rows that a snapshot or a compaction makes superfluous are marked as *doomed* in one small
transaction, and deleted in slices, so that commits never wait for long.

Next to a spinning event loop, one statement took 5.5 ms and three took 10 ms. The worker therefore
lowers ``sys.setswitchinterval`` from 5 ms to 0.5 ms, which reduces the first figure to 0.96 ms.

A dropped group leaves a record of its next generation, term, vote and last entry. If the node
rejoins the group, it neither reuses a file name nor votes twice in a term.

**Rejected alternatives.**

- *Deleting obsolete rows in one transaction.* A million rows would block every group on the node
  for more than a second.
- *Deleting slices without a sync.* ``wal_check.py`` can tell a torn tail from damage only because
  each transaction follows a sync.
- *SQLite's page checksums.* They are a VFS written in C, which would not run on the simulated disk.
- *A second connection for checkpoints.* It would compete for the same device, and the log would
  need shared memory.

A change must preserve these rules (``tests/storage/test_suites.py`` runs the conformance suite):

- Once the log is open, every write runs inside ``_guarded``, so none follows a failed sync.
- ``_tails`` changes only after the commit. That makes it safe to repeat a call after
  ``StorageFull``, and to call ``size`` from another thread.
- Doomed rows are still in the table, so reads of entries must begin above ``start.index``.
"""

from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final, Self

import apsw
from attrs import evolve

from flowactor._support.fast_frozen import fast_frozen
from flowactor.codec import records
from flowactor.errors import (
    StorageCorrupt,
    StorageError,
    StorageFull,
    StoragePoisoned,
    StorageRefused,
)
from flowactor.identity import GroupId
from flowactor.ports import Disk
from flowactor.raft import Configuration, Entry, HardState, LogWrite, Restored, Snapshot
from flowactor.raft.log import size_bytes
from flowactor.storage.background_jobs import Work
from flowactor.storage.faults import KEEP, translated
from flowactor.storage.file_names import LOG_FILE, state_file
from flowactor.storage.log_check import check_rows
from flowactor.storage.log_plan import WritePlan
from flowactor.storage.log_rows import (
    CONVERTED_SCHEMA,
    ENTRY_COLUMNS,
    SCHEMA,
    STATEMENT_ROWS_MAX,
    Dropped,
    LogStart,
    Tail,
    configuration_of,
    entry_of,
    hard_state_of,
    hard_state_row,
    insert,
)
from flowactor.storage.open_database import execute_with_rows, open_database, transaction
from flowactor.storage.rowid_tables import TableConversion, leftovers
from flowactor.storage.wal_check import lost_commit

CHECKPOINT_PAGES: Final = 1000
"""The WAL is copied to the main file when it has this many pages (4 MiB). Such a checkpoint takes
2-8 ms, once in 500 to 1000 commits. With a larger WAL it would be rarer and longer by the same
factor, and the WAL would grow for longer, which makes syncs slower than overwriting it."""
SLICE_ROWS: Final = 1000
SLICE_BYTES: Final = 1024 * 1024
"""The limits of entries deleted in one transaction, which takes 1-2 ms. At least one is deleted."""

_ASCENDING: Final = "SELECT * FROM entry WHERE grp = ? AND idx BETWEEN ? AND ? ORDER BY idx"
_DESCENDING: Final = _ASCENDING + " DESC"
_SIZE: Final = """SELECT coalesce(sum(length(data)), 0) FROM entry
    WHERE grp = ? AND idx BETWEEN ? AND ?"""
# An entry of kind 2 changes the group's members.
_NEWEST_CONFIGURATION: Final = """SELECT * FROM entry INDEXED BY entry_configuration
    WHERE grp = ? AND kind = 2 AND idx > ? AND idx <= ? ORDER BY idx DESC LIMIT 1"""
_DELETE: Final = "DELETE FROM entry WHERE grp = ? AND idx BETWEEN ? AND ?"
_PUT_START: Final = "INSERT OR REPLACE INTO start VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)"
_LAST_OF_ALL: Final = (1 << 63) - 1


@fast_frozen
class LogSize:
    """The size of one group's log.

    Attributes:
        first_index, last_index: the range of the log. The first is above the last if it is empty.
        data_bytes: the size of all entries in the file, including entries awaiting deletion.
    """

    first_index: int
    last_index: int
    data_bytes: int


class LogStore:
    """The log of all groups, in ``log.db``. Create it with ``open``. It is not thread-safe.

    After a failed write or sync, every later write raises ``StoragePoisoned`` (rule
    *first_failed_sync_poisons*). After ``StorageFull`` nothing has changed, and the call can be
    repeated.
    """

    def __init__(
        self, disk: Disk, connection: apsw.Connection, initial_bytes: dict[GroupId, int], where: str
    ) -> None:
        self._disk: Final = disk
        self._connection: Final = connection
        self._where: Final = where
        self._initial_bytes: Final = initial_bytes
        """The groups in the log, with the size of their data when they were opened or founded."""
        # The hard state, start and end of each durable log. ``_tail`` loads them on first use, and
        # a write replaces them only after it has committed.
        self._tails: Final[dict[GroupId, Tail]] = {}
        # The error after which the store accepts no more writes, or None while it works.
        self._poison: StorageError | None = None

    @classmethod
    def open(cls, disk: Disk) -> Self:
        """Open or create the log, and recover it to the last durable write.

        Raises:
            StorageCorrupt: the file is damaged by more than an interrupted last write.
            StorageError: the file cannot be opened.
        """
        where = f"{disk.describe()}/{LOG_FILE}"
        connection = open_database(disk, LOG_FILE)
        try:
            with translated(where, connection):
                # Pages of a failed sync must not be copied to the main file on exit.
                connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
                for pragma in (
                    "locking_mode = EXCLUSIVE",
                    "page_size = 4096",
                    "journal_mode = WAL",
                    "synchronous = FULL",
                    # SQLite's automatic checkpoints hide failed syncs.
                    "wal_autocheckpoint = 0",
                    "cell_size_check = ON",
                    # Keep statement journals in memory, not in a file beside the log.
                    "temp_store = MEMORY",
                ):
                    connection.execute(f"PRAGMA {pragma}").fetchall()
                # This tells how many frames SQLite has recovered from the WAL, or -1 without one.
                frames, _ = connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
                _refuse_lost_commit(connection, max(frames, 0), where)
                _create_or_check(connection, where)
                bytes_by_group = check_rows(connection, where)
        except BaseException:
            connection.close()
            raise
        return cls(disk, connection, bytes_by_group, where)

    # -- groups -----------------------------------------------------------------------------------

    def groups(self) -> list[GroupId]:
        """The groups in the log, sorted."""
        return sorted(self._initial_bytes)

    def generations(self) -> dict[GroupId, int]:
        """The generation of each group's ``state_file``. For dropped groups it is the next one that
        may be used. Groups with a damaged record are omitted; ``recover`` reports the damage.
        """
        generations = {}
        with translated(self._where):
            dropped: list[Any] = self._connection.execute("SELECT grp FROM dropped").fetchall()
        for group in sorted({*self._initial_bytes, *(GroupId(grp) for (grp,) in dropped)}):
            try:
                generations[group] = self._tail(group).start.generation
            except StorageCorrupt:
                continue
        return generations

    def generation(self, group: GroupId) -> int:
        """The generation of the group's ``state_file``.

        Raises:
            StorageCorrupt: its record is damaged.
        """
        return self._tail(group).start.generation

    def found(self, group: GroupId, configuration: Configuration) -> None:
        """Found a group: durably store its founding configuration. Repeating it has no effect.

        Raises:
            StorageRefused: the group exists without a founding configuration or with another one.
            StorageFull, StoragePoisoned: as ``persist``.
        """
        encoded = records.encode(configuration)
        tail = self._tail(group)
        if group in self._initial_bytes:
            # Index 0 marks the founding configuration, which has no entry in the log.
            if (tail.start.configuration_index, tail.start.configuration) == (0, encoded):
                return
            raise StorageRefused(
                f"{self._where} has group {group} already, which was not created with"
                f" {configuration}"
            )
        start = evolve(tail.start, configuration=encoded)
        hard_state = tail.hard_state
        with self._guarded(), transaction(self._connection):
            self._connection.execute(_PUT_START, start.row(group))
            self._connection.execute(insert(1), hard_state_row(group, hard_state))
        self._tails[group] = evolve(tail, start=start)
        self._initial_bytes[group] = 0

    def drop(self, group: GroupId) -> None:
        """Delete a group except for its votes and acknowledgements (``Dropped``), in one
        transaction. The group can be founded again. Compact a long log before. The state file is
        deleted by ``remove_leftovers``.

        Raises:
            StorageFull, StoragePoisoned: as ``persist``.
        """
        if group not in self._initial_bytes:
            return
        tail = self._tail(group)
        hard_state = tail.hard_state
        # Remember the (term, index) of the newest entry that this node may have acknowledged, even
        # if that was before an earlier ``drop`` (``tail.deleted``).
        last = (tail.start.term, tail.start.index)
        with translated(self._where):
            for entry in self._entries(group, tail.last_index, tail.last_index):
                last = (entry.term, entry.index)
        last = max(last, tail.deleted)
        # Skip the next generation, whose file may hold part of a snapshot.
        dropped = Dropped(tail.start.generation + 2, hard_state.term, hard_state.vote, *last)
        with self._guarded(), transaction(self._connection):
            self._connection.execute("DELETE FROM entry WHERE grp = ?", (group,))
            self._connection.execute("DELETE FROM start WHERE grp = ?", (group,))
            self._connection.execute(
                "INSERT OR REPLACE INTO dropped VALUES (?, ?, ?, ?, ?, ?, ?)", dropped.row(group)
            )
        del self._tails[group], self._initial_bytes[group]

    # -- logs -------------------------------------------------------------------------------------

    def recover(self, group: GroupId, applied: int, cache_bytes_max: int) -> Restored:
        """Return the input for a group's Raft core: the hard state, all entries above ``applied``,
        and older ones up to ``cache_bytes_max``. This only reads.

        Raises:
            StorageCorrupt: the message names the group, and the damaged or missing entry.
        """
        with translated(self._where):
            tail = self._tail(group)
            newest_first: list[Entry] = []
            previous_term = tail.start.term
            cache_bytes_left = cache_bytes_max
            for entry in self._entries(group, 1, tail.last_index, descending=True):
                if entry.index <= applied:
                    cache_bytes_left -= size_bytes(entry)
                    if cache_bytes_left < 0:
                        previous_term = entry.term
                        break
                newest_first.append(entry)
            previous_index = tail.last_index - len(newest_first)
            configuration_index, encoded = self._configuration_at(group, previous_index)
            configuration = configuration_of(encoded, f"{self._where}, group {group}")
        try:
            return Restored(
                hard_state=tail.hard_state,
                first_index=previous_index + 1,
                entries=tuple(reversed(newest_first)),
                previous_index=previous_index,
                previous_term=previous_term,
                applied=applied,
                configuration=configuration,
                configuration_index=configuration_index,
                deleted=tail.deleted,
            )
        except StorageCorrupt as error:
            raise StorageCorrupt(f"{self._where}, group {group}: {error}; {KEEP}") from error

    def read(
        self, group: GroupId, first: int, last: int, bytes_max: int
    ) -> tuple[int, tuple[Entry, ...]]:
        """Return the term of the entry before ``first``, and entries from ``first`` to ``last``.

        There is at least one entry, and no more than fit ``bytes_max``, measured by ``size_bytes``.
        If ``first`` is compacted, there are none.

        Raises:
            StorageCorrupt: the message names the group, and the damaged or missing entry.
        """
        with translated(self._where):
            tail = self._tail(group)
            last = min(last, tail.last_index)
            if not tail.start.index < first <= last:
                return 0, ()
            previous_term = tail.start.term
            chosen: list[Entry] = []
            # Begin one entry early to learn its term, unless that entry is compacted.
            for entry in self._entries(group, max(first - 1, tail.start.index + 1), last):
                if entry.index < first:
                    previous_term = entry.term
                    continue
                bytes_max -= size_bytes(entry)
                if chosen and bytes_max < 0:
                    break
                chosen.append(entry)
            return previous_term, tuple(chosen)

    def snapshot_at(self, group: GroupId, index: int) -> Snapshot | None:
        """Return the ``Snapshot`` that stands for all entries up to ``index``: the term there, and
        the latest configuration up to there. None if ``index`` is outside the log.

        Raises:
            StorageCorrupt: the message names the group, and the damaged or missing entry.
        """
        with translated(self._where):
            tail = self._tail(group)
            if not tail.start.index <= index <= tail.last_index:
                return None
            term = tail.start.term
            # This yields one entry, or none if ``index`` is the start of the log.
            for entry in self._entries(group, index, index):
                term = entry.term
            configuration_index, encoded = self._configuration_at(group, index)
        configuration = configuration_of(encoded, f"{self._where}, group {group}")
        return Snapshot(index, term, configuration, configuration_index)

    def size(self, group: GroupId) -> LogSize:
        """The size of a group's log. It is empty unless the group was recovered, founded or written
        to. Any thread may call this.
        """
        tail = self._tails.get(group) or Tail(HardState(), LogStart(), last_index=0, data_bytes=0)
        return LogSize(tail.start.index + 1, tail.last_index, tail.data_bytes)

    def persist(self, writes: Sequence[tuple[GroupId, LogWrite]]) -> None:
        """Make all writes durable in one transaction with one fsync. Writes of one group must be in
        order.

        A ``LogWrite.snapshot`` replaces the group's log, and ``state_file(group, generation + 1)``
        replaces its state. That file must be complete and synced. The replaced entries are deleted
        later by ``compact``.

        Raises:
            StorageFull: nothing has changed. Free space and call again.
            StoragePoisoned: the outcome is unknown, and the store accepts no more writes.
            StorageCorrupt: the file is damaged, and the store accepts no more writes.
            AssertionError: a write does not continue the group's log, or it reverts a vote, a term
                or a committed entry.
        """
        # The plan merges the writes into ``rows`` to insert, ``cuts`` (the index from which to
        # truncate a log) and ``starts`` (for snapshots). Its ``tails`` are copies.
        plan = WritePlan(self._tail)
        for group, write in writes:
            plan.add(group, write)
        for group, start in plan.starts.items():
            name = state_file(group, start.generation)
            if not self._disk.exists(name):
                raise AssertionError(f"group {group}: {name} was not received")
        with self._guarded():
            self._commit(plan)
        self._tails.update(plan.tails)
        for group, _ in plan.rows:
            self._initial_bytes.setdefault(group, 0)

    def compact(self, group: GroupId, index: int) -> bool:
        """Delete some of the entries up to and including ``index``. They must be part of the
        durable state. The first call removes all of them from the log, and each call deletes a
        slice of their rows.

        Returns: whether there are more rows to delete.

        Raises: as ``persist``.
        """
        tail = self._tail(group)
        if index > tail.last_index:
            raise AssertionError(f"group {group}: compaction beyond the end of the log")
        old_start = start = tail.start
        # A log has a single range of doomed rows, which can grow only if it is empty (``is_clear``)
        # or adjoins the live entries. A snapshot can leave a gap between the two. The old range is
        # then deleted first, and a later call moves the start of the log.
        can_extend_doomed = start.is_clear or start.doomed_last == start.index
        if index > start.index and can_extend_doomed:
            start = self._compacted_start(group, start, index)
        last, slice_bytes = self._next_slice(group, start)
        is_slice_empty = last == start.doomed_first - 1
        if is_slice_empty and start == old_start:
            return False
        first = start.doomed_first
        start = evolve(start, doomed_first=last + 1)
        with self._guarded(), transaction(self._connection):
            self._connection.execute(_PUT_START, start.row(group))
            self._connection.execute(_DELETE, (group, first, last))
        self._tails[group] = evolve(tail, start=start, data_bytes=tail.data_bytes - slice_bytes)
        return not start.is_clear or index > start.index

    def convert(self) -> Work[None]:
        """Convert the entries to a table with a rowid, in slices (``rowid_tables``). Released
        versions cannot open the log once this has begun. Raises like ``persist``.
        """
        dependents = ("entry_configuration", "log_entry")
        return TableConversion(
            self._connection,
            "entry",
            key=("grp", "idx"),
            large="data",
            create=lambda name: self._connection.execute(f"CREATE TABLE {name} {ENTRY_COLUMNS}"),
            guard=self._guarded,
            before_exchange="DROP INDEX entry_configuration; DROP VIEW log_entry",
            after_exchange=";".join(f"CREATE {SCHEMA[name]}" for name in dependents),
        ).run(lambda: self.checkpoint() if self.checkpoint_due() else None)

    def checkpoint_due(self) -> bool:
        """Whether the WAL is large enough for a ``checkpoint``."""
        # SQLite counts the pages that it writes, and ``checkpoint`` resets that counter.
        written, _ = self._connection.status(apsw.SQLITE_DBSTATUS_CACHE_WRITE)
        return written >= CHECKPOINT_PAGES

    def checkpoint(self) -> None:
        """Copy the WAL to the main file, so that it can be overwritten. Raises like ``persist``."""
        with self._guarded():
            self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
            self._connection.status(apsw.SQLITE_DBSTATUS_CACHE_WRITE, True)  # resets the counter

    def close(self) -> None:
        """Truncate the WAL and close the log. Errors here do not affect durable data.

        Raises:
            StorageFull: the WAL could not be copied to the main file. The next start does that.
            StoragePoisoned: a sync failed, with the same consequence.
        """
        try:
            if self._poison is None:
                with translated(self._where, self._connection):
                    self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
        finally:
            self._connection.close()

    # -- inside -----------------------------------------------------------------------------------

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        """Surround a write. Translate SQLite's errors, and refuse all later writes after any
        storage error other than a full disk.
        """
        if self._poison is not None:
            raise StoragePoisoned(
                f"{self._where} has failed before: {self._poison}"
            ) from self._poison
        try:
            with translated(self._where, self._connection):
                yield
        except StorageFull:
            raise
        except StorageError as error:
            self._poison = error
            raise

    def _commit(self, plan: WritePlan) -> None:
        """Write the plan atomically. A single statement needs no explicit transaction for that."""
        rows = list(plan.rows.values())
        if not plan.cuts and not plan.starts and len(rows) <= STATEMENT_ROWS_MAX:
            if rows:
                execute_with_rows(self._connection, insert(len(rows)), rows)
            return
        with transaction(self._connection):
            # Truncate first, because the new rows may have the indexes of the deleted ones.
            for group, index in plan.cuts.items():
                truncated_range = (group, index, _LAST_OF_ALL)
                plan.tails[group].data_bytes -= self._size_of(*truncated_range)
                self._connection.execute(_DELETE, truncated_range)
            for group, start in plan.starts.items():
                self._connection.execute(_PUT_START, start.row(group))
            for offset in range(0, len(rows), STATEMENT_ROWS_MAX):
                statement_rows = rows[offset : offset + STATEMENT_ROWS_MAX]
                execute_with_rows(self._connection, insert(len(statement_rows)), statement_rows)

    def _compacted_start(self, group: GroupId, start: LogStart, index: int) -> LogStart:
        """The start of the log after compaction up to ``index``."""
        (last_dropped,) = self._entries(group, index, index)
        configuration_index, encoded = self._configuration_at(group, index)
        return evolve(
            start,
            index=index,
            term=last_dropped.term,
            configuration_index=configuration_index,
            configuration=encoded,
            doomed_first=start.index + 1 if start.is_clear else start.doomed_first,
            doomed_last=index,
        )

    def _next_slice(self, group: GroupId, start: LogStart) -> tuple[int, int]:
        """The last entry of the next slice to delete, and the size of the slice in bytes."""
        first = start.doomed_first
        last = min(start.doomed_last, first + SLICE_ROWS - 1)
        with translated(self._where):
            while (size := self._size_of(group, first, last)) > SLICE_BYTES and last > first:
                last = (first + last) // 2
        return last, size

    def _size_of(self, group: GroupId, first: int, last: int) -> int:
        """The size in bytes of the data of these entries."""
        rows: list[Any] = self._connection.execute(_SIZE, (group, first, last)).fetchall()
        ((size,),) = rows
        return int(size)

    def _configuration_at(self, group: GroupId, index: int) -> tuple[int, bytes]:
        """The index of the latest configuration up to ``index``, and the encoded configuration."""
        start = self._tail(group).start
        between = (group, start.index, index)
        rows: list[Any] = self._connection.execute(_NEWEST_CONFIGURATION, between).fetchall()
        for row in rows:
            entry = entry_of(row, self._where)
            return entry.index, entry.data
        return start.configuration_index, start.configuration

    def _tail(self, group: GroupId) -> Tail:
        """Return the cached summary of a group's durable log. Copy it before changing it."""
        tail = self._tails.get(group)
        if tail is None:
            with translated(self._where):
                tail = self._tails[group] = self._load_tail(group)
        return tail

    def _load_tail(self, group: GroupId) -> Tail:
        """Read a group's hard state and the bounds of its log. An unknown group has an empty log.

        Each query returns at most one row. If a dropped group was created again, its new rows
        override the values from the table ``dropped``.
        """

        def ask(sql: str) -> list[Any]:
            return self._connection.execute(sql, (group,)).fetchall()

        hard_state = HardState()
        start = LogStart()
        deleted = (0, 0)  # the (term, index) at which a dropped log ended; zeros if there was none
        for row in ask("SELECT * FROM dropped WHERE grp = ?"):
            dropped = Dropped.from_row(row, self._where)
            start = LogStart(generation=dropped.generation)
            hard_state = dropped.hard_state
            deleted = (dropped.last_term, dropped.last_index)
        for row in ask("SELECT * FROM entry WHERE grp = ? AND idx = 0"):
            hard_state = hard_state_of(row, self._where)
        for row in ask("SELECT * FROM start WHERE grp = ?"):
            start = LogStart.from_row(row, self._where)
        ((last_index,),) = ask("SELECT max(idx) FROM entry WHERE grp = ?")
        # After a snapshot, the log may start beyond all of its rows.
        last_index = max(last_index or 0, start.index)
        return Tail(hard_state, start, last_index, self._initial_bytes.get(group, 0), deleted)

    def _entries(
        self, group: GroupId, first: int, last: int, *, descending: bool = False
    ) -> Iterator[Entry]:
        """Yield the entries of a range, and verify their checksums and that none is missing."""
        first = max(first, self._tail(group).start.index + 1)
        expected, step = (last, -1) if descending else (first, 1)
        sql = _DESCENDING if descending else _ASCENDING
        cursor: Any = self._connection.execute(sql, (group, first, last))
        # An unfinished statement would prevent the reuse of the WAL, so always close the cursor.
        with closing(cursor):
            for row in cursor:
                stored_index = row[1]
                if stored_index != expected:
                    break
                yield entry_of(row, self._where)
                expected += step
        if first <= expected <= last:
            raise StorageCorrupt(
                f"{self._where}: entry {expected} of group {group} is missing; {KEEP}"
            )


def _create_or_check(connection: apsw.Connection, where: str) -> None:
    """Create the tables of a new log, or verify that an existing log has one of the two known
    schemas. The tables that an interrupted conversion has left behind are ignored.
    """
    stored: list[Any] = connection.execute(
        "SELECT name, sql FROM sqlite_schema WHERE sql NOT NULL AND tbl_name NOT IN (?, ?)",
        leftovers("entry"),
    ).fetchall()
    if not stored:
        with transaction(connection):
            for definition in SCHEMA.values():
                connection.execute(f"CREATE {definition}")
    elif not any(
        dict(stored) == {name: f"CREATE {definition}" for name, definition in schema.items()}
        for schema in (SCHEMA, CONVERTED_SCHEMA)
    ):
        raise StorageCorrupt(f"{where} does not have the tables of a log; {KEEP}")


def _refuse_lost_commit(connection: apsw.Connection, frames_replayed: int, where: str) -> None:
    """Raise ``StorageCorrupt`` if SQLite has silently dropped a durable commit from the WAL."""
    flags = [apsw.SQLITE_OPEN_WAL | apsw.SQLITE_OPEN_READONLY, 0]
    file = apsw.VFSFile(connection.open_vfs, connection.filename_wal, flags)
    try:
        frame = lost_commit(
            lambda offset, size: file.xRead(size, offset), file.xFileSize(), frames_replayed
        )
    finally:
        file.xClose()
    if frame is not None:
        raise StorageCorrupt(
            f"{where}-wal: frame {frame} is damaged, and acknowledged writes follow it; {KEEP}"
        )
