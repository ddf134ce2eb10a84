"""Simplifies a JSON Schema to the alternatives among which the user of a form can choose.

For example, the schema of ``date | str | None`` becomes a nullable ``ValueShape`` with two members.
Both members are strings in JSON, so the shape is *ambiguous*, and the submitted value must say
which member the user chose: ``{"$type": "date", "$value": "2030-01-31"}``.

The keywords ``x-wrapper`` and ``x-in-union`` are notes that this module adds to schemas.
``CLASS_KEYWORD`` comes from the codec, and holds the ``"$type"`` that selects a class.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from attrs import frozen

from flowactor.codec.json.schema import Schema
from flowactor.codec.json.typed_input import CLASS_KEYWORD

MISSING: Final[Any] = object()
"""No value at all, as opposed to None."""

_WRAPPER: Final = "x-wrapper"
"""In a member of a union: the ``"$type"`` that selects it, if it is not an object."""
_WRAPPERS: Final = {
    "date-time": "datetime",
    "date": "date",
    "time": "time",
    "duration": "timedelta",
    "uuid": "UUID",
    "decimal": "Decimal",
}
"""The ``"$type"`` for each string format. Without it, ``date | str`` would read a date as a str."""
_IN_UNION: Final = "x-in-union"
"""Marks the items of a collection in a union. They tell ``list[Cat]`` from ``list[Dog]``."""
_ITEMS: Final = ("items", "additionalProperties")
_TYPE_NAMES: Final = {"array": "list", "object": "dict", "number": "float"}
_REFERENCES_MAX: Final = 16
"""Limits how deeply references are followed, because a type alias may refer to itself."""


@frozen
class ValueShape:
    """One form that a value may have.

    Attributes:
        members: its alternatives other than None, without references. There is usually one.
        default: ``MISSING`` if it has none, or if only the class can compute it.
        is_ambiguous: its JSON needs a type, because another member of a union may take it too.
    """

    members: tuple[Schema, ...]
    is_nullable: bool
    default: Any
    description: str
    is_ambiguous: bool

    def selected(self, member: Schema, value: Any) -> Any:
        """A value of one member, marked so that no other member of the union can take it."""
        if not self.is_ambiguous or value is MISSING or value is None:
            return value
        if isinstance(value, dict) and CLASS_KEYWORD in member and "properties" in member:
            return {"$type": member[CLASS_KEYWORD], **value}
        name = member.get(_WRAPPER) or _WRAPPERS.get(member.get("format", ""))
        if not name and "enum" in member:
            name = member.get(CLASS_KEYWORD)
        return {"$type": name, "$value": value} if name else value


def shape_of(schema: Schema, definitions: Mapping[str, Schema]) -> ValueShape:
    """Resolve the references of a schema, and flatten its unions."""
    members: list[Schema] = []
    is_nullable = False
    for member in _flattened(schema, definitions, _REFERENCES_MAX):
        if member.get("type") == "null":
            is_nullable = True
        elif "$value" not in member.get("properties", {}):
            members.append(member)
        elif members and (name := member["properties"]["$type"].get("const")):
            # This is the {"$type", "$value"} form of the previous member, not another choice.
            members[-1] = members[-1] | {_WRAPPER: name}
    if any(member.get("format") == "decimal" for member in members):
        # Pydantic also takes a decimal as a number, which would lose digits.
        # So the number member is dropped, and the decimal member inherits its limits.
        number = next((x for x in members if x.get("type") == "number"), {})
        others = (x for x in members if x is not number)
        members = [number | x if x.get("format") == "decimal" else x for x in others]
    type_description = members[0].get("description", "") if len(members) == 1 else ""
    is_discriminated = any("discriminator" in x for x in (schema, *schema.get("anyOf", ())))
    is_ambiguous = not is_discriminated and (len(members) > 1 or _IN_UNION in schema)
    if is_ambiguous:
        members = [_with_marked_items(member) for member in members]
    return ValueShape(
        members=tuple(members) or ({"const": None},),  # a type that allows only None is a constant
        is_nullable=is_nullable and bool(members),
        default=schema.get("default", MISSING),
        description=schema.get("description") or type_description.partition("\n\n")[0],
        is_ambiguous=is_ambiguous,
    )


def _with_marked_items(member: Schema) -> Schema:
    """Return a copy of a member in which the schemas of its items are marked with ``_IN_UNION``."""
    typed = (key for key in _ITEMS if isinstance(member.get(key), dict) and member[key])
    return member | {key: member[key] | {_IN_UNION: True} for key in typed}


def _flattened(schema: Any, definitions: Mapping[str, Schema], budget: int) -> Iterator[Schema]:
    """Yield the alternatives of a schema. Below ``budget`` levels, yield ``{}`` (any value)."""
    if not isinstance(schema, dict) or not budget:
        yield {}
    elif "$ref" in schema:
        target = definitions.get(schema["$ref"].rpartition("/")[2], {})
        beside = {key: item for key, item in schema.items() if key not in ("$ref", "title")}
        yield from _flattened(target | beside, definitions, budget - 1)
    elif parts := schema.get("anyOf") or schema.get("oneOf"):
        for part in parts:
            yield from _flattened(part, definitions, budget - 1)
    elif len(schema.get("allOf", ())) == 1:  # a reference with a default, before Pydantic 2.9
        yield from _flattened(schema["allOf"][0], definitions, budget - 1)
    elif isinstance(schema.get("type"), list):
        yield from (schema | {"type": kind} for kind in schema["type"])
    else:
        yield schema


def name_of(member: Schema) -> str:
    """The name of a union's member in a menu."""
    if CLASS_KEYWORD in member:
        return str(member.get("title") or member[CLASS_KEYWORD].rpartition(".")[2])
    if "properties" in member and "title" in member:  # a ``TypedDict``
        return str(member["title"])
    values = [member["const"]] if "const" in member else member.get("enum")
    if values:
        return f"{', '.join(map(shown, values)):.60}"
    kind = member.get("format") or member.get(_WRAPPER) or member.get("type", "JSON")
    name = str(_TYPE_NAMES.get(kind, kind))
    for item in (member[key] for key in _ITEMS if isinstance(member.get(key), dict)):
        if "$ref" in item:
            return f"{name} of {re.split(r'[/.-]', item['$ref'])[-1]}"
        if isinstance(item.get("type"), str):
            return f"{name} of {name_of(item)}"
    return name


def title_of(name: str, schema: Any) -> str:
    """The label of a field: its declared title, or else ``unit_price`` as ``Unit price``."""
    words = re.sub(r"(?<=[a-z0-9])(?=[A-Z][a-z])|_+", " ", name).strip() or name
    declared = str(schema.get("title", "")) if isinstance(schema, dict) else ""
    if declared not in ("", name.title().replace("_", " ").strip()):  # which Pydantic makes up
        return declared
    return words if words.isupper() else words.capitalize()


def shown(value: Any) -> str:
    """A default or a choice in a label."""
    if isinstance(value, bool):
        return "Yes" if value else "No"
    if isinstance(value, str) and value:
        return value
    return "None" if value is None else json.dumps(value, ensure_ascii=False)
