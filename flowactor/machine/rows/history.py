"""Reads and truncates histories while a log entry is applied.

A run that continues as new no longer needs its history. Deleting a long history in one log entry
would block the group, so its rows are hidden at once and deleted in batches. For a history of 5,000
rows:

1. ``cut`` declares rows 2 to 5,000 *obsolete*. Row 1, which opened the run, is always kept.
2. It stores 5,001 in ``HISTORY_STARTS``, so readers jump from row 1 to row 5,001.
3. Later entries call ``sweep``, which deletes the obsolete rows from the oldest on.

A row may refer to a large value in an earlier row instead of repeating it
(``values.shared_values``). The functions with "whole" in their names put such values back.

A row's key is (run id, row number), and its last column is the encoded record. ``scan`` and
``page`` return the key followed by the other columns, while ``get`` leaves the key out.
"""

from collections.abc import Iterator, Mapping
from functools import partial
from typing import Any, Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import StartInput
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.machine.events import RunStarted
from flowactor.machine.history import HISTORY, Arrived, Held, HistoryJournal, HistoryRecord
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.run_records import ResidentTable, RunRecords, StoredTable
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.machine.state import RunState
from flowactor.machine.values.shared_values import restored
from flowactor.ports import RowReader, RowWrite

HISTORY_STARTS: Final = declare_table(
    "history_starts", (RUN_ID, ("name", "TEXT")), (("first", "INTEGER"),), order=54
)


def history_start(rows: RowReader, run_id: RunId) -> int:
    """The first visible row after row 1. The rows in between are obsolete."""
    values = rows.get(HISTORY_STARTS.name, (run_id, ""))
    first: int = values[0] if values else 2
    return first


def kept_rows(rows: RowReader, run_id: RunId) -> list[tuple[Any, ...]]:
    """All rows of a history, except the obsolete ones, with their shared values in place."""
    obsolete = range(2, history_start(rows, run_id))
    all_rows = rows.scan(HISTORY.name, (run_id,))
    return [whole_row(rows, row) for row in all_rows if row[1] not in obsolete]


def whole_row(rows: RowReader, row: tuple[Any, ...]) -> tuple[Any, ...]:
    """A history row with its shared values in place. Its data is None if they were deleted."""
    run_id, stored_data = row[0], row[-1]
    data = restored(stored_data, partial(_stored, rows, run_id))
    return row if data is stored_data else (*row[:-1], data)


def _stored(rows: RowReader, run_id: RunId, number: int) -> bytes | None:
    values = rows.get(HISTORY.name, (run_id, number))
    return None if values is None else values[-1]


def first_input(rows: RowReader, run_id: RunId) -> bytes | None:
    """The earliest arguments of a run that are still stored."""
    found = FIRST_INPUT.read(rows, run_id) or _started(rows, run_id)
    return None if found is None else found.arguments


def _started(rows: RowReader, run_id: RunId) -> RunStarted | None:
    page = rows.page(HISTORY.name, (run_id,), history_start(rows, run_id), 1)
    entry = records.decode(page[0][-1]) if page else None
    event = entry.event if isinstance(entry, Arrived) else None
    return event if isinstance(event, RunStarted) else None


@record(975)
@frozen
class FirstInput:
    """The arguments of a run before it first continued as new. Since level 6."""

    arguments: StartInput


@record(832)
@frozen
class OldHistory:
    """The obsolete rows of an open run, from ``first`` up to ``stop``. Since level 5."""

    first: int
    stop: int


OLD_HISTORIES: Final = ResidentTable[OldHistory]("old_histories", order=32)
FIRST_INPUT: Final = StoredTable[FirstInput]("first_inputs", order=46)


class HistoryRows:
    """All history rows, including the rows that are still in the journal, the buffer to which new
    rows are appended.

    Attributes:
        old: its keys are the open runs that have obsolete rows. Read-only.
    """

    def __init__(self, overlay: RowOverlay, journal: HistoryJournal, tables: RunRecords) -> None:
        self._overlay: Final = overlay
        self._journal: Final = journal
        self._old: Final = tables.table(OLD_HISTORIES)
        self._first_inputs: Final = tables.table(FIRST_INPUT)
        self.old: Final[Mapping[RunId, object]] = self._old.by_run

    def _rows(self) -> RowOverlay:
        """Return a reader that also sees the rows that were just appended to the journal."""
        self._overlay.add(self._journal.take_rows())
        return self._overlay

    def first(self, run_id: RunId) -> int:
        """Return the number of the first stored row after row 1, even if that row is obsolete."""
        number: int = self._rows().page(HISTORY.name, (run_id,), start=2, limit=1)[0][1]
        return number

    def stored(self, run_id: RunId, number: int) -> bytes | None:
        """The stored bytes of a row, if it exists."""
        return _stored(self._rows(), run_id, number)

    def whole(self, run_id: RunId, number: int) -> bytes | None:
        """The encoded record of a row with its shared values in place, if it exists."""
        data = self.stored(run_id, number)
        return data and restored(data, partial(self.stored, run_id))

    def first_visible(self, run_id: RunId) -> int:
        """Like ``first``, for the rows that are not obsolete."""
        return max(self.first(run_id), history_start(self._rows(), run_id))

    def started(self, run_id: RunId) -> RunStarted | None:
        """The first event of a workflow's current history. Only an imported run can lack it."""
        return _started(self._rows(), run_id)

    def keep_first_input(self, run_id: RunId, started: RunStarted) -> None:
        """Save the input of the history that is about to be truncated, if it is the run's first."""
        # ``position`` counts the activations of earlier histories.
        if not started.position:
            self._first_inputs.put(run_id, "", FirstInput(started.arguments))

    def change_version(self, run: RunState) -> None:
        """Write the run's new version into row 1, where exports, replays and forks read it."""
        rows = self._rows()
        key = (run.run_id, 1)
        row = rows.get(HISTORY.name, key)
        assert row is not None, "row 1 is never cut"
        opened = evolve(records.decode(row[-1]), version=run.version)
        rows.add((RowWrite(HISTORY.name, key, (*row[:-1], records.encode(opened))),))

    def newest_first(self, run: RunState) -> Iterator[HistoryRecord]:
        """Iterate backwards over the history, as far as the last truncation."""
        rows = self._rows()
        number = run.history_length
        first = history_start(rows, run.run_id)
        while number >= first and (row := rows.get(HISTORY.name, (run.run_id, number))):
            # The row number can be left out: ``whole_row`` reads only the first and last columns.
            yield records.decode(whole_row(rows, (run.run_id, *row))[-1])
            number -= 1

    def first_deadline_ns(self, run_id: RunId) -> int:
        """The deadline with which a run was opened, or 0 if it had none."""
        row = self._rows().get(HISTORY.name, (run_id, 1))
        return int(records.decode(row[-1]).deadline_ns) if row else 0

    def delayed_timeout_ns(self, run_id: RunId) -> int:
        """The timeout of a run whose history begins with a delay, or 0 for any other run."""
        # A delayed run's history begins with Opened, the arrival of RunStarted, and Held.
        rows = [self._rows().get(HISTORY.name, (run_id, number)) for number in (1, 3)]
        opened, held = (records.decode(row[-1]) if row else None for row in rows)
        if opened and isinstance(held, Held) and held.until_ns:
            # The deadline is the end of the delay plus the timeout, so the run must have a
            # deadline.
            return int(opened.deadline_ns - held.until_ns)
        return 0

    def forget(self, run_id: RunId, numbers: range) -> None:
        """Delete the rows with these numbers."""
        self._rows().add(RowWrite(HISTORY.name, (run_id, number), None) for number in numbers)

    def cut(self, run: RunState, count: int) -> None:
        """Make all rows after row 1 obsolete, and delete the oldest ``count`` of them."""
        stop = run.history_length + 1
        self._old.put(run.run_id, "", OldHistory(self.first(run.run_id), stop))
        self.sweep(run.run_id, count)
        # If the first batch has deleted all obsolete rows, there is nothing to hide.
        if run.run_id in self.old:
            self._overlay.add((RowWrite(HISTORY_STARTS.name, (run.run_id, ""), (stop,)),))

    def sweep(self, run_id: RunId, count: int) -> int:
        """Delete up to ``count`` obsolete rows and return how many were deleted. The oldest rows go
        first, because migration and deletion expect a history to have a single gap.
        """
        old = self._old.of(run_id)[""]
        numbers = range(old.first, min(old.first + count, old.stop))
        self.forget(run_id, numbers)
        if numbers.stop < old.stop:
            self._old.put(run_id, "", OldHistory(numbers.stop, old.stop))
        else:
            self._old.delete(run_id, "")
        return len(numbers)
