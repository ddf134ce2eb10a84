"""Lets a feature store its own records for each run, by declaring a typed table. Since level 4.

There are two kinds. A ``ResidentTable`` is kept in memory and is emptied when the run closes, which
suits what a run is waiting for. A ``StoredTable`` is read from disk on demand, and lasts until the
run is deleted.

A feature declares a table at module level, and gets a group's records from ``RunRecords``::

    OPEN: Final = ResidentTable[OpenPromise]("promises")
    promises = records.table(OPEN)

The declaration is all that it takes. The records are stored, restored, covered by the digest,
migrated with the run's hash slot and deleted with the run. A run can have many records in a table,
each under a string key; a table with one record per run uses the empty key.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from functools import partial
from types import MappingProxyType
from typing import Any, Final, Generic, TypeVar, overload

from flowactor.codec import records
from flowactor.identity import RunId
from flowactor.machine.history import HistoryJournal
from flowactor.machine.rows.schema import LAST, RUN_ID, all_tables, declare_table
from flowactor.ports import RowReader, RowWrite, merged_page

_Record = TypeVar("_Record")
_Kind = TypeVar("_Kind")

_NOTHING: Final[Mapping[str, Any]] = MappingProxyType({})
_declared: Final[dict[str, "_RecordTable"]] = {}


class _RecordTable:
    def __init__(self, name: str, *, order: int = LAST) -> None:
        """``order`` is the table's position in the schema. Digests depend on it, so it must never
        change. New tables omit it.
        """
        self.name: Final = name
        declare_table(name, (RUN_ID, ("name", "TEXT")), (("record", "BLOB"),), order=order)
        _declared[name] = self


class StoredTable(_RecordTable, Generic[_Record]):
    """Declares a table whose records are read on demand, and stay until their run is deleted."""

    def read(self, rows: RowReader, run_id: RunId, key: str = "") -> _Record | None:
        """Read a record from stored rows, without a machine."""
        values = rows.get(self.name, (run_id, key))
        return None if values is None else records.decode(values[0])


class ResidentTable(_RecordTable, Generic[_Record]):
    """Declares a table whose records are kept in memory, and are deleted when their run closes.

    Only open runs may have records in it, so a keyed actor must not have any when it becomes idle.
    """


def resident_tables() -> list[str]:
    """The names of the resident tables, in schema order."""
    return [t.name for t in all_tables() if isinstance(_declared.get(t.name), ResidentTable)]


class StoredRecords(Generic[_Record]):
    """A group's records in a ``StoredTable``.

    The digest by which replicas are compared does not read these rows. Instead, ``put`` adds each
    record to the journal's running hash.
    """

    def __init__(self, name: str, rows: RowReader, journal: HistoryJournal) -> None:
        self._name: Final = name
        self._rows: Final = rows
        self._journal: Final = journal
        # The encoded records that have changed since ``take_writes``. None stands for a deletion.
        self._changed: Final[dict[tuple[RunId, str], tuple[bytes] | None]] = {}

    def get(self, run_id: RunId, key: str = "") -> _Record | None:
        """Return a record, or None if it does not exist."""
        row = (run_id, key)
        values = self._changed[row] if row in self._changed else self._rows.get(self._name, row)
        return None if values is None else records.decode(values[0])

    def require(self, run_id: RunId, key: str = "") -> _Record:
        """Return a record that is known to exist."""
        record = self.get(run_id, key)
        assert record is not None, f"run {run_id} has no record {key!r} in {self._name}"
        return record

    def get_as(self, kind: type[_Kind], run_id: RunId, key: str = "") -> _Kind | None:
        """Return a record of one class, from a table that holds several classes."""
        record = self.get(run_id, key)
        return record if isinstance(record, kind) else None

    def page(self, run_id: RunId, first: str, limit: int) -> Iterator[_Record]:
        """Up to ``limit`` records of a run in key order, starting at the key ``first``."""
        older = partial(self._rows.page, self._name, (run_id,), first)
        rows = merged_page(older, self._changed.items(), (run_id, first), limit)
        return (records.decode(row[-1]) for row in rows)

    def put(self, run_id: RunId, key: str, record: _Record) -> None:
        data = records.encode(record)
        self._changed[run_id, key] = (data,)
        self._journal.fold(data)

    def delete(self, run_id: RunId, key: str = "") -> None:
        self._changed[run_id, key] = None

    def take_writes(self) -> Iterator[RowWrite]:
        for key, values in self._changed.items():
            yield RowWrite(self._name, key, values)
        self._changed.clear()


class ResidentRecords(Generic[_Record]):
    """A group's records in a ``ResidentTable``. A record that is deleted before the next
    ``take_writes`` never becomes a row.

    Attributes:
        by_run: the records of the runs that have any, read-only. Sort them before emitting them.
    """

    def __init__(self, name: str) -> None:
        self._name: Final = name
        # The records that have changed since ``take_writes``, and whether each had a row then.
        self._had_row: Final[dict[tuple[RunId, str], bool]] = {}
        self.by_run: Final[dict[RunId, dict[str, _Record]]] = {}

    def count(self) -> int:
        """The number of records of all runs."""
        return sum(map(len, self.by_run.values()))

    def of(self, run_id: RunId) -> Mapping[str, _Record]:
        """The records of a run, by key."""
        return self.by_run.get(run_id, _NOTHING)

    def get(self, run_id: RunId, key: str = "") -> _Record | None:
        """Return a record, or None if it does not exist."""
        return self.of(run_id).get(key)

    def put(self, run_id: RunId, key: str, record: _Record) -> None:
        by_key = self.by_run.setdefault(run_id, {})
        self._had_row.setdefault((run_id, key), key in by_key)
        by_key[key] = record

    def delete(self, run_id: RunId, key: str = "") -> None:
        """Delete a record, if it exists."""
        by_key = self.by_run.get(run_id)
        if by_key is not None and by_key.pop(key, None) is not None:
            self._had_row.setdefault((run_id, key), True)
            if not by_key:
                del self.by_run[run_id]

    def clear(self, run_id: RunId) -> None:
        """Delete all records of a run."""
        for key in sorted(self.of(run_id)):
            self.delete(run_id, key)

    def load(self, run_id: RunId, key: str, data: bytes) -> None:
        """Load a stored row into memory."""
        self.by_run.setdefault(run_id, {})[key] = records.decode(data)

    def take_writes(self) -> Iterator[RowWrite]:
        for key, had_row in self._had_row.items():
            record = self.get(*key)
            if record is not None:
                yield RowWrite(self._name, key, (records.encode(record),))
            elif had_row:
                yield RowWrite(self._name, key, None)
        self._had_row.clear()


class RunRecords:
    """A group's records in all declared tables.

    Attributes:
        resident: the resident tables by name, for restoring their rows.
        tally: event counts since the metrics last collected them. They are not replicated state.
    """

    def __init__(self, rows: RowReader, journal: HistoryJournal) -> None:
        self.tally: Final[defaultdict[tuple[str, ...], int]] = defaultdict(int)
        self.resident: Final = {name: ResidentRecords[object](name) for name in resident_tables()}
        self._stored: Final = {
            table.name: StoredRecords[object](table.name, rows, journal)
            for table in all_tables()
            if isinstance(_declared.get(table.name), StoredTable)
        }

    @overload
    def table(self, declared: ResidentTable[_Record]) -> ResidentRecords[_Record]: ...

    @overload
    def table(self, declared: StoredTable[_Record]) -> StoredRecords[_Record]: ...

    def table(self, declared: _RecordTable) -> object:
        """Return this group's records in a declared table."""
        tables = self.resident if isinstance(declared, ResidentTable) else self._stored
        return tables[declared.name]

    def close(self, run_id: RunId) -> None:
        """Delete the resident records of a run that has closed."""
        for table in self.resident.values():
            if run_id in table.by_run:
                table.clear(run_id)

    def unload(self, run_id: RunId) -> None:
        """Remove a run's records from memory. Their rows must have been taken."""
        for table in self.resident.values():
            table.by_run.pop(run_id, None)

    def take_writes(self) -> Iterator[RowWrite]:
        for resident in self.resident.values():
            yield from resident.take_writes()
        for stored in self._stored.values():
            yield from stored.take_writes()

    def digestible(self, run_id: RunId) -> list[tuple[str, str, bytes]]:
        """Plain values that are equal exactly if the resident records of a run are equal."""
        return [
            (name, key, records.encode(record))
            for name, table in self.resident.items()
            for key, record in sorted(table.of(run_id).items())
        ]
