"""Replicated settings that an operator can change. They are the same on every node."""

from collections.abc import Iterable
from typing import Any, Final

import attrs

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record, since
from flowactor.levels import MACHINES, NEW_MACHINES_WAIT

VALUE_MAX: Final = 1_000_000
"""No setting needs more. It keeps sums of settings within the integers of SQLite."""
AUTOMATIC: Final = -1
"""The value of ``failures`` with which it follows from the number of machines."""
# The settings of the older planner. Changing one may keep it in use (``plans_by_machines``).
_SIZES: Final = (
    "group_size_target",
    "group_size_min",
    "group_size_max",
    "split_size",
    "drain_threshold_thousandths",
    "shared",
)


@record(400)
@frozen
class Settings:
    """How the cluster places its nodes and groups. All sizes are numbers of nodes in a group.

    Attributes:
        failures: how many machines the cluster should be able to lose. It decides how many replicas
            each group has.
        replace_after_seconds: a node that is silent for this long is replaced. 0 means never.
        new_group_after_seconds: how long a machine that has joined waits before a group is created
            for it.
        automatic: with 0, the cluster only replaces nodes that leave or die.
        balanced: with 1, hash slots are spread evenly over the groups.
        slots_per_move: balancing and draining move at most this many hash slots at once, and fewer
            if they hold more than 500 runs.
        group_count_min: the cluster keeps at least this many active groups.
        management_voters_max: the management group has at most this many voters, unless
            ``failures`` is set and needs more.
        group_size_target: groups are filled up to this number of nodes.
        group_size_min: a smaller group takes a node from a group that is above the target.
        group_size_max: a group of this size is split.
        split_size: this many nodes form the new group in a split.
        drain_threshold_thousandths: a group is drained if there are more groups than this per 1,000
            replicas.
        shared: with 1, a node may be in several groups, so that each can reach its target size.
            This is unrelated to ``NodeConfig(shared=True)``.
    """

    group_size_target: int = 3
    group_size_min: int = 2
    group_size_max: int = 6
    split_size: int = 3
    drain_threshold_thousandths: int = 500
    group_count_min: int = 1
    shared: bool = True
    automatic: bool = True
    balanced: bool = True
    slots_per_move: int = 32
    replace_after_seconds: int = 300
    management_voters_max: int = 5
    failures: int = since(MACHINES, default=AUTOMATIC)
    new_group_after_seconds: int = since(NEW_MACHINES_WAIT, default=600)

    @property
    def has_own_sizes(self) -> bool:
        """True if an operator has chosen how large groups are."""
        usual = Settings()
        return any(getattr(self, name) != getattr(usual, name) for name in _SIZES)

    @property
    def has_own_target(self) -> bool:
        """True if an operator has chosen the number of replicas with ``group_size_target``."""
        return self.group_size_target != Settings().group_size_target

    def problem(self) -> str:
        """Return why these settings cannot work together, or an empty string."""
        for field in attrs.fields(type(self)):
            value = getattr(self, field.name)
            # Defaults are exempt, because ``AUTOMATIC`` is negative.
            if value != field.default and not 0 <= value <= VALUE_MAX:
                return f"{field.name} must be from 0 to {VALUE_MAX}"
        if not 1 <= self.group_size_min <= self.group_size_target < self.group_size_max:
            # Otherwise a group would be filled, split and filled again, forever.
            return "1 <= group_size_min <= group_size_target < group_size_max must hold"
        if not self.group_size_min <= self.split_size <= self.group_size_max - self.group_size_min:
            return "both parts of a split must have at least group_size_min nodes: set split_size"
        if self.group_count_min < 1 or self.slots_per_move < 1 or self.management_voters_max < 1:
            return "group_count_min, slots_per_move and management_voters_max must be at least 1"
        return ""


def change_settings(
    settings: Settings, changes: Iterable[tuple[str, int]], level: int
) -> Settings | str:
    """Return the settings with these (name, value) changes, or a string that says what is wrong.

    Booleans are given as 0 and 1. Both ``group_size_target`` and ``failures`` determine the number
    of replicas, so setting only a custom target resets ``failures`` to ``AUTOMATIC``.
    """
    kinds = {field.name: type(getattr(settings, field.name)) for field in attrs.fields(Settings)}
    if level < MACHINES:
        del kinds["failures"]
    if level < NEW_MACHINES_WAIT:
        del kinds["new_group_after_seconds"]
    changed: dict[str, Any] = {}
    for name, value in changes:
        if name not in kinds:
            return f"there is no setting {name!r:.80}; there are: {', '.join(kinds)}"
        if kinds[name] is bool and value not in (0, 1):
            return f"{name} is 0 (no) or 1 (yes), not {value}"
        changed[name] = kinds[name](value)
    result = attrs.evolve(settings, **changed)
    if result.has_own_target and "group_size_target" in changed and "failures" not in changed:
        result = attrs.evolve(result, failures=AUTOMATIC)
    return result.problem() or result
