"""Access to rows that are read on demand and are not kept in memory."""

from typing import Any, Final

from flowactor.codec.records import encode_plain
from flowactor.machine.history import HistoryJournal
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.ports import RowWrite


class ChainedRows:
    """Adds every write to the digest chain, so replicas can be compared without reading rows.

    The chain is a running hash that ``HistoryJournal`` keeps. Replicas that have made the same
    writes in the same order have the same hash.
    """

    def __init__(self, rows: RowOverlay, journal: HistoryJournal) -> None:
        self.get: Final = rows.get
        self.scan: Final = rows.scan
        self._rows: Final = rows
        self._journal: Final = journal

    def put(self, table: str, key: tuple[Any, ...], values: tuple[Any, ...] | None) -> None:
        """Write a row; None deletes it."""
        self._rows.add((RowWrite(table, key, values),))
        self._journal.fold(encode_plain((table, *key, *(values or ()))))
