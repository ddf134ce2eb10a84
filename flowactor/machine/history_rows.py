"""Reads and cuts histories while an entry is applied. Row 1, which opened the run, is never cut."""

from collections.abc import Iterator

from attrs import frozen

from flowactor.codec import records
from flowactor.identity import RunId
from flowactor.machine.history import Held, HistoryRecord, Journal
from flowactor.machine.row_overlay import RowOverlay
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite

__all__ = ["HistoryRows"]


@frozen
class HistoryRows:
    """All history rows, including those that are still in the journal."""

    _overlay: RowOverlay
    _journal: Journal

    def _rows(self) -> RowOverlay:
        self._overlay.add(self._journal.take_rows())
        return self._overlay

    def first(self, run_id: RunId) -> int:
        """The number of the row that follows row 1."""
        number: int = self._rows().page("history", (run_id,), 2, 1)[0][1]
        return number

    def newest_first(self, run: RunState) -> Iterator[HistoryRecord]:
        """The rows back to the last cut."""
        rows, number = self._rows(), run.history_length
        while row := rows.get("history", (run.run_id, number)):
            yield records.decode(row[-1])
            number -= 1

    def delayed_timeout_ns(self, run_id: RunId) -> int:
        """The time-out of a run whose history begins with a delay; else 0."""
        rows = [self._rows().get("history", (run_id, number)) for number in (1, 3)]
        opened, held = (records.decode(row[-1]) if row else None for row in rows)
        if opened and isinstance(held, Held) and held.until_ns:
            return int(opened.deadline_ns - held.until_ns)
        return 0

    def forget(self, run_id: RunId, numbers: range) -> None:
        """Delete rows."""
        self._rows().add(RowWrite("history", (run_id, number), None) for number in numbers)
