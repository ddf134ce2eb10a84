"""Formats users' values for people to read. JSON output does not use this module: it keeps every
``"$type"``.

The input is the JSON form of a payload. An object names its class in ``"$type"``, and has either
its fields, or a single wrapped value under ``VALUE_KEY``.
"""

import typing
from collections.abc import Mapping
from typing import Any, Final

from flowactor.codec.blob_ids import is_shown_blob
from flowactor.codec.json.untyped import VALUE_KEY
from flowactor.codec.payloads.converter_registry import has_converter
from flowactor.codec.payloads.fields import field_hints
from flowactor.codec.payloads.types import (
    bare,
    find_imported,
    is_any,
    is_fielded,
    is_model,
    is_named_tuple,
    is_typed_dict,
    is_union,
    members_of,
    origin_of,
    same_name,
    type_name,
)

_TYPE_KEY: Final = "$type"


def without_declared_types(value: Any, hint: Any) -> Any:
    """Remove each ``"$type"`` that only repeats a type hint from the JSON of a payload.

    It stays where it adds information: for ``Any``, for a union, for a subclass, and for a class
    with a converter, whose value may be mere bytes.
    """
    if not isinstance(value, list | dict):
        return value
    if is_shown_blob(value):
        return _blob_text(value)
    hint = bare(hint)
    if is_union(hint):
        members, _ = members_of(hint)
        hint = members[0] if len(members) == 1 else Any
    if name := _name_in(value):
        if is_any(hint) or has_converter(hint) or not same_name(name, type_name(origin_of(hint))):
            return _inside(value, find_imported(name))
        value = _body_of(value)
    return _inside(value, hint)


def without_outer_type(value: Any) -> tuple[Any, str]:
    """For a value whose hint is unknown: remove the ``"$type"`` of the value, or of all its items
    if they have the same one. Also return a caption that names the type, or an empty string.
    """
    if is_shown_blob(value):
        return _blob_text(value), ""
    if name := _name_in(value):
        cls = find_imported(name)
        if VALUE_KEY in value and (has_converter(cls) if cls else "." in name):
            return _inside(value, Any), ""  # a converter has written it, or may have
        return _inside(_body_of(value), cls), name
    if not isinstance(value, dict | list):
        return without_declared_types(value, Any), ""
    items = value.values() if isinstance(value, dict) else value
    names = set(map(_name_in, items))
    name = names.pop() if len(names) == 1 else ""
    if not name:
        return without_declared_types(value, Any), ""
    if isinstance(value, list):
        return [without_outer_type(item)[0] for item in value], f"list of {name}"
    return {key: without_outer_type(item)[0] for key, item in value.items()}, f"dict of {name}"


def brief(value: Any) -> str:
    """The JSON of a payload in Python's notation, with objects such as ``Order(id='7')``."""
    if isinstance(value, list):
        return f"[{', '.join(map(brief, value))}]"
    if not isinstance(value, dict):
        return repr(value)
    if is_shown_blob(value):
        return f"<{_blob_text(value)}>"
    if not (name := _name_in(value)):
        return "{" + ", ".join(f"{key!r}: {brief(item)}" for key, item in value.items()) + "}"
    body = _body_of(value)
    fields = body.items() if isinstance(body, dict) else None
    inner = brief(body) if fields is None else ", ".join(f"{k}={brief(v)}" for k, v in fields)
    qualified_name, _, _ = name.partition("[")  # "shop.Page[int]" is shown as "Page"
    _, _, class_name = qualified_name.rpartition(".")
    return f"{class_name}({inner})"


def size(count: int) -> str:
    """Bytes in the largest unit that fits: ``3.4 GB``."""
    units = ("B", "kB", "MB", "GB", "TB")
    power = min(len(units) - 1, (len(str(count)) - 1) // 3)
    number = count / 1000**power
    decimals = 1 if power and number < 10 else 0
    return f"{number:.{decimals}f} {units[power]}"


def _blob_text(blob: Any) -> str:
    return f"Blob of {size(blob['size'])}, {blob['id']}"


def _name_in(value: Any) -> str:
    name = value.get(_TYPE_KEY) if isinstance(value, dict) else None
    return name if isinstance(name, str) else ""


def _body_of(value: Any) -> Any:
    """Return a typed value without its ``"$type"``: its fields, or the one value that it wraps."""
    body = {key: item for key, item in value.items() if key != _TYPE_KEY}
    return body[VALUE_KEY] if body.keys() == {VALUE_KEY} else body


def _inside(value: Any, hint: Any) -> Any:
    """Apply ``without_declared_types`` to the fields or items of a value."""
    if not isinstance(value, list | dict):
        return value
    fields = _fields_of(hint)
    arguments = typing.get_args(hint)
    if isinstance(value, dict):
        item_hint = arguments[-1] if arguments and not fields else Any
        return {
            key: without_declared_types(item, fields.get(key, item_hint))
            for key, item in value.items()
        }
    # ``tuple[int, str]`` and named tuples have a hint for each position, unlike ``list[int]``.
    is_fixed = origin_of(hint) is tuple and ... not in arguments
    hints_by_index = dict(enumerate(arguments if is_fixed else fields.values()))
    item_hint = arguments[0] if arguments and not hints_by_index else Any
    return [
        without_declared_types(item, hints_by_index.get(index, item_hint))
        for index, item in enumerate(value)
    ]


def _fields_of(hint: Any) -> Mapping[str, Any]:
    if is_model(hint):
        return {name: each.annotation for name, each in getattr(hint, "model_fields", {}).items()}
    has_fields = is_fielded(hint) or is_typed_dict(hint) or is_named_tuple(hint)
    return field_hints(hint) if has_fields else {}
