"""The interface of a part of a run whose values live in the fields of ``RunState``.

For example, ``Timers`` manages ``RunState.timers`` for all runs of a group. It changes that field,
remembers which rows must be written, and fills the field when a run is loaded.
"""

from collections.abc import Callable, Iterator
from typing import Any, Protocol

from flowactor.identity import RunId
from flowactor.machine.state import RunState
from flowactor.ports import RowWrite, Table

RunLookup = Callable[[RunId], RunState]
"""Returns a run that is in memory: open, frozen, or closed since the last ``take_writes``."""


class RunPart(Protocol):
    """State on the hot path of steps. All other run state uses ``rows.run_records``."""

    @property
    def table(self) -> Table:
        """The table that stores the part. Its key begins with the run id."""

    def load(self, run: RunState, row: tuple[Any, ...]) -> None:
        """Add a stored row to a run."""

    def take_writes(self, run_of: RunLookup) -> Iterator[RowWrite]:
        """Return the rows that changed since the last call, with their current values."""

    def digestible(self, run: RunState) -> list[object]:
        """Plain values that are equal exactly if this part of two runs is equal."""
