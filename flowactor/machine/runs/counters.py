"""Counts how often a run could not end, and how often it may have crashed a node. Since level 2.

``RefusedEnds`` counts how often the run could not end because new signals had arrived. At a limit,
further signals must wait, so that they cannot keep the run open forever.

``Suspicion`` rises when a node's process dies while the run's code is executing. It identifies a
run that keeps crashing nodes (see ``limits.SUSPICION_MAX``).

A counter at 0 has no row and is left out of the digest. Groups at level 1 therefore have the same
rows and digests as in the first release.

A ``RunPart`` loads, writes and digests one field of ``RunState``. Change these counters only with
``set``, or the change gets no row.
"""

from collections.abc import Iterator
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import RunId
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.machine.runs.part import RunLookup
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite

REFUSED_ENDS: Final = declare_table("refused_ends", (RUN_ID,), (("count", "INTEGER"),), order=23)
SUSPICION: Final = declare_table("suspicion", (RUN_ID,), (("count", "INTEGER"),), order=24)


@record(2100)
@frozen
class Retrial:
    """A suspect's priority after another crash. Since level 10.

    After a crash, the suspected runs resume one after another. If the process dies again, the run
    that resumed last gets this record. ``number`` counts such crashes among these suspects, and the
    run with the highest number resumes first next time.
    """

    number: int


RETRIALS: Final = ResidentTable[Retrial]("retrials")


class RefusedEnds:
    """How often in a row a run could not end because signals waited. Implements ``RunPart``."""

    table: Final = REFUSED_ENDS

    def __init__(self) -> None:
        self._changed: Final[dict[RunId, None]] = {}

    def set(self, run: RunState, count: int) -> None:
        if run.refused_ends != count:
            run.refused_ends = count
            self._changed[run.run_id] = None

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        _, run.refused_ends = row

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        for run_id in self._changed:
            count = run_of(run_id).refused_ends
            yield RowWrite(REFUSED_ENDS.name, (run_id,), (count,) if count else None)
        self._changed.clear()

    def digestible(self, run: RunState) -> list[object]:
        return [run.refused_ends] if run.refused_ends else []


class Suspicion:
    """The strength of the suspicion that a run kills node processes. Implements ``RunPart``."""

    table: Final = SUSPICION

    def __init__(self, records: RunRecords) -> None:
        self._retrials: Final = records.table(RETRIALS)
        self._changed: Final[dict[RunId, None]] = {}

    def set(self, run: RunState, count: int) -> None:
        if run.suspicion != count:
            if count < run.suspicion:
                self._retrials.delete(run.run_id)
            run.suspicion = count
            self._changed[run.run_id] = None

    def retrial_of(self, run: RunState) -> int:
        """The number of the run's ``Retrial``, or 0."""
        retrial = self._retrials.get(run.run_id)
        return 0 if retrial is None else retrial.number

    def order_retrial(self, run: RunState, number: int) -> None:
        """Store a ``Retrial`` until the run's suspicion falls."""
        if number > self.retrial_of(run):
            self._retrials.put(run.run_id, "", Retrial(number))

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        _, run.suspicion = row

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        for run_id in self._changed:
            count = run_of(run_id).suspicion
            yield RowWrite(SUSPICION.name, (run_id,), (count,) if count else None)
        self._changed.clear()

    def digestible(self, run: RunState) -> list[object]:
        return [("suspicion", run.suspicion)] if run.suspicion else []
