"""Finds the locations where two decoded values differ, and validates the names of such locations.

A *path* names a part of a value, such as ``("lines", "label")``. It consists of field names and
dict keys, and ``*`` stands for every key. It has no indexes, so it applies to each item of a list.

A replay accepts values in which ``differences`` finds nothing, so the comparison errs towards a
difference. It takes apart only the types whose state it knows completely, and compares the
encodings of all others. A class's own ``==`` could ignore fields.
"""

from collections import defaultdict, deque
from collections.abc import Collection, Iterator, MutableSequence, Sequence
from typing import Any, Final, NamedTuple, get_args

from flowactor.codec.changes.descriptions import hints_by_field
from flowactor.codec.changes.envelope import without_description
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.converter_registry import has_converter
from flowactor.codec.payloads.fields import layout_of
from flowactor.codec.payloads.kinds import base_of
from flowactor.codec.payloads.models import model_fields
from flowactor.codec.payloads.types import (
    TypeMismatch,
    argument,
    bare,
    has_named_attributes,
    is_any,
    is_mapping,
    is_model,
    is_named_tuple,
    is_typed_dict,
    is_union,
    origin_of,
)
from flowactor.errors import InvalidInput

Path = tuple[str, ...]
NewFields = Collection[tuple[type, str]]
"""The fields that classes have gained since a value was recorded."""

ABSENT: Final = object()
"""Stands for an item or a key that only the other value has."""
UNSET: Final = object()
"""Stands for a field of a Pydantic model that only the other value has set explicitly."""

_EVERY_KEY: Final = "*"
_ATOMS: Final = frozenset({str, int, bool, bytes, type(None)})
_LISTS: Final = (list, tuple, deque)
_DICTS: Final = (dict, defaultdict)


class ValueLocation(NamedTuple):
    """A part of a value.

    Attributes:
        text: how Python code would reach it, such as ``lines[2].label``.
        has_key: it is inside a dict, so ``path`` and ``text`` may contain a user's data.
    """

    path: Path
    text: str
    has_key: bool = False

    def field(self, name: str) -> "ValueLocation":
        return ValueLocation((*self.path, name), f"{self.text}.{name}", self.has_key)

    def item(self, number: int) -> "ValueLocation":
        return ValueLocation(self.path, f"{self.text}[{number}]", self.has_key)

    def key(self, key: object) -> "ValueLocation":
        name = key if type(key) is str and key and "." not in key else _EVERY_KEY
        return ValueLocation((*self.path, name), f"{self.text}[{key!r:.60}]", has_key=True)

    def is_within(self, path: Path) -> bool:
        pairs = zip(path, self.path, strict=False)
        return len(path) <= len(self.path) and all(x in (own, _EVERY_KEY) for x, own in pairs)


class Difference(NamedTuple):
    """The two values at a location. With ``is_length``, they are the lengths of a list."""

    location: ValueLocation
    old: Any
    new: Any
    is_length: bool = False


def differences(
    old: Any, new: Any, location: ValueLocation, new_fields: NewFields
) -> Iterator[Difference]:
    """Yield the innermost parts in which two values differ."""
    kind = type(old)
    if old is new:
        return
    if kind is not type(new):
        yield Difference(location, old, new)
    elif kind in _ATOMS:
        if old != new:
            yield Difference(location, old, new)
    elif kind in _LISTS:
        if len(old) != len(new):
            yield Difference(location, len(old), len(new), is_length=True)
        for number, (before, after) in enumerate(zip(old, new, strict=False)):
            yield from differences(before, after, location.item(number), new_fields)
    elif kind in _DICTS:
        old_keys = {key: key for key in old}
        for key, after in new.items():
            # Python considers keys such as 1 and True equal.
            is_shared = key in old and _is_identical(old_keys[key], key)
            before = old[key] if is_shared else ABSENT
            yield from differences(before, after, location.key(key), new_fields)
        yield from (
            Difference(location.key(key), old[key], ABSENT) for key in old if key not in new
        )
    elif _has_fields(kind):
        yield from _field_differences(old, new, location, new_fields)
    elif not _is_identical(old, new):
        yield Difference(location, old, new)


def _field_differences(
    old: Any, new: Any, location: ValueLocation, new_fields: NewFields
) -> Iterator[Difference]:
    """Compare two objects of one class. In a model, it also matters whether a field was set,
    because ``exclude_unset`` reveals that. The recorded code could not have set a new field.
    """
    cls = type(old)
    old_fields, fields = _fields_of(old), _fields_of(new)
    set_in_one = old.model_fields_set ^ new.model_fields_set if is_model(cls) else ()
    extra = {**(old.model_extra or {}), **(new.model_extra or {})} if is_model(cls) else ()
    for name in old_fields | fields:
        before, after = old_fields.get(name, ABSENT), fields.get(name, ABSENT)
        if name in set_in_one and name not in extra and (cls, name) not in new_fields:
            before, after = (before, UNSET) if name in old.model_fields_set else (UNSET, after)
        inner = location.key(name) if name in extra else location.field(name)
        yield from differences(before, after, inner, new_fields)


def _has_fields(cls: Any) -> bool:
    is_object = has_named_attributes(cls) and (is_named_tuple(cls) or not base_of(cls))
    return is_object and not has_converter(cls)


def _fields_of(value: Any) -> dict[str, Any]:
    cls: Any = type(value)
    if is_model(cls):
        return {name: item for name, item, _ in model_fields(value)}
    names = cls._fields if is_named_tuple(cls) else [x.name for x in layout_of(cls).fields]
    return {name: getattr(value, name, ABSENT) for name in names} | getattr(value, "__dict__", {})


def _is_identical(old: Any, new: Any) -> bool:
    if type(old) is not type(new):
        return False
    if type(old) in _ATOMS or type(old) is float:
        return repr(old) == repr(new)  # unlike ``==``, this is right for nan and -0.0
    try:
        return encoded_part(old) == encoded_part(new)
    except InvalidInput:
        return False


def encoded_part(value: Any) -> bytes:
    """Encode a part of a value without its type hint. Raises ``InvalidInput``."""
    try:
        data = payloads.encode_exact(value, Any, "a compared value")
    except InvalidInput:  # for example, its class cannot be found by name
        data = payloads.encode_exact(value, type(value), "a compared value")
    return without_description(data)


def unset_fields(value: Any, new_fields: NewFields) -> None:
    """Make the models in a value forget that these fields were set. They keep their contents."""
    kind = type(value)
    if is_model(kind):
        value.model_fields_set.difference_update(name for cls, name in new_fields if cls is kind)
    if kind in _LISTS:
        for item in value:
            unset_fields(item, new_fields)
    elif kind in _DICTS or _has_fields(kind):
        for item in (value if kind in _DICTS else _fields_of(value)).values():
            unset_fields(item, new_fields)


def path_problem(hint: Any, path: Path) -> str:
    """Explain why no value of this type has a part at ``path``. Empty if one may have it."""
    hint = bare(hint)
    cls = origin_of(hint)
    if not path or is_any(hint) or not (is_union(hint) or isinstance(cls, type)):
        return ""
    if is_union(hint) or cls in (*_LISTS, Sequence, MutableSequence, Collection):
        members = [x for x in get_args(hint) if x is not ... and x is not type(None)]
        problems = [path_problem(member, path) for member in members]
        return problems[0] if problems and all(problems) else ""
    if is_mapping(hint):
        return path_problem(argument(hint, 1), path[1:])
    if not (is_typed_dict(hint) or _has_fields(cls)):
        return f"{cls.__name__} has no fields"
    try:
        fields = hints_by_field(hint)
    except (NameError, TypeMismatch):  # it refers to a class that is defined later
        return ""
    if path[0] in fields:
        return path_problem(fields[path[0]], path[1:])
    is_open = not fields or (is_model(cls) and cls.model_config.get("extra") == "allow")
    if is_open or any(not path_problem(subclass, path) for subclass in cls.__subclasses__()):
        return ""
    return f"{cls.__name__} has no field {path[0]!r}. Its fields are: {', '.join(fields)}"
