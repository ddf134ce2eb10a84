"""An index of the times at which the reminders of keyed actors are due.

There can be very many, so the index is a table sorted by hash slot and due time, and only the
earliest time of each slot is kept in memory. When that reminder is removed, the slot's next time is
read from the table.
"""

from bisect import bisect_left, insort
from typing import Final

from flowactor.identity import RunId, Slot
from flowactor.machine.migration.slots import SlotPlacements, SlotState
from flowactor.machine.rows.overlay import RowOverlay
from flowactor.machine.rows.schema import RUN_ID, SLOT, declare_table
from flowactor.ports import RowWrite, Table

REMINDERS: Final = declare_table(
    "reminders", (SLOT, ("due_ns", "INTEGER"), RUN_ID, ("name", "BLOB")), order=57
)


class Reminders:
    """The reminders of actors in the served hash slots, sorted by slot and due time. The expiries
    of closed runs and signal ids, and the wake-up times of dormant runs, use this class with
    another ``table``. A row is always ``(slot, due_ns, run id, key)``.

    Attributes:
        next_ns: when the next reminder falls due.
        in_order: the earliest time of each slot, sorted. Read-only.
    """

    def __init__(self, rows: RowOverlay, slots: SlotPlacements, table: Table = REMINDERS) -> None:
        self._table: Final = table.name
        self.next_ns: int | None = None
        self._rows: Final = rows
        self._slots: Final = slots
        self._earliest: Final[dict[Slot, int]] = {}
        self.in_order: Final[list[tuple[int, Slot]]] = []

    def load(self) -> None:
        """Read the earliest times. Called at startup and whenever the served hash slots change."""
        self._earliest.clear()
        self.in_order.clear()
        self.next_ns = None
        # ``page(table, prefix, start, limit)`` reads in key order, so this gets one row per slot.
        slot = Slot(-1)
        while rows := self._rows.page(self._table, (), slot + 1, 1):
            slot, due_ns, *_ = rows[0]
            if self._slots[slot].state is SlotState.SERVED:
                self._set_earliest(slot, due_ns)

    def _set_earliest(self, slot: Slot, due_ns: int | None) -> None:
        """Replace the earliest time of a slot. None means that it has no reminders left."""
        in_order = self.in_order
        if slot in self._earliest:
            del in_order[bisect_left(in_order, (self._earliest.pop(slot), slot))]
        if due_ns is not None:
            self._earliest[slot] = due_ns
            insort(in_order, (due_ns, slot))
        self.next_ns = in_order[0][0] if in_order else None

    def add(self, slot: Slot, due_ns: int, run_id: RunId, key: bytes) -> None:
        # All columns are in the key, so the values are empty. None would delete the row.
        self._rows.add((RowWrite(self._table, (slot, due_ns, run_id, key), ()),))
        if due_ns <= self._earliest.get(slot, due_ns):
            self._set_earliest(slot, due_ns)

    def discard(self, slot: Slot, due_ns: int, run_id: RunId, key: bytes) -> None:
        self._rows.add((RowWrite(self._table, (slot, due_ns, run_id, key), None),))
        if self._earliest.get(slot) == due_ns:
            later = self._rows.page(self._table, (slot,), due_ns, 1)
            self._set_earliest(slot, later[0][1] if later else None)

    def pop(self, now_ns: int) -> tuple[RunId, bytes] | None:
        """Remove the first reminder that is due, and return its actor and key."""
        if self.next_ns is None or self.next_ns > now_ns:
            return None
        _, slot = self.in_order[0]
        first, *later = self._rows.page(self._table, (slot,), self.next_ns, 2)
        self._rows.add((RowWrite(self._table, first, None),))
        self._set_earliest(slot, later[0][1] if later else None)
        *_, run_id, key = first
        return run_id, key
