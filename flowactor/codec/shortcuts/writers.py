"""Generates a function for each type that writes the bytes of its values. See ``shortcuts.common``.

``_Writers`` has one method for each ``HintShape`` of type hint, which returns the lines of the
function. In these lines, ``cls`` is the hint and ``x`` is the part that is being written. ``other``
is the fallback, which passes a value to the reference encoder (``payloads.encoder``).
``source.name(obj)`` makes any other object available as a global variable.

The writers produce CBOR directly. Each CBOR item begins with a *head* that gives its type and
length: 0x40 and up for bytes, 0x60 for strings, 0x80 for arrays and 0xA0 for maps. 0xF4 to 0xF7 are
false, true, null and undefined, and 0xFB begins a 64-bit float. ``payloads.forms`` and
``payloads.compact_form`` explain the two layouts, exact and compact.

A writer is called as ``write(value, out, depth)`` and appends to the bytearray ``out``. For a
dataclass with the field ``sku: str``::

    if type(value) is not cls: return other(value, out, depth)
    out += MAP_OF_ONE_AND_THE_KEY_SKU
    x = value.sku
    if type(x) is str: b = x.encode(); n = len(b); out += STRINGS[n] if n < 256 else ...; out += b
    else: write_str(x, out, depth)

**A change must preserve** these rules (``tests/codec/shortcuts/test_generated_code.py``):

- The exact form has the same bytes as the reference's. Falling back or raising is safe.
- ``depth`` never underestimates the CBOR nesting, or a stored value could be unreadable.
- ``findable`` and ``note_member`` are called for every value, because they add to the description
  of the current payload.
- If a copy of a value could differ from the decoded value, ``CALL.is_unusual`` is set, as ``other``
  always does. Otherwise ``recent_values`` could give a run something else than its replay gets.
"""

import math
import struct
import typing
from collections.abc import Callable, Sequence
from datetime import UTC, timezone
from decimal import Decimal
from functools import lru_cache, partial
from typing import Any, Final
from uuid import UUID, SafeUUID
from zoneinfo import ZoneInfo

from cbor2 import dumps

from flowactor._support.lazy_annotations import required_keys
from flowactor.codec.cbor import ARRAY, count_opening_bytes, head, load_one
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.encoder import (
    findable,
    is_large_enum,
    is_undeclared_in_request,
    note_member,
    to_wire,
)
from flowactor.codec.payloads.fields import field_hints
from flowactor.codec.payloads.forms import DEPTH_MAX
from flowactor.codec.payloads.guard import constructor_code
from flowactor.codec.payloads.kinds import zone_of
from flowactor.codec.payloads.types import (
    TEXTS,
    TypeMismatch,
    argument,
    bare,
    look_alikes,
    members_of,
    origin_of,
    tag_of,
    type_name,
)
from flowactor.codec.payloads.unresolved_hints import hint_errors
from flowactor.codec.shortcuts.common import (
    ATOMS,
    DICT_DEPTH,
    KEYS,
    SAFE_DEPTH,
    Function,
    Functions,
    HintShape,
    Source,
    Unusual,
    atom_types,
    indented,
    key_types,
    model_hints,
    object_hints,
    shape_of,
    tree_test,
)

_STRING, _MAP = 0x60, 0xA0
_TAG: Final = 0xD8
"""The first byte of a CBOR tag whose number follows in the next byte."""
_NAMED: Final = b"\xd8\x1b\x82"
"""The start of ``27([type name, value])``."""
_ANNOTATED: Final = b"\xd8\x1b\x83"
"""The start of an annotation, ``27([type name, first form, rest])``."""
_UNDEFINED: Final = b"\xf7"
_BULK_MIN: Final = 12
"""From this number of atoms on, one call of cbor2 is faster than a loop."""
_CACHE_MAX: Final = 512
_CACHED_KEYS_BYTES_MAX: Final = 1024
_DOUBLE: Final = struct.Struct(">Bd").pack


def _int(value: int) -> bytes:
    return head(0, value) if 0 <= value < 1 << 64 else dumps(value)


def _string(value: str) -> bytes:
    data = value.encode()
    return head(_STRING, len(data)) + data


def _long_float(value: float) -> bytes:
    return _DOUBLE(0xFB, value) if math.isfinite(value) else dumps(value)


def _long_floats(values: Sequence[float]) -> bytes:
    """The same bytes as ``dumps(values)``, several times as fast."""
    if not math.isfinite(sum(values)):
        return dumps(values)
    doubles = struct.pack(f">{len(values)}d", *values)
    items = bytearray(b"\xfb") * (9 * len(values))
    # Each item is the byte 0xFB and eight bytes of data. Fill in one byte of all items at a time.
    for index in range(8):
        items[index + 1 :: 9] = doubles[index::8]
    return head(ARRAY, len(values)) + items


def _shortest_float(value: float) -> bytes:
    """Encode a float canonically, which means in 16 or 32 bits if that loses nothing."""
    data = _DOUBLE(0xFB, value)
    # A float that fits into 32 bits has zeros in the lowest 29 bits of its 64-bit form.
    may_be_shorter = data.endswith(b"\0\0\0") or not math.isfinite(value)
    return dumps(value, canonical=True) if may_be_shorter else data


def _key_order(pair: tuple[bytes, Any]) -> tuple[int, bytes]:
    """Canonical CBOR sorts keys by the length of their bytes, and then by the bytes."""
    return len(pair[0]), pair[0]


def _with_bytes(keys: Sequence[Any]) -> list[tuple[bytes, Any]]:
    """Return ``(encoded key, key)`` for each string or integer key."""
    return [(_string(key) if type(key) is str else _int(key), key) for key in keys]


_Frame = tuple[bytes, list[tuple[bytes, Any]], bytes]
"""The parts that all dicts with the same keys share: the bytes before the items, each key with its
bytes in the order in which it is written, and the bytes after the items.
"""


class _Frames(dict[tuple[Any, ...], _Frame]):
    """Frames by the keys of a dict. Small dicts are mostly used as objects, so their keys recur."""

    def __init__(self, *, compact: bool) -> None:
        self._compact: Final = compact

    def __missing__(self, keys: tuple[Any, ...]) -> _Frame:
        pairs = _with_bytes(keys)
        map_head = head(_MAP, len(keys))
        frame = map_head, pairs, b""
        # The exact form sorts the keys. If that changes their order, an annotation records where
        # each key went: {"b": 1, "a": 2} is written as a, b with the order [1, 0].
        if not self._compact and (ordered := sorted(pairs, key=_key_order)) != pairs:
            ranks = {key: rank for rank, (_, key) in enumerate(ordered)}
            order = dumps({"order": [ranks[key] for key in keys]})
            frame = _ANNOTATED + _string("dict") + map_head, ordered, order
        if sum(len(data) for data, _ in pairs) <= _CACHED_KEYS_BYTES_MAX:
            if len(self) >= _CACHE_MAX:
                self.clear()
            self[keys] = frame
        return frame


_GLOBALS: Final = {
    "INTS": [head(0, number) for number in range(1024)],
    "STRINGS": [head(_STRING, length) for length in range(256)],
    "ARRAYS": [head(ARRAY, length) for length in range(256)],
    "head": head,
    "int_bytes": _int,
    "Unusual": Unusual,
    "TypeMismatch": TypeMismatch,
}
_WRITE_ATOM: Final[dict[type, str]] = {
    str: "b = x.encode(); n = len(b); out += STRINGS[n] if n < 256 else head(0x60, n); out += b",
    int: "out += INTS[x] if 0 <= x < 1024 else int_bytes(x)",
    float: "out += float_bytes(x)",
    type(None): "out.append(0xF6)",
    bool: "out.append(0xF5 if x else 0xF4)",
    bytes: "out += head(0x40, len(x)); out += x",
}


def _by_reference(hint: Any) -> Function:
    """Return a writer that uses the reference encoder. Generated code calls it ``other``."""

    def write(value: Any, out: bytearray, depth: int) -> None:
        data = dumps(to_wire(hint)(value), canonical=True)
        CALL.is_unusual = True
        # The count is a cheap upper bound for the nesting. Parsing raises if it really is too deep.
        if depth + count_opening_bytes(data) >= DEPTH_MAX:
            load_one(data, depth_max=DEPTH_MAX - depth - 1)
        out += data

    return write


def _zone_of(value: Any) -> list[Any] | None:
    """Return the time zone annotation of a ``datetime`` or ``time``, or None if it needs none.

    Sets ``CALL.is_unusual`` if decoding would give another zone object, so that the value is not
    cached (see ``recent_values``).
    """
    zone = value.tzinfo
    if zone is UTC and not value.fold:
        return None
    rest = zone_of(value)
    if not (zone is None or type(zone) is timezone or (rest and zone is _zone_named(rest[0]))):
        CALL.is_unusual = True  # it comes back with another zone object
    return rest


def _zone_named(key: str | None) -> ZoneInfo | None:
    return ZoneInfo(key) if key else None


def _deeper(levels: int) -> list[str]:
    """Lines that enter a nested value, and give up if it is close to the limit of nesting."""
    return [f"depth += {levels}", f"if depth > {SAFE_DEPTH}: raise Unusual"]


def _fall_back_if(condition: str) -> str:
    """A line that passes the value to the reference encoder if ``condition`` holds."""
    return f"if {condition}: return other(value, out, depth)"


def _or_reference(levels: int, body: list[str]) -> list[str]:
    """Wrap the lines that write the fields of a class. If a field is missing or has the wrong type,
    they discard the partial output and call the reference encoder, which can store some such
    objects.
    """
    return [
        "start = len(out)",
        *_deeper(levels),
        "try:",
        *indented(body),
        "except (TypeMismatch, KeyError):",
        f"    del out[start:]; other(value, out, depth - {levels})",
    ]


class _Writers:
    """The writers of the exact form, or of the compact form. There is one method for each shape."""

    def __init__(self, *, compact: bool) -> None:
        self._compact: Final = compact
        # Each of these three caches generates a writer when a key is first looked up. They hold the
        # writers for nested values, for values whose hint is ``Any``, and for whole values.
        self._by_hint: Final = Functions(self._make)
        self._by_class: Final = Functions(self._undeclared)
        self.roots: Final = Functions(self._root)
        self._globals: Final = {
            **_GLOBALS,
            "FRAMES": _Frames(compact=compact),
            "BY_CLASS": self._by_class,
            "float_bytes": _long_float if compact else _shortest_float,
            "dumps": dumps if compact else partial(dumps, canonical=True),
        }

    def _root(self, hint: Any) -> Function:
        """Return the writer for a whole value, as opposed to a nested one.

        cbor2 writes a plain tree in one call. Only this writer tests for such a tree, so that no
        part of a value is inspected twice.
        """
        hint = bare(hint)
        write = self._by_hint[hint]
        parts_of = tree_test(hint)
        if parts_of is None or not self._compact:
            return write

        def write_root(value: Any, out: bytearray, depth: int) -> list[Any] | None:
            if (parts := parts_of(value)) is None:
                write(value, out, depth)
            else:
                out += dumps(value)
            return parts

        return write_root

    def _make(self, hint: Any) -> Function:
        """Generate a writer with the method for the hint's shape, such as ``_list``."""
        shape = shape_of(hint)
        other = _by_reference(hint)
        if shape is None:
            return other
        source = Source(self._by_hint, {**self._globals, "other": other, "cls": hint})
        return source.function("value, out, depth", getattr(self, f"_{shape.value}")(hint, source))

    def _part(self, hint: Any, source: Source, otherwise: str = "") -> list[str]:
        """Lines that write the variable ``x``. Atoms are written inline. Any other value goes to
        the function named ``otherwise``, or by default to the writer for ``hint``.
        """
        hint = bare(hint)
        shape = shape_of(hint)
        atoms = atom_types(hint)
        function = "BY_CLASS[type(x)]" if shape is HintShape.ANY else otherwise or source.link(hint)
        lines = [
            f"elif type(x) is {cls.__name__}: {line}"
            for cls, line in _WRITE_ATOM.items()
            if cls in atoms
        ]
        call = f"{function}(x, out, depth)"
        if not lines:
            return [call]
        first_branch = lines[0].removeprefix("el")  # turns "elif" into "if"
        return [first_branch, *lines[1:], f"else: {call}"]

    # -- single values ----------------------------------------------------------------------------

    def _atom(self, hint: Any, source: Source) -> list[str]:
        return ["x = value", *self._part(hint, source, "other")]

    _any = _atom

    def _literal(self, hint: Any, source: Source) -> list[str]:
        known = source.name({each: dumps(each) for each in typing.get_args(hint)})
        return [
            _fall_back_if(f"type(value) not in {source.name(KEYS)} or value not in {known}"),
            f"out += {known}[value]",
        ]

    def _text(self, cls: Any, source: Source) -> list[str]:
        """Lines for a type that is stored as a string, such as ``Decimal`` or ``datetime``."""
        name, write, _ = TEXTS[cls]
        if not hasattr(cls, "tzinfo"):
            is_odd = {  # a copy would differ from the decoded value
                UUID: f" or value.is_safe is not {source.name(SafeUUID.unknown)}",
                Decimal: " or value.is_nan()",
            }
            return [
                _fall_back_if("type(value) is not cls" + is_odd.get(cls, "")),
                f"x = {source.name(write)}(value)",
                _WRITE_ATOM[str],
            ]
        return [
            _fall_back_if("type(value) is not cls"),
            f"x, rest = {source.name(write)}(value), {source.name(_zone_of)}(value)",
            f"if rest is not None: out += {_ANNOTATED + _string(name)!r}",
            _WRITE_ATOM[str],
            "if rest is not None: out += dumps(rest)",
        ]

    def _enum(self, cls: Any, source: Source) -> list[str]:
        """Lines for an enum. They encode each member on first use, and cache its bytes."""
        convert = to_wire(cls)
        known = source.name({})
        values = source.name({member.value for member in cls.__members__.values()})
        note_line = f"{source.name(note_member)}(value)"
        return [
            _fall_back_if(f"type(value) is not cls or value._value_ not in {values}"),
            *([note_line] if is_large_enum(cls) else []),
            # In a request, the reference also notes that this process has sent the class.
            f"if value._value_ not in {known} or {source.name(CALL)}.is_request:",
            f"    {known}[value._value_] = dumps({source.name(convert)}(value))",
            f"out += {known}[value._value_]",
        ]

    # -- collections ------------------------------------------------------------------------------

    def _list(self, hint: Any, source: Source, cls: str = "list") -> list[str]:
        element = bare(argument(hint, 0))
        lines = [_fall_back_if(f"type(value) is not {cls}"), *_deeper(1), "n = len(value)"]
        if element is float and self._compact:
            are_floats = f"{source.name({float})}.issuperset(map(type, value))"
            write = f"out += {source.name(_long_floats)}(value)"
            lines.append(f"if n >= {_BULK_MIN} and {are_floats}: {write}; return")
        elif atoms := atom_types(element):
            are_atoms = f"{source.name(atoms)}.issuperset(map(type, value))"
            lines.append(f"if n >= {_BULK_MIN} and {are_atoms}: out += dumps(value); return")
        return [
            *lines,
            "out += ARRAYS[n] if n < 256 else head(0x80, n)",
            "for x in value:",
            *indented(self._part(element, source)),
        ]

    def _tuple(self, hint: Any, source: Source) -> list[str]:
        elements = typing.get_args(hint)
        if not elements or elements[-1] is Ellipsis:
            return self._list(hint, source, "tuple")
        lines = [
            _fall_back_if(f"type(value) is not tuple or len(value) != {len(elements)}"),
            *_deeper(1),
            f"out += {head(ARRAY, len(elements))!r}",
        ]
        for index, element in enumerate(elements):
            lines += [f"x = value[{index}]", *self._part(element, source)]
        return lines

    def _dict(self, hint: Any, source: Source) -> list[str]:
        keys = source.name(key_types(hint))
        item = bare(argument(hint, 1))
        lines = [
            _fall_back_if(f"type(value) is not dict or not {keys}.issuperset(map(type, value))")
        ]
        if self._compact and (atoms := atom_types(item)):
            are_atoms = f"{source.name(atoms)}.issuperset(map(type, value.values()))"
            lines.append(f"if len(value) >= {_BULK_MIN} and {are_atoms}:")
            lines += indented([*_deeper(DICT_DEPTH), "out += dumps(value); return"])
        return [*lines, *self._items(self._part(item, source))]

    def _typed_dict(self, hint: Any, source: Source) -> list[str]:
        if hint_errors(origin_of(hint)):
            return [_fall_back_if("True")]
        hints = {name: bare(inner) for name, inner in field_hints(hint).items()}
        required = source.name(required_keys(origin_of(hint)))
        writers = source.name(Functions(lambda name: self._by_hint[hints[name]]))
        return [
            _fall_back_if(
                f"type(value) is not dict or not {source.name({str})} >= {{*map(type, value)}}"
            ),
            _fall_back_if(f"not {required} <= value.keys() <= {source.name(frozenset(hints))}"),
            *self._items([f"{writers}[key](x, out, depth)"]),
        ]

    def _items(self, write_item: list[str]) -> list[str]:
        """Lines that write a dict, given the lines that write the value ``x`` of one ``key``."""
        return [
            *_deeper(DICT_DEPTH),
            "before, pairs, after = FRAMES[tuple(value)]",
            "out += before",
            "for data, key in pairs:",
            *indented(["out += data", "x = value[key]", *write_item]),
            "out += after",
        ]

    # -- classes ----------------------------------------------------------------------------------

    def _fields(self, hints: dict[str, Any], getter: str, source: Source) -> list[str]:
        """Lines that write each field's name and value, in canonical order. ``getter`` is a format
        string for the expression that reads a field, such as ``"value.{}"``.
        """
        lines = []
        for data, name in sorted(_with_bytes([*hints]), key=_key_order):
            lines += [f"out += {data!r}", f"x = {getter.format(name)}"]
            lines += self._part(hints[name], source)
        return lines

    def _object(self, cls: Any, source: Source) -> list[str]:
        hints = object_hints(cls) or {}
        lines = [_fall_back_if("type(value) is not cls")]
        if constructor_code(cls) is not None:
            lines.append(_fall_back_if(f"{source.name(is_undeclared_in_request)}(cls)"))
        body = [f"out += {head(_MAP, len(hints))!r}", *self._fields(hints, "value.{}", source)]
        return [*lines, *_or_reference(1, body)]

    def _model(self, cls: Any, source: Source) -> list[str]:
        """Lines for a pydantic model, which also record which fields were set explicitly."""
        hints = model_hints(cls)
        frame = lru_cache(_CACHE_MAX)(partial(self._model_frame, type_name(cls), frozenset(hints)))
        # The usual case: every field was set, and there are no extra or private values.
        all_set = frame(frozenset(hints), False)
        body = [
            "fields, given = value.__dict__, value.__pydantic_fields_set__",
            "extra, private = value.__pydantic_extra__, value.__pydantic_private__",
            "has_more = extra is not None or private is not None",
            f"if given == {source.name(set(hints))} and not has_more: before, after = {all_set!r}",
            f"else: before, after = {source.name(frame)}(frozenset(given), has_more)",
            "out += before",
            *self._fields(hints, "fields[{!r}]", source),
            "out += after",
            "if has_more:",
            "    for x in (extra, private): BY_CLASS[type(x)](x, out, depth)",
        ]
        # The four levels are the tag, its array, the array of parts, and the map of fields.
        return [_fall_back_if("type(value) is not cls"), *_or_reference(4, body)]

    def _model_frame(
        self, name: str, fields: frozenset[str], given: frozenset[str], has_more: bool
    ) -> tuple[bytes, bytes]:
        """The bytes before and after the fields of a model. ``has_more`` is true if its extra
        fields and private attributes will follow.
        """
        if self._compact and given <= fields and not has_more:
            label = [name, *sorted(fields - given)] if given != fields else name
            return head(_MAP, len(fields) + 1) + _UNDEFINED + dumps(label), b""
        before = _ANNOTATED + _string(name) + _UNDEFINED + head(ARRAY, 4) + head(_MAP, len(fields))
        # The array is [fields, names that were set, extra, private]. The last two may be null.
        return before, dumps(sorted(given)) + (b"" if has_more else b"\xf6\xf6")

    # -- values whose hint does not determine their type ------------------------------------------

    def _union(self, hint: Any, source: Source) -> list[str]:
        """Lines for a union. They handle a value whose class identifies exactly one member."""
        members, _ = members_of(hint)
        if len(members) == 1:
            return ["x = value", *self._part(hint, source, source.link(members[0]))]
        origins = [origin_of(member) for member in members]
        member_by_class = {
            origin: member
            for member, origin, is_alike in zip(members, origins, look_alikes(members), strict=True)
            if origins.count(origin) == 1 and not is_alike and shape_of(member)
        }

        def make(cls: type) -> Function:
            other = _by_reference(hint)
            member = member_by_class.get(cls)
            if member is None:
                return other
            tag = None if shape_of(member) is HintShape.MODEL else tag_of(member)
            return _named(tag, self._by_hint[member], other)

        return ["x = value", *self._part(hint, source, f"{source.name(Functions(make))}[type(x)]")]

    def _undeclared(self, cls: type) -> Function:
        """The writer for objects of exactly this class where any value is allowed."""
        other = _by_reference(Any)
        shape = shape_of(cls)
        if cls in ATOMS or cls in (list, dict):
            return self._by_hint[cls]
        if shape is HintShape.TEXT or cls is tuple:
            return _named(tag_of(cls), self._by_hint[cls], other)
        if shape not in (HintShape.MODEL, HintShape.OBJECT, HintShape.ENUM):
            return other
        write = _named(None if shape is HintShape.MODEL else tag_of(cls), self._by_hint[cls], other)

        def write_findable(value: Any, out: bytearray, depth: int) -> None:
            findable(cls)
            write(value, out, depth)

        return write_findable


def _named(name: str | None, write: Function, other: Function) -> Function:
    """A writer that wraps the value in a tag with ``name``, if there is a name. It calls ``other``
    instead if ``write`` refuses the value, or writes a tag itself.
    """
    before = b"" if name is None else _NAMED + _string(name)

    def write_named(value: Any, out: bytearray, depth: int) -> None:
        start = len(out)
        out += before
        try:
            write(value, out, depth + 2 if before else depth)
            if not before or out[start + len(before)] != _TAG:
                return
        except TypeMismatch:
            pass  # another member of a union may accept it
        del out[start:]
        other(value, out, depth)

    return write_named


_WRITERS: Final[dict[bool, _Writers]] = {}


def use_new_converters() -> None:
    """Discard the generated code, which may not know a class's new converter."""
    _WRITERS.update({compact: _Writers(compact=compact) for compact in (False, True)})


def writer_of(hint: Any, compact: bool) -> Callable[[Any, bytearray, int], Any]:
    """Return the writer for a type hint. The writer returns the value's ``tree_parts`` if it has
    computed them. If it raises any exception, the caller must discard the bytes and use the
    reference.
    """
    return _WRITERS[compact].roots[hint]


use_new_converters()
