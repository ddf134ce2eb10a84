"""Tracks which hash slots a group serves.

When a slot moves, it goes from ``SERVED`` through ``LEAVING`` to ``AWAY`` in the source group, and
from ``AWAY`` through ``ARRIVING`` to ``SERVED`` in the target group.

The slot is checked when an operation is applied, so a router with outdated information cannot start
a run in two groups or change a variable that has moved.
"""

import enum
from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.identity import GroupId, Slot, slot_of
from flowactor.limits import SLOTS
from flowactor.machine.replies import Moved
from flowactor.machine.rows.schema import declare_table
from flowactor.ports import RowReader, RowWrite

NOBODY: Final = GroupId(0)
ALL_SLOTS: Final = tuple(map(Slot, range(SLOTS)))

SLOT_RANGES: Final = declare_table(
    "slots",
    (("first", "INTEGER"),),
    (("last", "INTEGER"), ("state", "TEXT"), ("move", "INTEGER"), ("group_id", "INTEGER")),
    order=5,
)


class SlotState(enum.Enum):
    """The state of a slot in one group.

    ``LEAVING`` slots are frozen, ``ARRIVING`` slots are incomplete. The group has their rows but
    does not serve them. The rows of ``AWAY`` slots are deleted, or will be.
    """

    SERVED = "served"
    LEAVING = "leaving"
    ARRIVING = "arriving"
    AWAY = "away"


_SHOWN: Final = (SlotState.SERVED, SlotState.LEAVING)


@frozen
class SlotPlacement:
    """The state of a hash slot in one group. ``move`` is the number of the slot's latest move, and
    ``group`` is the target of that move. A ``group`` of 0 means unknown, or this group.
    """

    state: SlotState
    move: int = 0
    group: GroupId = NOBODY


class SlotPlacements:
    """The placement of every slot. A row is a range of slots with equal placement.

    Args:
        initial: the slots that a new group serves; ignored if there are rows.
    """

    serves_all: bool
    """True if the group serves every slot, which is the usual case and needs no look-up."""

    def __init__(self, rows: RowReader, initial: Iterable[Slot]) -> None:
        self._placements = [SlotPlacement(SlotState.AWAY)] * SLOTS
        stored = {Slot(first): tuple(values) for first, *values in rows.scan(SLOT_RANGES.name)}
        for first, (last, state, move, group) in stored.items():
            known = SlotPlacement(SlotState(state), move, GroupId(group))
            self._placements[first : last + 1] = [known] * (last + 1 - first)
        if not stored:
            self._fill(initial, SlotPlacement(SlotState.SERVED))
        # ``_stored`` has the rows as last written, and ``_ranges`` the rows as they should be now.
        # Both map the first slot of a range to (last slot, state, move, group).
        self._stored = stored
        self._update_ranges()

    def __getitem__(self, slot: Slot) -> SlotPlacement:
        return self._placements[slot]

    def put(self, slots: Iterable[Slot], placement: SlotPlacement) -> None:
        """Change the placement of these slots."""
        self._fill(slots, placement)
        self._update_ranges()

    def elsewhere(self, name: str) -> Moved | None:
        """The redirect for a workflow id or variable; None if this group serves its slot."""
        if self.serves_all:
            return None
        known = self._placements[slot_of(name)]
        if known.state is SlotState.SERVED:
            return None
        return Moved(known.group, known.move, under_way=known.state is not SlotState.AWAY)

    def served(self) -> tuple[tuple[int, int, int], ...]:
        """The ranges of served slots, in order: (first, last, their latest move)."""
        return tuple(
            (first, last, move)
            for first, (last, state, move, _) in self._ranges.items()
            if state == SlotState.SERVED.value
        )

    def which_served(self) -> list[bool]:
        """For each slot, whether this group serves it."""
        served = SlotState.SERVED
        return [known.state is served for known in self._placements]

    def shows(self, name: str) -> bool:
        """True if this group has the complete data of a workflow id or variable, served or
        frozen.
        """
        return self.serves_all or self._placements[slot_of(name)].state in _SHOWN

    def _fill(self, slots: Iterable[int], placement: SlotPlacement) -> None:
        for slot in slots:
            self._placements[slot] = placement

    def _update_ranges(self) -> None:
        self._ranges: dict[Slot, tuple[Any, ...]] = {}
        first = 0
        for known, equal in groupby(self._placements):
            last = first + len(list(equal)) - 1
            self._ranges[Slot(first)] = (last, known.state.value, known.move, known.group)
            first = last + 1
        self.serves_all = all(
            state == SlotState.SERVED.value for _, state, *_ in self._ranges.values()
        )

    def take_writes(self) -> Iterator[RowWrite]:
        if self._stored == self._ranges:
            return
        for first in sorted(self._stored.keys() | self._ranges.keys()):
            values = self._ranges.get(first)
            if self._stored.get(first) != values:
                yield RowWrite(SLOT_RANGES.name, (first,), values)
        self._stored = self._ranges

    def digestible(self) -> list[Any]:
        """Plain values that are equal exactly if the placements are equal."""
        return list(self._ranges.items())
