"""Merges the updates that the nodes of a flow make to their shared context, in a fixed order.

A node can update fields of the context, and a field's *rule*, such as ``operator.add``, combines
the old value with the update. If branch 1 adds ``["b"]`` before branch 0 adds ``["a"]``, the field
still ends up as ``["a", "b"]``. Replays repeat these merges, so their order must not change.

A context field keeps the updates that an earlier branch may still precede, and merges them again if
one does. An update becomes permanent when no work before it is left.

Merging in log order would make results depend on the speed of the branches, so a field has to opt
in with ``in_log_order``. A merge rule never gets an object that may be merged again: ``isolated``
makes a deep copy. Runs that started below the feature level ``ISOLATED_NODES`` keep their shallower
copies, so that their replays get the same values.
"""

import copy
import operator
import typing
from bisect import bisect
from collections.abc import Callable, Iterable, Mapping
from itertools import chain
from typing import Any, Final

from attrs import frozen

from flowactor.errors import ConfigurationError, InvalidInput
from flowactor.levels import ISOLATED_NODES
from flowactor.library.annotations import shown
from flowactor.library.copies import isolated
from flowactor.workflow import has_level

Position = tuple[int, ...]
"""The position of a piece of work if everything ran one after another:
``(step, branch, step, ...)``. Later work has a higher position, and branches are in the order of
their values. See ``Positions``.
"""

Rule = Callable[[Any, Any], Any]

_COMMUTATIVE: Final = (operator.add, operator.mul, max, min)
"""Rules for integers that give the same result in any order."""
_CONTAINERS: Final = frozenset({list, dict, set})
_NOTHING: Final = object()
"""The value of a ``NotRequired`` field before its first update."""
_SETTLE_MIN: Final = 64
"""A field collects at least this many updates before it tries to make them permanent."""


@frozen
class Positions:
    """Gives work its position. Positions are compared as tuples.

    In a flow with one join, steps count in twos. The work at ``(0,)`` is followed by ``(2,)``. If
    that splits, its branches are ``(2, 0, 0)`` and ``(2, 1, 0)``. Their join is at ``(5,)``: the
    next step, 4, plus the number of the join.

    Attributes:
        joins: how many joins the flow has. Two of them may follow the same branches, so there is
            room for each between two steps.
    """

    joins: int

    def child(self, parent: Position, number: int, count: int) -> Position:
        """The position of the work that follows ``parent``. If ``count`` is more than 1, the work
        splits, and this is the position of the branch with the index ``number``.
        """
        if count > 1:
            return (*parent, number, 0)
        # The join's number stays part of the step, so the successors of different joins differ.
        return (*parent[:-1], parent[-1] + self.joins + 1)

    def after_all(self, positions: Iterable[Position], join: int = 0) -> Position:
        """Return the position of join number ``join``, given the positions of its values.

        Only the lowest and the highest position matter, because all others share their common
        prefix.
        """
        listed = list(positions)
        low = min(listed)
        high = max(listed)
        # ``split`` is the first index at which the positions differ. Even indexes are steps, and
        # odd ones are branches. A single value leaves its innermost branch.
        if len(listed) == 1:
            split = max(1, len(low) - 2)
        else:
            pairs = enumerate(zip(low, high, strict=False))
            split = next((n for n, (one, other) in pairs if one != other), len(low))
        if split % 2:  # different branches: the step after the one that they come from
            return (*low[: split - 1], self._next(low[split - 1]) + join)
        # Different steps of one branch: the step after the latest.
        return (*high[:split], self._next(high[split]) + join)

    def _next(self, step: int) -> int:
        """The first ordinary step after this step or join."""
        room = self.joins + 1
        return (step // room + 1) * room


@frozen
class _InLogOrder:
    rule: Rule


def in_log_order(rule: Rule) -> Any:
    """Merge the updates of a field in the order of the replicated log. Use it for event logs.

    Example::

        events: Annotated[list[Event], in_log_order(operator.add)]
    """
    return _InLogOrder(rule)


@frozen
class _Update:
    """A node's update of one field. ``number`` orders the updates that have the same position."""

    node: str
    position: Position
    number: int
    value: Any

    @property
    def sort_key(self) -> tuple[Position, int]:
        return self.position, self.number


class _Latest:
    """A field without a rule: the last update in the log counts."""

    def __init__(self, value: Any) -> None:
        self.value = value

    def add(self, update: _Update) -> None:
        self.value = update.value


class _Logged(_Latest):
    """A field whose updates are merged in the order of the log."""

    def __init__(self, value: Any, rule: Rule) -> None:
        super().__init__(value)
        self._rule: Final = rule

    def add(self, update: _Update) -> None:
        self.value = _merge(self.value, [update], self._rule)


class _Ordered:
    """A field whose updates are merged as if branches had run one after another.

    Merging is put off until somebody reads the field, because an update that sorts before merged
    ones forces all of ``_updates`` to be merged again.
    """

    def __init__(self, value: Any, rule: Rule) -> None:
        self._rule: Final = rule
        # ``_base`` includes the permanent updates, and ``_updates`` has the others, sorted by
        # position.
        self._base = _copied(value)  # a rule may change its first argument in place
        self._value = value
        self._merged = 0
        """The number of updates that the value includes."""
        self._updates: list[_Update] = []
        self._settles_at = _SETTLE_MIN
        """The number of updates at which ``settle`` is worth calling."""

    def add(self, update: _Update) -> None:
        """Insert an update at its position. If later updates were merged already, start over."""
        updates = self._updates
        if not updates or update.position >= updates[-1].position:
            updates.append(update)
            return
        index = bisect(updates, update.sort_key, key=lambda each: each.sort_key)
        updates.insert(index, update)
        if index < self._merged:
            self._value = _copied(self._base)
            self._merged = 0

    @property
    def value(self) -> Any:
        if self._merged < len(self._updates):
            self._value = _merge(self._value, self._updates[self._merged :], self._rule)
            self._merged = len(self._updates)
        return self._value

    @property
    def is_long(self) -> bool:
        return len(self._updates) >= self._settles_at

    def settle(self, first: Position | None) -> None:
        """Permanently merge all updates before ``first``, the lowest position of any unfinished
        work. None means that no work is left.
        """
        count = sum(first is None or update.position < first for update in self._updates)
        self._base = _merge(self._base, self._updates[:count], self._rule)
        del self._updates[:count]
        self._value = _copied(self._base)
        self._merged = 0
        self._settles_at = max(_SETTLE_MIN, 2 * len(self._updates))


def _merge(value: Any, updates: list[_Update], rule: Rule) -> Any:
    """Apply the updates in order. A field without a value takes its first update as it is."""
    if value is _NOTHING and updates:
        value = _copied(updates[0].value)
        updates = updates[1:]
    lists = [update.value for update in updates]
    if rule is operator.add and type(value) is list and all(type(each) is list for each in lists):
        return list(chain(value, *lists))  # adding one after another would copy all each time
    for update in updates:
        try:
            value = rule(value, _copied(update.value))  # it may keep or change what it gets
        except Exception as error:
            raise InvalidInput(
                f"{update.node}: its update {update.value!r:.80} cannot be merged: "
                f"{type(error).__name__}: {error}"
            ) from error
    return value


class SharedContext:
    """The context of one run.

    Args:
        kind: the ``TypedDict`` whose annotations have the rules, or any other type.
        initial: the values at the start.
    """

    def __init__(self, kind: Any, initial: Mapping[str, Any]) -> None:
        rules = rules_of(kind)
        self._fields: Final[dict[str, _Latest | _Ordered]] = {
            # All runs begin with the same object, and nodes may change what is inside of it.
            name: _field(rules.get(name), copy.deepcopy(value))
            for name, value in initial.items()
        }
        self._count = 0
        # The rules of the declared fields without an initial value, which an update creates.
        self._optional: Final = {
            name: rules.get(name) for name in hints_of(kind) if name not in initial
        }

    def values(self) -> dict[str, Any]:
        """A copy of the current values."""
        return {name: _copied(field.value) for name, field in self._fields.items()}

    def merge(self, node: str, position: Position, update: Mapping[str, Any]) -> None:
        """Merge the update of a node.

        Raises:
            InvalidInput: the context has no such field, or its rule raises an error.
        """
        self._count += 1
        for name, value in update.items():
            field = self._fields.get(name)
            if field is None:
                if name not in self._optional:
                    known = ", ".join((*self._fields, *self._optional)) or "none"
                    raise InvalidInput(f"{node} updates {name!r}; the context has: {known}")
                field = self._fields[name] = _field(self._optional[name], _NOTHING)
            field.add(_Update(node, position, self._count, isolated(value)))

    def settle(self, positions: Callable[[], Iterable[Position]]) -> None:
        """Free the updates whose order is final. ``positions`` returns the positions of unfinished
        work, and is called only if some field has collected many updates.
        """
        long = [f for f in self._fields.values() if isinstance(f, _Ordered) and f.is_long]
        if long:
            first = min(positions(), default=None)
            for field in long:
                field.settle(first)


def _field(rule: Any, value: Any) -> _Latest | _Ordered:
    """Choose how a field merges. Sorting its updates is needed only if their order matters."""
    if rule is None:
        return _Latest(value)
    if isinstance(rule, _InLogOrder):
        return _Logged(value, rule.rule)
    # Only the initial value is tested. The updates are assumed to be integers too.
    if type(value) is int and rule in _COMMUTATIVE:
        return _Logged(value, rule)
    return _Ordered(value, rule)


def _copied(value: Any) -> Any:
    return isolated(value) if has_level(ISOLATED_NODES) else partly_copied(value)


def partly_copied(value: Any) -> Any:
    """Copy as runs below ``ISOLATED_NODES`` do: only plain lists, sets and dictionaries."""
    kind = type(value)
    if kind is list and not _CONTAINERS.isdisjoint(map(type, value)):
        return [partly_copied(item) for item in value]
    if kind is dict and not _CONTAINERS.isdisjoint(map(type, value.values())):
        return {key: partly_copied(item) for key, item in value.items()}
    return value.copy() if kind in _CONTAINERS else value


def hints_of(kind: Any) -> Mapping[str, Any]:
    """The fields of a ``TypedDict`` with their annotations."""
    return typing.get_type_hints(kind, include_extras=True) if typing.is_typeddict(kind) else {}


def rules_of(kind: Any) -> dict[str, Any]:
    """The merge rules of a ``TypedDict``: the first function in each ``Annotated``."""
    rules = {}
    for name, hint in hints_of(kind).items():
        while typing.get_origin(hint) in (typing.NotRequired, typing.Required):
            hint = typing.get_args(hint)[0]  # noqa: PLW2901
        for extra in getattr(hint, "__metadata__", ()):
            if callable(extra) or isinstance(extra, _InLogOrder):
                rules[name] = extra
                break
    return rules


C = typing.TypeVar("C", bound=Mapping[str, Any])


def merge(kind: type[C], context: C, *updates: Mapping[str, object]) -> C:
    """Return the context after applying these updates with the merge rules of ``kind``. Use it to
    test your rules.

    Raises:
        ConfigurationError: ``kind`` is not a ``TypedDict``.
        InvalidInput: the context has no such field.
    """
    if not typing.is_typeddict(kind):
        raise ConfigurationError(f"merge takes a TypedDict, not {shown(kind)}")
    shared = SharedContext(kind, context)
    for number, update in enumerate(updates):
        shared.merge(f"update {number}", (number,), update)
    return typing.cast("C", shared.values())
