"""Assigns overlapping spans to rows: each takes the first row that is free when it begins."""

from typing import Final


class Rows:
    """The rows of one lane, filled in order of time.

    Args:
        most: maximum number of rows. If none is free, spans share the last.
    """

    def __init__(self, most: int) -> None:
        self._most: Final = most
        # For each row, when its last span ended, or None while it is occupied.
        self._free_from: Final[list[int | None]] = []

    def __len__(self) -> int:
        return len(self._free_from)

    def take(self, at_ns: int) -> int:
        """Assign a row to a span that begins now. Call ``leave`` when it ends."""
        for row, free in enumerate(self._free_from):
            if free is not None and free <= at_ns:
                self._free_from[row] = None
                return row
        if len(self._free_from) < self._most:
            self._free_from.append(None)
            return len(self._free_from) - 1
        return self._most - 1

    def leave(self, row: int, at_ns: int) -> None:
        """The span in this row has ended."""
        self._free_from[row] = at_ns
