"""Checks that no hash slot is ever served by two groups at once.

At the end of a simulation, each group must also serve exactly the slots that the management group
has assigned to it.
"""

from collections.abc import Iterable
from typing import Final

from flowactor.identity import GroupId, Slot
from flowactor.limits import SLOTS
from flowactor.machine import Machine, SlotMigration, SlotState
from flowactor.simulation.failure import CheckFailed

_ALL_SLOTS: Final = tuple(map(Slot, range(SLOTS)))


class SlotsChecker:
    """The slots that each execution group serves, according to the newest entry applied by any
    node.

    During a migration, the checker sees what one group does before the other group reacts to it. So
    the newest states of all groups form a consistent view.
    """

    def __init__(self) -> None:
        # For each group: its highest applied index, and its migrations and slots at that index.
        self._newest: Final[dict[GroupId, int]] = {}
        self._moves: Final[dict[GroupId, dict[int, SlotMigration]]] = {}
        self._served: Final[dict[GroupId, frozenset[Slot]]] = {}

    def applied(self, group: GroupId, index: int, machine: Machine) -> None:
        """A node has applied an entry."""
        if index <= self._newest.get(group, 0):
            return
        self._newest[group] = index
        moves = dict(machine.moves)
        if self._moves.get(group) == moves:
            return  # served slots only change with the migrations in progress
        self._moves[group] = moves
        placement = machine.placement
        serving = SlotState.SERVED
        served = frozenset([slot for slot in _ALL_SLOTS if placement(slot).state is serving])
        self.serves(group, served)

    def served(self, group: GroupId) -> frozenset[Slot]:
        """The slots that a group serves."""
        return self._served[group]

    def serves(self, group: GroupId, served: frozenset[Slot]) -> None:
        """From now on the group serves these slots."""
        if self._served.get(group) is served:
            return
        self._served[group] = served
        for other, theirs in self._served.items():
            if other != group and (twice := served & theirs):
                both = f"groups {min(group, other)} and {max(group, other)}"
                raise CheckFailed("slots", f"slot {min(twice)} is served by {both}")

    def misplaced(self, group: GroupId, slots: Iterable[Slot]) -> str:
        """Describe how the group's slots differ from ``slots``, or return "" if they are equal."""
        wanted = frozenset(slots)
        served = self._served.get(group, frozenset())
        if missing := wanted - served:
            return f"group {group} does not serve slot {min(missing)}, but should"
        if more := served - wanted:
            return f"group {group} serves slot {min(more)}, but should not"
        return ""
