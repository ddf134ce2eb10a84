"""Stores the holds of open runs. Since level 4."""

from typing import Final

from flowactor.identity import RunId
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.state import Hold

HOLDS: Final = ResidentTable[Hold]("holds", order=28)
"""A run has at most one record. Its key tells a search whether the run is paused."""


class Holds:
    """The holds of a group's open runs."""

    def __init__(self, records: RunRecords) -> None:
        self._table: Final = records.table(HOLDS)

    def of(self, run_id: RunId) -> Hold | None:
        """The hold of an open run, if it has one."""
        held = self._table.by_run.get(run_id)
        return None if held is None else next(iter(held.values()))

    def replace(self, run_id: RunId, hold: Hold | None) -> None:
        """Store a hold. Rules call ``LiveState.set_hold``, which also updates the due queue."""
        self._table.clear(run_id)
        if hold is not None:
            self._table.put(run_id, "pause" if hold.paused else "delay", hold)
