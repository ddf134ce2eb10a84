"""Stores the timers that open runs are waiting for."""

from collections.abc import Iterator
from typing import Any, Final

from flowactor.identity import RunId, TimerKey
from flowactor.machine.execution.timers import DueKind, DueQueue
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.machine.rows.tables import INTEGER_MAX, pack_key, unpack_key
from flowactor.machine.runs.part import RunLookup
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite

TIMERS: Final = declare_table(
    "timers", (RUN_ID, ("timer", "BLOB")), (("due_ns", "INTEGER"),), order=55
)


class Timers:
    """The timers of a group's runs. Implements ``RunPart``."""

    table: Final = TIMERS

    def __init__(self, due: DueQueue) -> None:
        self._due: Final = due
        # The timers that have changed since the last ``take_writes``, and whether each had a row
        # then. A timer that is armed and disarmed in between needs no write at all.
        self._had_row: Final[dict[tuple[RunId, TimerKey], bool]] = {}

    def arm(self, run: RunState, key: TimerKey, due_ns: int) -> None:
        due_ns = min(due_ns, INTEGER_MAX)
        self._had_row.setdefault((run.run_id, key), False)
        run.timers[key] = due_ns
        self._due.add((due_ns, run.run_id, DueKind.TIMER, key))

    def disarm(self, run: RunState, key: TimerKey) -> None:
        """Cancel a timer, if it is armed."""
        due_ns = run.timers.pop(key, None)
        if due_ns is not None:
            self._had_row.setdefault((run.run_id, key), True)
            self._due.discard((due_ns, run.run_id, DueKind.TIMER, key))

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        _, key, due_ns = row
        run.timers[unpack_key(key)] = due_ns

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        for (run_id, key), had_row in self._had_row.items():
            due_ns = run_of(run_id).timers.get(key)
            if due_ns is not None or had_row:
                values = None if due_ns is None else (due_ns,)
                yield RowWrite(TIMERS.name, (run_id, pack_key(key)), values)
        self._had_row.clear()

    def digestible(self, run: RunState) -> list[object]:
        return [sorted(run.timers.items())]
