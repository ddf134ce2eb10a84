"""Finds a field that seems to have moved to another class, where it would lose its value.

Suppose that ``Account.credit`` becomes ``Wallet.cents``. By itself, each class has changed in a
harmless way: one has lost a field, and the other has gained one with a default. Together they would
turn a credit of 900 into 0. So a *loss* and a *gain* in the same value count as a move if they have
the same name, or if the new field could hold the stored value. As for a rename, the author then has
to declare the removal.

These are not moves:

- The stored value is of another sort than the new field, such as a string and a number.
- The stored value is the empty default of the new field, so nothing would be lost.
- The gain has another name, and is in a member of a union that the value does not use.

A gain counts even if the value has no object of its class, as when ``wallet`` is None.

Only values from level 13 on (``GUARDED_MOVES``) are refused. A program may have been reading its
older values with such classes for a long time, so these are reported with ``doubt`` instead.
"""

import numbers
import re
import typing
from collections.abc import Iterable, Iterator, Mapping
from decimal import Decimal
from typing import Any, Final, NamedTuple

from flowactor.codec.changes.class_pairs import Place, class_pairs
from flowactor.codec.changes.classes import doubt, moved_field
from flowactor.codec.changes.defaults import NOT_EMPTY, emptiness, emptiness_of_default
from flowactor.codec.changes.descriptions import StoredClass, StoredTypes
from flowactor.codec.payloads.context import level_in_effect
from flowactor.codec.payloads.types import (
    SEQUENCES,
    SETS,
    TEXTS,
    bare,
    has_named_attributes,
    is_enum,
    is_mapping,
    is_typed_dict,
    is_union,
    origin_of,
)
from flowactor.levels import GUARDED_MOVES
from flowactor.limits import LEVEL

ALL_SORTS: Final = frozenset({"none", "flag", "number", "text", "array", "map"})
_NUMERAL: Final = re.compile(r"-?\d+(\.\d+)?")
"""A ``Decimal`` is stored as such a string."""


class Loss(NamedTuple):
    """A stored field that its ``owner`` lacks, with the sorts and ``emptiness`` of its value."""

    owner: Any
    name: str
    sorts: frozenset[str]
    emptiness: object = NOT_EMPTY
    is_guarded: bool = True


class Gain(NamedTuple):
    """A new field, attribute or parameter, with the ``emptiness`` of its default. ``sorts`` are the
    values that it would take from a field with another name.
    """

    owner: Any
    name: str
    sorts: frozenset[str]
    emptiness: object = NOT_EMPTY
    is_guarded: bool = True


class Moves:
    """Collects the losses and gains while one payload is read.

    Attributes:
        places: where to look for gains. That is done only if there is a loss.
        new_parameters: the gains of the function whose arguments the payload has.
    """

    def __init__(self, types: StoredTypes) -> None:
        self._types: Final = types
        self._seen: Final[set[tuple[int, type]]] = set()
        self.losses: Final[dict[Loss, None]] = {}
        self.places: Final[list[Place]] = []
        self.new_parameters: Final[list[Gain]] = []

    def note_object(self, stored: StoredClass, hint: Any, lost: Mapping[str, Any]) -> None:
        """Note an object, with the wire forms of the fields that its class has lost."""
        cls = origin_of(hint)
        if (id(stored), cls) not in self._seen:
            self._seen.add((id(stored), cls))
            self.places.append((stored, hint))
        for name, plain in lost.items():
            loss = Loss(cls, name, sorts_of_value(plain), emptiness(plain), self._types.is_guarded)
            self.losses[loss] = None

    def gains(self) -> Iterator[Gain]:
        """The fields that are new since the payload was written."""
        is_guarded = self._types.is_guarded
        for gain in self.new_parameters:
            yield gain._replace(is_guarded=is_guarded)
        for pair in class_pairs(self._types, self.places):
            if pair.is_alternative and pair.stored is None:  # a union has a new member
                continue
            for name in pair.match.new:
                sorts = frozenset() if pair.is_alternative else sorts_of_hint(pair.hints[name])
                yield Gain(pair.cls, name, sorts, emptiness_of_default(pair.cls, name), is_guarded)


def refused_move(losses: Iterable[Loss], gains: Iterable[Gain]) -> str:
    """Explain the first move for which the value must be refused. Empty if there is none."""
    if not (losses := list(losses)):
        return ""
    is_guarded_run = level_in_effect(LEVEL) >= GUARDED_MOVES
    for gain in gains:
        for loss in losses:
            if _is_move(loss, gain):
                problem = moved_field(loss.name, loss.owner, gain.owner, gain.name)
                if is_guarded_run and loss.is_guarded and gain.is_guarded:
                    return problem
                doubt(problem, is_unsafe=True)
    return ""


def _is_move(loss: Loss, gain: Gain) -> bool:
    is_default = loss.emptiness is not NOT_EMPTY and loss.emptiness == gain.emptiness
    fits = loss.name == gain.name or not loss.sorts.isdisjoint(gain.sorts)
    return fits and not is_default and loss.owner is not gain.owner


def sorts_of_value(plain: Any) -> frozenset[str]:
    """The sorts of a wire form. An object may have been taken apart, so its fields count too."""
    if isinstance(plain, Mapping):
        return frozenset({"map"}).union(*map(sorts_of_value, plain.values()))
    if type(plain) is str and _NUMERAL.fullmatch(plain):
        return frozenset({"text", "number"})
    return sorts_of_hint(type(plain))


def sorts_of_hint(hint: Any) -> frozenset[str]:
    """The sorts of the values that a hint could take, perhaps after a conversion."""
    hint = bare(hint)
    cls = origin_of(hint)
    if is_union(hint):
        return frozenset[str]().union(*map(sorts_of_hint, typing.get_args(hint)))
    if cls is typing.Literal:
        return frozenset[str]().union(*(sorts_of_hint(type(x)) for x in typing.get_args(hint)))
    if is_enum(cls):
        return frozenset({"text", "number"})
    if has_named_attributes(hint) or is_typed_dict(hint) or is_mapping(hint):
        return frozenset({"map"})
    if cls in (tuple, *SEQUENCES, *SETS):
        return frozenset({"array"})
    for bases, sort in (
        (type(None), "none"),
        (bool, "flag"),
        ((numbers.Real, Decimal), "number"),
        ((str, *TEXTS), "text"),
    ):
        if isinstance(cls, type) and issubclass(cls, bases):
            return frozenset({sort})
    return ALL_SORTS
