"""Stores the replicated variables of runs. They stay readable after their run has closed."""

from collections.abc import Iterator
from typing import Any, Final

from flowactor.identity import RunId
from flowactor.machine.rows.schema import RUN_ID, declare_table
from flowactor.machine.runs.part import RunLookup
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite

RUN_VARIABLES: Final = declare_table(
    "run_variables", (RUN_ID, ("name", "TEXT")), (("value", "BLOB"),), order=60
)


class RunVariables:
    """The variables of a group's runs. Implements ``RunPart``."""

    table: Final = RUN_VARIABLES

    def __init__(self) -> None:
        self._changed: Final[dict[tuple[RunId, str], None]] = {}

    def set(self, run: RunState, name: str, value: bytes) -> None:
        run.variables[name] = value
        self._changed[run.run_id, name] = None

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        _, name, value = row
        run.variables[name] = value

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        for run_id, name in self._changed:
            yield RowWrite(RUN_VARIABLES.name, (run_id, name), (run_of(run_id).variables[name],))
        self._changed.clear()

    def digestible(self, run: RunState) -> list[object]:
        return [sorted(run.variables.items())]
