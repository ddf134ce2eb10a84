"""Converts a caller's JSON to the wire form, and decides what each ``"$type"`` in it means.

``{"$type": "shop.Item", "id": 1}`` selects a class, and becomes ``27(["shop.Item", {"id": 1}])``.
But other systems use this key too, for example .NET and the AT Protocol. So it is an ordinary key
if it names none of the program's types, or if the type hint asks for a mapping in its place.
"""

import collections
import typing
from collections.abc import Callable, Iterable, Iterator
from functools import cached_property
from typing import Any, Final

from cbor2 import CBORTag

from flowactor.codec.json.untyped import TYPE_KEY, VALUE_KEY
from flowactor.codec.payloads import numpy_values
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.converter_registry import converter_named, converter_of, has_converter
from flowactor.codec.payloads.fields import field_hints
from flowactor.codec.payloads.forms import OBJECT_TAG
from flowactor.codec.payloads.kinds import KINDS, fits, kind_named
from flowactor.codec.payloads.models import declared_fields
from flowactor.codec.payloads.types import (
    SEQUENCES,
    SETS,
    TAGGED,
    TypeMismatch,
    argument,
    bare,
    class_named,
    is_any,
    is_fielded,
    is_flat,
    is_mapping,
    is_model,
    is_named_tuple,
    is_tuple,
    is_typed_dict,
    is_union,
    origin_of,
    same_name,
    tag_of,
    type_name,
)

_DEQUE: Final = type_name(collections.deque)


def from_json_form(value: Any, hint: Any) -> Any:
    """Convert parsed JSON to the wire form, for a reader that will decode it as ``hint``."""
    if not isinstance(value, dict | list):
        return value
    return _converted(value, _Position(lambda: [hint]))


def _converted(value: Any, position: "_Position") -> Any:
    if isinstance(value, list):
        if is_flat(value):
            return list(value)
        return [_converted(item, position.of_item(index)) for index, item in enumerate(value)]
    if not isinstance(value, dict):
        return value
    if TYPE_KEY in value and isinstance(name := value[TYPE_KEY], str):
        has_value = len(value) == 2 and VALUE_KEY in value
        if body_position := position.selected(name, has_value=has_value):
            fields = {key: item for key, item in value.items() if key != TYPE_KEY}
            body = _converted(fields[VALUE_KEY] if has_value else fields, body_position)
            return CBORTag(OBJECT_TAG, (name, body))
    if is_flat(value.values()):
        return dict(value)
    return {
        key: _converted(item, position.of_key(key)) if isinstance(item, dict | list) else item
        for key, item in value.items()
    }


class _Position:
    """A position in a JSON value, with the types that may be declared for it.

    There are several types inside a union. They are looked up only when they are needed. The items
    of a list share one position, so that this happens once for all of them.
    """

    def __init__(self, find_hints: Callable[[], Iterable[Any]]) -> None:
        self._find_hints: Final = find_hints
        self._parts: Final[dict[int | str, _Position]] = {}
        self._selected: Final[dict[tuple[str, bool], _Position | None]] = {}

    @cached_property
    def hints(self) -> list[Any]:
        """The types, without unions and duplicates."""
        found: list[Any] = []
        waiting = list(self._find_hints())
        while waiting:
            hint = bare(waiting.pop())
            if hint not in found:
                found.append(hint)
                waiting += _alternatives(hint)
        return [hint for hint in found if not is_union(hint)]

    @cached_property
    def _may_be_tuple(self) -> bool:
        return any(is_tuple(hint) or is_named_tuple(hint) for hint in self.hints)

    def of_item(self, index: int) -> "_Position":
        """The position of an item, if this is an array."""
        return self._part(_item_hints, index if index and self._may_be_tuple else 0)

    def of_key(self, key: str) -> "_Position":
        """The position of a member, if this is an object."""
        return self._part(_member_hints, key)

    def _part(self, hints_of: Callable[[Any, Any], Iterable[Any]], step: int | str) -> "_Position":
        if step not in self._parts:
            self._parts[step] = _Position(
                lambda: (found for hint in self.hints for found in hints_of(hint, step))
            )
        return self._parts[step]

    def selected(self, name: str, *, has_value: bool) -> "_Position | None":
        """The position of an object's content if ``name`` selects a type here, or else None."""
        if (name, has_value) not in self._selected:
            self._selected[name, has_value] = self._select(name, has_value=has_value)
        return self._selected[name, has_value]

    def _select(self, name: str, *, has_value: bool) -> "_Position | None":
        hints = self.hints or [Any]
        classes = [hint for hint in hints if not _takes_type_key(hint)]
        if named := [hint for hint in classes if _is_named(hint, name)]:
            return _Position(lambda: named)
        found = _type_named(name, has_value=has_value)
        if found is None:
            return None
        # If nothing here takes the key as data, the reader names a type that does not fit.
        if len(classes) < len(hints) and not any(fits(found, hint) for hint in classes):
            return None
        return _Position(lambda: [found, *(hint for hint in classes if fits(found, hint))])


def _alternatives(hint: Any) -> list[Any]:
    """The other types in whose form a value of this type may be written."""
    if is_union(hint):
        return list(typing.get_args(hint))
    if converter := converter_of(hint):
        return [converter.stored_type]
    if is_model(hint) and getattr(hint, "__pydantic_root_model__", False):
        return [declared_fields(hint)["root"].annotation]
    return []


def _item_hints(hint: Any, index: int) -> Iterator[Any]:
    if is_named_tuple(hint):
        yield from list(field_hints(hint).values())[index : index + 1]
    elif is_tuple(hint) and Ellipsis not in typing.get_args(hint):
        yield argument(hint, index)
    elif is_any(hint) or origin_of(hint) in (*SEQUENCES, *SETS, tuple, collections.deque):
        yield argument(hint, 0)


def _member_hints(hint: Any, key: str) -> Iterator[Any]:
    if is_any(hint) or is_mapping(hint):
        yield argument(hint, 1)
    elif is_model(hint):
        for name, field in declared_fields(hint).items():
            choices = getattr(field.validation_alias, "choices", [field.validation_alias])
            if key in (name, field.alias, *choices):
                yield field.annotation
    elif (is_fielded(hint) or is_typed_dict(hint)) and key in (fields := field_hints(hint)):
        yield fields[key]


def _takes_type_key(hint: Any) -> bool:
    """True for a mapping, and for a class that has a field named ``"$type"``."""
    if is_any(hint) or has_converter(hint):
        return False
    return bool([*_member_hints(hint, TYPE_KEY)])


def _is_named(hint: Any, name: str) -> bool:
    """True if ``name`` refers to this declared type. It may then lack the module."""
    cls = origin_of(hint)
    own = type_name(cls) if cls in KINDS or has_converter(hint) else tag_of(hint)
    return own is not None and same_name(name, own)


def _type_named(name: str, *, has_value: bool) -> type | None:
    """The type with this full name. Looking it up runs no code, and never refuses the value."""
    if standard := TAGGED.get(name) or kind_named(name):
        # Names such as "set" and "range" are common words, but these types have only one form.
        return typing.cast("type", origin_of(standard)) if has_value else None
    if name == _DEQUE:
        return collections.deque
    if name in numpy_values.NAMES:
        return object  # NumPy may not be imported yet
    before = CALL.source, CALL.refusal
    CALL.source = "json"
    try:
        converter = converter_named(name, Any)
        return class_named(name) if converter is None else converter.cls
    except TypeMismatch:
        return None
    finally:
        CALL.source, CALL.refusal = before
