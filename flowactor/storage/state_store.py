"""Stores the applied state of one group as rows of a SQLite file, with write-behind.

``write`` only changes an overlay in memory, which every read checks first. ``flush`` passes the
overlay to the worker, which writes it with the applied index in one transaction (rule
*applied_index_atomic*). So the file always has the state at exactly one index. Rows that a crash
loses can be restored from the log, and a row that changes often is written once per flush.

The file is written with ``synchronous=NORMAL``, so a request waits for one sync (the log's)
instead of two. In return, the log can be compacted only up to ``durable_index``, and pending rows
must be flushed before an SQL query.

A row moves from ``_waiting`` to ``_flushing`` to the file, and reads look in that order. The worker
thread reads ``_flushing``, so the event loop must not change it during a flush. The log indexes of
the stages are ``_written_index >= _flushing_index >= _applied_index >= _durable_index``.

A change must preserve these rules (see ``tests/storage/test_state_store.py``):

- A flush clears ``_flushing`` only after its commit, or reads would briefly see old rows.
- ``_flushing`` is empty when a flush begins, because ``_take_waiting`` swaps the two overlays.
- ``_durable_index`` rises only after a complete checkpoint, to the index from before it began. A
  higher value would let the log delete entries that are needed after a power cut.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, count
from typing import Any, Final, TypeVar

import apsw

from flowactor._support.unflushed_rows import UnflushedRows
from flowactor.errors import (
    StorageCorrupt,
    StorageError,
    StorageFull,
    StoragePoisoned,
    Unavailable,
    WorldError,
)
from flowactor.identity import GroupId
from flowactor.ports import Disk, RowWrite, Table, Worker, merged_page
from flowactor.storage.background_jobs import Slices, Work, ask
from flowactor.storage.background_reads import Select, read_consistently
from flowactor.storage.faults import KEEP, translated
from flowactor.storage.file_names import copy_file, remove_database, state_file
from flowactor.storage.open_database import execute_with_rows, open_database, transaction
from flowactor.storage.snapshots import SnapshotFile, applied_index_of, copy_state
from flowactor.storage.table_sql import TableSql, conversion, create

CHECKPOINT_PAGES: Final = 1000
"""As for the log, the WAL is copied to the main file when it is larger than this (4 MiB)."""
FREE_PAGES_MAX: Final = 256
"""More unused pages than these (1 MiB) are given back to the file system."""
STATEMENT_ROWS: Final = 32
"""Rows of one statement. Each statement releases the GIL and must get it back."""

BUSY_MILLISECONDS: Final = 5000
"""How long to wait for another process that reads the file with a SQLite tool."""

_APPLIED_INDEX: Final = "CREATE TABLE applied_index (idx INTEGER NOT NULL) STRICT"
T = TypeVar("T")
_Row = tuple[Any, ...]
_Overlay = dict[str, UnflushedRows[_Row | None]]
"""table -> key -> values, or None for a deleted row."""
_Flushed = Callable[[], None]


def _ignore() -> None:
    pass


class StateStore:
    """``ports.RowReader`` with write-behind, for one group. Opens or creates its file.

    Call reads and ``write`` on the event loop. They never wait for the worker, because they use a
    second connection, which a WAL allows. If a file can have only one connection
    (``Disk.exclusive``), the worker must run its jobs inline.

    Args:
        disk: the data directory.
        group: the group.
        tables: the tables that the machine declares. Missing ones are created.
        worker: runs the transactions.
        on_failure: called on the event loop: once when the store fails permanently
            (``StoragePoisoned``, ``StorageCorrupt``), and each time that the disk becomes full
            (``StorageFull``). In the second case the rows stay in memory, and every later ``flush``
            tries again.
        generation: ``LogStore.generation`` of the group.
        read_worker: runs the jobs of ``read``, so that they delay no write. Close it first.

    Raises:
        StorageRefused: a table has other columns than declared.
        StorageCorrupt: the file is damaged.
        StorageError: the file cannot be opened.
    """

    def __init__(
        self,
        disk: Disk,
        group: GroupId,
        tables: Sequence[Table],
        worker: Worker,
        *,
        on_failure: Callable[[StorageError], None],
        generation: int = 0,
        read_worker: Worker | None = None,
    ) -> None:
        name = self._name = state_file(group, generation)
        self._disk: Final = disk
        self._where: Final = f"{disk.describe()}/{name}"
        self._copy_names: Final = (copy_file(group, generation, number) for number in count(1))
        # ``Slices`` runs a long job in the worker, in small pieces between the flushes.
        self._copying: Final[list[Slices[SnapshotFile]]] = []
        self._converting: Slices[None] | None = None
        # The tables that declare a column with large values. Only these need ``convert``.
        self._large: Final = [table for table in tables if table.large]
        self._worker: Final = worker
        self._read_worker: Final = read_worker or worker
        # The connection for ``read``, opened on first use. The worker uses ``_writer``, and the
        # event loop uses ``_reader``.
        self._background: apsw.Connection | None = None
        self._on_failure: Final = on_failure
        self._sql: Final[Mapping[str, TableSql]] = {table.name: TableSql(table) for table in tables}
        self._writer: Final[apsw.Connection] = open_database(disk, name)
        self._reader = self._writer
        try:
            with translated(self._where, self._writer):
                everything_synced = self._prepare(disk.exclusive())
                self._applied_index = self._make(tables)
                if not disk.exclusive():
                    self._reader = disk.connect(name, readonly=True)
                    self._reader.set_busy_timeout(BUSY_MILLISECONDS)
        except BaseException:
            self._writer.close()
            raise
        self._flushing_index = self._written_index = self._applied_index
        # Rows that a crashed process did not sync are durable once the WAL has been copied.
        self._durable_index = self._applied_index if everything_synced else 0
        self._waiting: _Overlay = {name: UnflushedRows() for name in self._sql}
        self._flushing: _Overlay = {name: UnflushedRows() for name in self._sql}
        # False if the table in the file is empty, True if it may have rows, and absent if unknown.
        self._is_used: Final[dict[str, bool]] = {}
        self._busy = False  # a flush is in progress
        # The callbacks of the flush in progress, and of the next one.
        self._done_now: list[_Flushed] = []
        self._done_next: list[_Flushed] = []
        self._full = False  # a full disk was reported, and no flush has succeeded since
        self._discarded = False
        self._failure: StorageError | None = None  # once it is set, ``flush`` does nothing

    # -- reading ----------------------------------------------------------------------------------

    @property
    def applied_index(self) -> int:
        """The log index of the state in the file. After opening, apply the entries above it.

        A power cut may revert it, but not below ``durable_index``.
        """
        return self._applied_index

    @property
    def durable_index(self) -> int:
        """The ``applied_index`` after a power cut. The log must keep all entries above it."""
        return self._durable_index

    @property
    def dirty(self) -> bool:
        """Whether there are rows that are not in the file yet."""
        return self._written_index > self._applied_index or any(self._waiting.values())

    def get(self, table: str, key: Sequence[Any]) -> _Row | None:
        """See ``ports.RowReader``."""
        full_key = tuple(key)
        for overlay in (self._waiting[table], self._flushing[table]):
            if full_key in overlay:
                return overlay[full_key]
        sql = self._sql[table]
        if not self._is_used.get(table, True):
            return None  # each run asks the tables of features that its app may never use
        for row in self.select(sql.get, full_key):
            return row[sql.key_width :]
        if table not in self._is_used:
            self._is_used[table] = bool(self.select(sql.any_row))
        return None

    def scan(self, table: str, prefix: Sequence[Any] = ()) -> list[_Row]:
        """See ``ports.RowReader``."""
        sql = self._sql[table]
        start = tuple(prefix)
        width = len(prefix)
        if width == sql.key_width:
            values = self.get(table, start)
            return [] if values is None else [(*start, *values)]
        rows = self.select(sql.scan(width), start)
        newer = self._newer(table, start)
        if not newer:
            return rows
        merged: dict[_Row, _Row | None] = {
            row[: sql.key_width]: row[sql.key_width :] for row in rows
        }
        merged.update(newer)
        return [(*key, *values) for key, values in sorted(merged.items()) if values is not None]

    def page(self, table: str, prefix: Sequence[Any], start: Any, limit: int) -> list[_Row]:
        """See ``ports.RowReader``."""
        sql = self._sql[table].page(len(prefix))
        lowest = (*prefix, start)
        newer = self._newer(table, prefix)
        return merged_page(lambda most: self.select(sql, (*lowest, most)), newer, lowest, limit)

    def _newer(self, table: str, prefix: Sequence[Any]) -> list[tuple[_Row, _Row | None]]:
        """Return the unflushed rows. If a key occurs twice, the later row wins."""
        return self._flushing[table].under(prefix) + self._waiting[table].under(prefix)

    def candidates(self, prefixes: Mapping[str, _Row]) -> set[str]:
        """Return the tables that may have rows with the given key prefix, using a single query."""
        tests = [f"EXISTS ({self._sql[table].scan(len(key))})" for table, key in prefixes.items()]
        (stored_flags,) = self.select(f"SELECT {', '.join(tests)}", [*chain(*prefixes.values())])
        return {
            table
            for table, is_stored in zip(prefixes, stored_flags, strict=True)
            if is_stored or self._waiting[table] or self._flushing[table]
        }

    def select(self, sql: str, parameters: Sequence[Any] = ()) -> list[_Row]:
        """Run a SELECT on the flushed rows. They are the state at ``applied_index`` or slightly
        later, but always at exactly one index.

        Raises:
            StorageCorrupt: the file is damaged.
            Unavailable: the state was discarded.
        """
        if self._discarded:
            raise self._unavailable()
        with translated(self._where):
            rows: list[Any] = self._reader.execute(sql, parameters).fetchall()
            return rows

    def read(self, job: Callable[[Select], T], done: Callable[[T | BaseException], None]) -> None:
        """Run ``job`` on the flushed rows outside the event loop, then call ``done`` on the event
        loop with its result or its error.
        """
        if self._discarded:
            done(self._unavailable())
            return
        worker = self._worker
        connection = self._writer
        if not self._disk.exclusive():
            if self._background is None:
                self._background = self._disk.connect(self._name, readonly=True)
                self._background.set_busy_timeout(BUSY_MILLISECONDS)
            worker = self._read_worker
            connection = self._background
        worker.submit(partial(read_consistently, connection, self._where, job), done)

    def _unavailable(self) -> Unavailable:
        return Unavailable(f"{self._where} is no longer in use: try again")

    # -- writing ----------------------------------------------------------------------------------

    def write(self, rows: Sequence[RowWrite], applied_index: int) -> None:
        """Add the rows that changed up to ``applied_index``. Later rows replace earlier ones with
        the same key.

        All entries up to there must be durable in this node's log. Otherwise the state could be
        ahead of the log after a crash.
        """
        if applied_index < self._written_index:
            raise AssertionError("the applied index never goes back")
        self._written_index = applied_index
        waiting = self._waiting
        for row in rows:
            waiting[row.table][row.key] = row.values

    def flush(self, done: Callable[[], None] = _ignore) -> None:
        """Write all rows so far to the file, then call ``done``.

        Only one flush runs at a time. Calls during a flush share the next one. After a permanent
        failure ``on_failure`` is called instead of ``done``.
        """
        if self._failure is not None or self._discarded:
            return
        if not self.dirty:
            done()
            return
        self._done_next.append(done)
        if not self._busy:
            self._begin()

    def checkpoint(self) -> None:
        """Make the flushed rows durable, in the background, and then advance ``durable_index``.
        Without this call that happens when the WAL is large enough.
        """
        if self._failure is None and not self._discarded:
            self._begin_checkpoint()

    def convert(self, done: Callable[[StorageError | None], None]) -> None:
        """Give a rowid to the tables with large rows that an older version has created, between
        the flushes (``rowid_tables``). Then call ``done`` on the event loop. A full disk is
        reported only to ``done``. Only the first call has an effect.
        """

        def finished(outcome: StorageError | None) -> None:
            if outcome is not None and not isinstance(outcome, StorageFull):
                self._failed(outcome)
            done(outcome)

        if self._converting is None and self._failure is None and not self._discarded:
            self._converting = Slices(self._worker, self._convert(), finished)
            self._converting.begin()

    def cancel_conversion(self) -> None:
        """Call this before closing the worker, which would otherwise wait for ``convert``."""
        if self._converting is not None:
            self._converting.cancel()

    def close(self) -> None:
        """Flush and close the store, unless it was discarded. Blocks. Close the worker before, and
        call this on the event loop.

        A full disk is reported to ``on_failure`` and raises nothing. The log still has the entries
        of all rows that were not written.

        Raises:
            StorageError: the last rows could not be written. The log still has their entries.
        """
        if self._discarded:
            return
        if self._busy:
            raise AssertionError("close the worker first")
        for copying in self._copying:
            copying.end()
        try:
            if self._failure is None:
                if self.dirty:
                    self._take_waiting()
                    self._write_out()
                with translated(self._where, self._writer):
                    self._writer.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_TRUNCATE)
        except StorageFull as error:
            self._failed(error)
        finally:
            if self._background is not None:
                self._background.close()
            self._reader.close()
            self._writer.close()

    # -- copying and replacing --------------------------------------------------------------------

    @property
    def is_copying(self) -> bool:
        """Whether a ``snapshot`` is being made."""
        return bool(self._copying)

    def snapshot(
        self, done: Callable[[SnapshotFile | WorldError], None], *, keeps_reserve: bool = False
    ) -> Callable[[], None]:
        """Copy the flushed state, in small steps between writes. ``done`` is called on the event
        loop with the copy. Its index is between ``applied_index`` at the start and at the end.

        Several copies can be in progress. Errors (``StorageFull``, ``StorageCorrupt``,
        ``StoragePoisoned``) affect only the copy. It is as large as the state, so the caller must
        ``discard`` it. With ``keeps_reserve``, the copy fails rather than use the disk's reserve.

        Returns: a function that cancels this copy, unless ``done`` has been called already.
        """

        def finished(outcome: SnapshotFile | WorldError) -> None:
            self._copying.remove(copying)
            done(outcome)

        def cancel() -> None:
            if copying in self._copying:
                self._copying.remove(copying)
                copying.cancel()

        name = next(self._copy_names)
        work = copy_state(self._disk, name, self._writer, self._worker, keeps_reserve=keeps_reserve)
        copying = Slices(self._worker, work, finished, SnapshotFile.discard)
        self._copying.append(copying)
        copying.begin()
        return cancel

    def cancel_snapshot(self) -> None:
        """Cancel all copies in progress. Their ``done`` is not called. Call this before closing the
        worker, which would otherwise wait for them.
        """
        while self._copying:
            self._copying.pop().cancel()

    def discard(self, done: Callable[[StorageError | None], None]) -> None:
        """Close this state, which another generation has replaced, and delete its file. Then
        ``done`` is called on the event loop. The store must not be used any more.
        """
        self._discarded = True
        self.cancel_conversion()
        copying = list(self._copying)
        self.cancel_snapshot()
        if self._reader is not self._writer:
            self._reader.close()
        # The file is deleted last, after the read worker has finished its jobs and closed it.
        delete = partial(ask, self._worker, lambda: self._delete(copying), done)
        if self._background is None:
            delete()
        else:
            ask(self._read_worker, self._background.close, lambda _: delete())

    # -- on the event loop ------------------------------------------------------------------------

    def _take_waiting(self) -> None:
        """Move the waiting rows to the overlay that the worker writes. Reads still find them."""
        self._flushing, self._waiting = self._waiting, self._flushing
        self._flushing_index = self._written_index
        # Otherwise ``get`` would still skip these tables once their rows have left the overlay.
        self._is_used.update({table: True for table, rows in self._flushing.items() if rows})

    def _begin(self) -> None:
        """Start a flush in the worker. No other flush may be in progress."""
        self._busy = True
        self._done_now = self._done_next
        self._done_next = []
        self._take_waiting()
        self._worker.submit(self._write_out, self._written_out)

    def _written_out(self, outcome: bool | BaseException) -> None:
        """Finish a flush. ``outcome`` is its error, or else whether a checkpoint is due."""
        self._busy = False
        if self._discarded:
            return
        if isinstance(outcome, BaseException):
            if isinstance(outcome, StorageFull):
                self._put_back()
            self._failed(outcome)
            return
        self._full = False
        self._applied_index = self._flushing_index
        for rows in self._flushing.values():
            rows.clear()
        finished = self._done_now
        self._done_now = []
        for done in finished:
            done()
        if outcome:
            self._begin_checkpoint()
        # One of the callbacks may already have started the next flush.
        if self._done_next and not self._busy:
            self._begin()

    def _begin_checkpoint(self) -> None:
        index = self._applied_index
        self._worker.submit(self._reclaim, lambda result: self._checkpointed(result, index))

    def _checkpointed(self, outcome: bool | BaseException, index: int) -> None:
        """Finish a checkpoint that began at the applied index ``index``. ``outcome`` is its error,
        or else whether the whole WAL was copied.
        """
        if isinstance(outcome, BaseException):
            self._failed(outcome)
        elif outcome:
            self._durable_index = index

    def _put_back(self) -> None:
        """Return the rows of a failed flush to ``_waiting``, where newer rows override them."""
        for table, rows in self._flushing.items():
            self._waiting[table] = UnflushedRows(chain(rows.items(), self._waiting[table].items()))
            rows.clear()
        self._done_next = self._done_now + self._done_next
        self._done_now = []

    def _failed(self, error: BaseException) -> None:
        """Report an error to ``on_failure`` once. Any error other than a full disk is permanent."""
        if isinstance(error, StorageFull):
            if not self._full:
                self._full = True
                self._on_failure(error)
        elif self._failure is None:
            if not isinstance(error, StorageError):
                bug = f"{self._where} refused rows of the machine: {error}; this is a bug"
                cause = error
                error = StoragePoisoned(bug)
                error.__cause__ = cause
            self._failure = error
            self.cancel_conversion()
            self._on_failure(error)

    # -- in the worker ----------------------------------------------------------------------------

    def _delete(self, copying: Sequence[Slices[SnapshotFile]]) -> None:
        for each in copying:
            each.end()
        with translated(self._where):
            self._writer.close()
        remove_database(self._disk, self._name)

    def _convert(self) -> Work[None]:
        guard = partial(translated, self._where, self._writer)

        def checkpoint() -> None:
            with guard():
                has_shrunk = self._shrink()
            written, _ = self._writer.status(apsw.SQLITE_DBSTATUS_CACHE_WRITE)
            if has_shrunk or written >= CHECKPOINT_PAGES:
                self._reclaim()

        for table in self._large:
            yield from conversion(self._writer, table, guard).run(checkpoint)

    def _write_out(self) -> bool:
        """Write the taken rows and the applied index. Returns whether a checkpoint is due."""
        with translated(self._where, self._writer), transaction(self._writer):
            for table, rows in self._flushing.items():
                if rows:
                    self._put(self._sql[table], rows)
            self._writer.execute("UPDATE applied_index SET idx = ?", (self._flushing_index,))
            has_shrunk = self._shrink()
        # This counts the pages written to the WAL since the last complete checkpoint.
        written, _ = self._writer.status(apsw.SQLITE_DBSTATUS_CACHE_WRITE)
        return has_shrunk or written >= CHECKPOINT_PAGES

    def _shrink(self) -> bool:
        """Give up unused pages, if there are many. The next checkpoint then cuts the file. Files
        that an older version created cannot do that; they use these pages again.

        Pages move through the WAL, so a nearly full disk has space for only some at a time.
        """
        writer = self._writer
        if writer.pragma("freelist_count") <= FREE_PAGES_MAX or not writer.pragma("auto_vacuum"):
            return False
        writer.execute(f"PRAGMA incremental_vacuum({CHECKPOINT_PAGES})").fetchall()
        return True

    def _put(self, sql: TableSql, rows: Mapping[_Row, _Row | None]) -> None:
        new_rows = [key + values for key, values in rows.items() if values is not None]
        for chunk in _chunks(new_rows):
            execute_with_rows(self._writer, sql.put(len(chunk)), chunk)
        deleted_keys = [key for key, values in rows.items() if values is None]
        for chunk in _chunks(deleted_keys):
            execute_with_rows(self._writer, sql.delete(len(chunk)), chunk)

    def _reclaim(self) -> bool:
        """Like ``_checkpoint``, and also give up the remaining unused pages."""
        is_durable = is_copied = self._checkpoint()
        with translated(self._where, self._writer):
            while is_copied and self._shrink():
                is_copied = self._checkpoint()
        return is_durable

    def _checkpoint(self) -> bool:
        """Sync the WAL and copy it to the main file. Returns whether all of it was copied; a reader
        may delay that.

        The sync makes flushed rows survive a power cut. SQLite's automatic checkpoints hide failed
        syncs; this one reports them (rule *first_failed_sync_poisons*).
        """
        with translated(self._where, self._writer):
            frames, copied = self._writer.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)
            if frames == copied:
                self._writer.status(apsw.SQLITE_DBSTATUS_CACHE_WRITE, True)  # resets the count
        return frames == copied

    def _prepare(self, exclusive: bool) -> bool:
        """Configure the connection. Returns whether all flushed rows are synced."""
        connection = self._writer
        # Pages of a failed sync must not be copied to the main file when the connection closes.
        connection.config(apsw.SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, 1)
        connection.set_busy_timeout(BUSY_MILLISECONDS)
        pragmas = ["page_size = 4096", "journal_mode = WAL", "synchronous = NORMAL"]
        pragmas += ["wal_autocheckpoint = 0", "cell_size_check = ON", "temp_store = MEMORY"]
        # The numbers select the database file rather than its WAL, the offset, and the length.
        has_first_byte, _ = connection.read("main", 0, 0, 1)
        if not has_first_byte:
            # The file is new. This option must be set before ``journal_mode`` writes to it.
            pragmas.insert(1, "auto_vacuum = INCREMENTAL")
        if exclusive:
            pragmas.insert(0, "locking_mode = EXCLUSIVE")
        for pragma in pragmas:
            connection.execute(f"PRAGMA {pragma}").fetchall()
        return self._checkpoint()

    def _make(self, tables: Sequence[Table]) -> int:
        """Create missing tables and check the others. Returns the applied index."""
        connection = self._writer
        with transaction(self._writer):
            sql = "SELECT name, sql FROM sqlite_schema WHERE type = 'table'"
            rows: list[Any] = connection.execute(sql).fetchall()
            schema = dict(rows)
            if not schema:
                connection.execute(_APPLIED_INDEX)
                connection.execute("INSERT INTO applied_index VALUES (0)")
            elif schema.get("applied_index") != _APPLIED_INDEX:
                raise StorageCorrupt(f"{self._where} does not have the tables of a state: {KEEP}")
            for table in tables:
                if table.name == "applied_index":
                    raise AssertionError("the name applied_index is reserved")
                create(connection, table, self._where)
        return applied_index_of(connection, self._where)


def _chunks(rows: Sequence[_Row]) -> Iterator[Sequence[_Row]]:
    for start in range(0, len(rows), STATEMENT_ROWS):
        yield rows[start : start + STATEMENT_ROWS]
