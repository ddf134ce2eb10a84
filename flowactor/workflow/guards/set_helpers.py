"""The functions that rewritten code calls wherever it may use the order of a set.

Python's order of a set differs between processes, which would break replays. So workflow code is
recompiled: ``for x in team`` becomes ``for x in ordered(team)``, ``f"{team}"`` uses
``shown(team)``, and ``team.pop()`` becomes ``pop_of(team)()``.

Each helper returns quickly for other values, and chooses the rules for sets by the run's level.
Its parameter ``level`` is the level from which the calling function orders its sets. In runs that
began below that level, and outside workflow code, sets keep Python's order.
"""

from collections.abc import Callable
from typing import Any, Protocol

from flowactor.levels import ONLY_SET_ORDER, SETS_IN_ORDER
from flowactor.workflow.engine.context import ACTIVE
from flowactor.workflow.guards import old_ordered_sets, ordered_sets
from flowactor.workflow.guards.ordered_sets import SETS, SHOWN, Pattern


class _Rules(Protocol):
    """The modules ``ordered_sets`` and ``old_ordered_sets``."""

    def ordered(self, value: Any, caller: Any) -> Any: ...
    def method(self, function: Any, iterated: tuple[int, ...], is_path: bool) -> Any: ...
    def added(self, value: Any, target: Any) -> Any: ...
    def shown(self, value: Any, caller: Any) -> Any: ...
    def pop_of(self, value: set[Any]) -> Callable[..., Any]: ...


def _rules(level: int) -> _Rules | None:
    """The rules of the calling run, or None if it keeps Python's order."""
    scheduler = ACTIVE.scheduler
    if scheduler is None or scheduler.level < level:
        return None
    if scheduler.level < ONLY_SET_ORDER:
        return old_ordered_sets
    return ordered_sets


def ordered(value: Any, caller: Any = list, level: int = SETS_IN_ORDER) -> Any:
    """Return the object to iterate over.

    ``caller`` is the function that receives it. ``list`` also stands for syntax such as ``for``,
    which certainly iterates.
    """
    if issubclass(type(value), SETS) and (rules := _rules(level)):
        return rules.ordered(value, caller)
    return value


def method(
    function: Any, iterated: tuple[int, ...], is_path: bool, level: int = SETS_IN_ORDER
) -> Any:
    """The function to call for ``names.extend(team)``, given ``names.extend``.

    Args:
        function: what the code calls.
        iterated: the positions of the arguments that it may iterate over. Positions after a starred
            argument count from the end.
        is_path: the code names it without a call or a subscript. Only older runs use this.
        level: runs that started below this level keep Python's order.
    """
    rules = _rules(level)
    return rules.method(function, iterated, is_path) if rules else function


def added(value: Any, target: Any, level: int = SETS_IN_ORDER) -> Any:
    """The right side of ``target += value``."""
    if issubclass(type(value), SETS) and (rules := _rules(level)):
        return rules.added(value, target)
    return value


def shown(value: Any, caller: Any = str, level: int = SETS_IN_ORDER) -> Any:
    """The object to format. ``caller`` is the function that receives it."""
    if (type(value) in SHOWN or issubclass(type(value), SETS)) and (rules := _rules(level)):
        return rules.shown(value, caller)
    return value


def pop_of(value: Any, level: int = SETS_IN_ORDER) -> Callable[..., Any]:
    """The method ``pop`` of ``value``. For a set, it removes the elements in a fixed order."""
    pop: Callable[..., Any] = value.pop
    if issubclass(type(value), set) and (rules := _rules(level)) and value:
        return rules.pop_of(value)
    return pop


def unpacked(value: Any, pattern: Pattern) -> Any:
    """The object to unpack into targets, of which some are unpacked further."""
    return ordered_sets.unpacked(value, pattern) if _rules(ONLY_SET_ORDER) else value


def each_unpacked(items: Any, pattern: Pattern) -> Any:
    """The object to iterate over in ``for a, b in items``."""
    return ordered_sets.each_unpacked(items, pattern) if _rules(ONLY_SET_ORDER) else items


def interpolated(value: Any) -> Any:
    """The right side of ``"..." % value``."""
    return shown(value, str, ONLY_SET_ORDER)
