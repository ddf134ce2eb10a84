"""Pairs the classes in a description with the current ones, without looking at a value.

The reader compares only the classes of the objects that it meets. That is not enough to see that
``Wallet`` has gained a field, if the stored ``wallet`` is None. Nor does it help a worker, which is
asked about a description before it gets any value.
"""

import typing
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.changes.classes import Match, Names, match_names, names_of
from flowactor.codec.changes.descriptions import (
    CONVERTER,
    ENUM,
    StoredClass,
    StoredTypes,
    hints_by_field,
)
from flowactor.codec.payloads.converter_registry import has_converter
from flowactor.codec.payloads.types import (
    bare,
    find_imported,
    has_named_attributes,
    is_typed_dict,
    origin_of,
    same_name,
    type_name,
)

Place = tuple[Any, Any]
"""A stored type, in the notation of ``descriptions`` or as a ``StoredClass``, and its hint now."""

_PAIRS_MAX: Final = 2000
"""Ends the walk through a generic class that refers to itself with ever longer arguments."""


@frozen
class ClassPair:
    """A current class, and the version of it in a description.

    Attributes:
        stored: None if the description has no such class.
        hints: the current types of the fields.
        is_alternative: it is reached through a hint with several classes, such as a union.
    """

    stored: StoredClass | None
    cls: type
    hints: Mapping[str, Any]
    match: Match
    is_alternative: bool


def class_pairs(types: StoredTypes, places: Iterable[Place]) -> Iterator[ClassPair]:
    """Pair the classes at these places, and the classes of their fields."""
    waiting = [(old, hint, False) for old, hint in places]
    seen: set[tuple[int, str, bool]] = set()
    while waiting and len(seen) < _PAIRS_MAX:
        old, hint, is_alternative = waiting.pop()
        partners = _partners(types, old, hint)
        is_alternative |= len(partners) > 1
        for stored, current in partners:
            if (key := (id(stored), repr(current), is_alternative)) in seen:
                continue
            seen.add(key)
            cls = origin_of(current)
            hints = hints_by_field(current)
            match = match_names(stored.names if stored else Names(()), names_of(cls, hints))
            yield ClassPair(stored, cls, hints, match, is_alternative)
            fields = stored.fields if stored else {}
            old_types = {match.renamed.get(name, name): each for name, each in fields.items()}
            waiting += [(old_types.get(name), each, is_alternative) for name, each in hints.items()]


def _partners(types: StoredTypes, old: Any, hint: Any) -> list[tuple[StoredClass | None, Any]]:
    """Pair the outermost classes of a stored type and of a hint."""
    stored = list(_stored_classes(types, old))
    current = list(_current_classes(hint))
    if len(stored) == len(current) == 1:  # the class may have been renamed
        return [(stored[0], current[0])]
    if not current:  # without a hint, an object keeps its class
        found = ((each, find_imported(each.name)) for each in stored)
        return [(each, cls) for each, cls in found if _has_fields(cls)]
    candidates = (*stored, *types.classes)
    names = [type_name(origin_of(each)) for each in current]
    return [
        (next((x for x in candidates if same_name(x.name, name)), None), each)
        for name, each in zip(names, current, strict=True)
    ]


def _stored_classes(types: StoredTypes, old: Any) -> Iterator[StoredClass]:
    if type(old) is int:
        old = types.classes[old]
    if type(old) is list:
        for part in old:
            yield from _stored_classes(types, part)
    elif type(old) is StoredClass and old.kind not in (ENUM, CONVERTER):
        yield old


def _current_classes(hint: Any) -> Iterator[Any]:
    hint = bare(hint)
    if _has_fields(hint):
        yield hint
    elif typing.get_origin(hint) is not typing.Literal:
        for argument in typing.get_args(hint):
            yield from _current_classes(argument)


def _has_fields(hint: Any) -> bool:
    return (has_named_attributes(hint) or is_typed_dict(hint)) and not has_converter(hint)
