"""Generates the functions that encode the records of one class, and build them from tuples.

The plain form of a record is a tuple of its tag and its fields.

The functions do what ``record_layouts`` does, with each field written out. For invalid input they
raise one of ``MISFITS``, and the caller asks ``record_layouts`` for the reason.
The source is made of the names and types of a class's fields, never of data. For ``InboxRef``::

    def decode(plain):
        if len(plain) > 2: raise TypeError
        f0 = plain[1]
        if type(f0) is not int: raise TypeError
        return cls(f0)

The encoders write arrays themselves, because cbor2 takes ten times as long for an array as for a
number or a string.
"""

import enum
import types
import typing
from collections.abc import Callable, Iterable
from functools import lru_cache
from typing import Any, Final

from cbor2 import dumps

from flowactor.codec.cbor import ARRAY, head
from flowactor.codec.record_layouts import BY_CLASS, BY_TAG, PLAIN, RecordLayout

Function = Callable[..., Any]
MISFITS: Final = (TypeError, ValueError, LookupError)

_CACHE_MAX: Final = 1000
"""How many decoded records are cached and shared for a class with ``@record(recurs=True)``."""
_SHORT: Final = 24
"""Shorter arrays have a head of one byte."""


class _Functions(dict[Any, Function]):
    """Functions that are made at their first use. Two threads may make the same one twice."""

    def __init__(self, make: Callable[[Any], Function]) -> None:
        self._make: Final = make

    def __missing__(self, key: Any) -> Function:
        function = self[key] = self._make(key)
        return function

    def only(self, keys: Iterable[Any]) -> "_Functions":
        """Return a table that raises ``KeyError`` for all other keys."""
        allowed = {key: key for key in keys}
        return _Functions(lambda key: self[allowed[key]])


class _Source:
    """The source of one function, and the objects that it refers to."""

    def __init__(self, layout: RecordLayout) -> None:
        self._layout: Final = layout
        make = lru_cache(_CACHE_MAX)(layout.cls) if layout.recurs else layout.cls
        self._objects: Final[dict[str, Any]] = {"cls": make, "dumps": dumps, "__name__": __name__}
        """The globals of the generated code. The module name marks it as flowactor's own."""

    def name(self, value: object) -> str:
        """Return a name by which the function can use ``value``."""
        name = f"c{len(self._objects)}"
        self._objects[name] = value
        return name

    def function(self, head: str, body: list[str]) -> Function:
        """Compile the function."""
        text = "\n".join([f"def {head}:", *_indented(body)])
        exec(compile(text, f"<codec of {self._layout.cls.__name__}>", "exec"), self._objects)  # noqa: S102
        made: Function = self._objects[head.partition("(")[0]]
        return made

    def _is_not(self, name: str, kinds: Iterable[type]) -> str:
        """Return an expression that is true if the variable has none of these exact types."""
        others = (f"type({name}) is not {self.name(kind)}" for kind in dict.fromkeys(kinds))
        return " and ".join(others)

    def _require(self, name: str, kinds: Iterable[type]) -> str:
        return f"if {self._is_not(name, kinds)}: raise TypeError"

    def read(self, name: str, hint: Any) -> list[str]:
        """Return lines that check the plain value in the variable ``name``, and convert it."""
        hint = _base(hint)
        if typing.get_origin(hint) is tuple:
            return [self._require(name, [tuple]), *self._read_items(name, typing.get_args(hint))]
        if isinstance(hint, type) and issubclass(hint, enum.Enum):
            members = {member.value: member for member in hint}
            lookup = f"{name} = {self.name(members)}[{name}]"
            return [self._require(name, map(type, members)), lookup]
        plain, records = _members(hint)
        if not records:
            return [self._require(name, plain)]
        table = self.name(DECODERS.only(BY_CLASS[cls].tag for cls in records))
        lines = [
            f"if type({name}) is not tuple or type({name}[0]) is not int: raise TypeError",
            f"{name} = {table}[{name}[0]]({name})",
        ]
        return [f"if {self._is_not(name, plain)}:", *_indented(lines)] if plain else lines

    def _read_items(self, name: str, hints: tuple[Any, ...]) -> list[str]:
        if hints[-1] is not Ellipsis:  # such tuples contain only plain values
            items = {f"{name}_{index}": hint for index, hint in enumerate(hints)}
            checks = [line for item, hint in items.items() for line in self.read(item, hint)]
            return [f"{', '.join(items)}, = {name}", *checks]
        item = f"{name}_item"
        converted = f"{name}_items"
        loop = [f"for {item} in {name}:", *_indented(self.read(item, hints[0]))]
        if _is_plain(hints[0]):
            return loop
        loop += _indented([f"{converted}.append({item})"])
        return [f"{converted} = []", *loop, f"{name} = tuple({converted})"]

    def write(self, name: str, hint: Any) -> list[str]:
        """Return lines that check the variable ``name``, and pass its bytes to ``add``."""
        hint = _base(hint)
        if typing.get_origin(hint) is tuple:
            return [self._require(name, [tuple]), *self._write_items(name, typing.get_args(hint))]
        if isinstance(hint, enum.EnumType):
            return [self._require(name, [hint]), f"add(dumps({name}._value_))"]
        plain, records = _members(hint)
        if not records:
            return [self._require(name, plain), f"add(dumps({name}))"]
        line = f"{self.name(ENCODERS.only(records))}[type({name})]({name}, add)"
        if not plain:
            return [line]
        return [f"if {self._is_not(name, plain)}: {line}", f"else: add(dumps({name}))"]

    def _write_items(self, name: str, hints: tuple[Any, ...]) -> list[str]:
        if hints[-1] is not Ellipsis:
            items = {f"{name}_{index}": hint for index, hint in enumerate(hints)}
            lines = [line for item, hint in items.items() for line in self.write(item, hint)]
            return [f"{', '.join(items)}, = {name}", f"add({head(ARRAY, len(hints))!r})", *lines]
        short = self.name([head(ARRAY, count) for count in range(_SHORT)])
        return [
            f"n = len({name})",
            f"add({short}[n] if n < {_SHORT} else {self.name(head)}({ARRAY}, n))",
            f"for {name}_item in {name}:",
            *_indented(self.write(f"{name}_item", hints[0])),
        ]


def _indented(lines: Iterable[str]) -> list[str]:
    return [f"    {line}" for line in lines]


def _base(hint: Any) -> Any:
    """The underlying type of a ``NewType``, or else the hint itself."""
    return getattr(hint, "__supertype__", hint)


def _members(hint: Any) -> tuple[list[type], list[type]]:
    """The plain types and the record classes that a hint allows."""
    is_union = typing.get_origin(hint) in (typing.Union, types.UnionType)
    members = typing.get_args(hint) if is_union else (hint,)
    return [cls for cls in members if cls in PLAIN], [cls for cls in members if cls not in PLAIN]


def _is_plain(hint: Any) -> bool:
    """True if values of this type are stored as they are."""
    hint = _base(hint)
    parts = typing.get_args(hint)
    return all(map(_is_plain, parts)) if parts else hint in PLAIN or hint is Ellipsis


def _fields(count: int) -> str:
    """Return the argument list ``f0, f1, ...`` for the first ``count`` fields."""
    return "".join(f"f{index}, " for index in range(count))


def _encoder(cls: type) -> Function:
    """Generate ``encode(value, add)``. Its variable ``count`` is the number of fields to write,
    which excludes trailing ``since`` fields that have their defaults.
    """
    layout = BY_CLASS[cls]
    source = _Source(layout)
    total = len(layout.names)
    first_added = total - len(layout.added)
    body = [f"f{index} = value.{name}" for index, name in enumerate(layout.names)]
    body.append(f"count = {total}")
    for index, default in reversed([*enumerate(layout.added, first_added)]):
        body.append(f"if count == {index + 1} and f{index} == {source.name(default)}: count -= 1")
    # For each number of fields: the head of the array, followed by the tag.
    starts = [head(ARRAY, count + 1) + dumps(layout.tag) for count in range(total + 1)]
    body.append(f"add({source.name(starts)}[count])")
    for index, hint in enumerate(layout.hints()):
        if index >= first_added:
            body.append(f"if count == {index}: return")
        body += source.write(f"f{index}", hint)
    return source.function("encode(value, add)", body)


def _decoder(tag: int) -> Function:
    """Generate ``decode(plain)``. If the tuple ends early, the remaining fields get their
    defaults.
    """
    layout = BY_TAG[tag]
    source = _Source(layout)
    count = len(layout.names)
    body = [f"if len(plain) > {count + 1}: raise TypeError"]
    for index, hint in enumerate(layout.hints()):
        if index >= layout.required:
            body.append(f"if len(plain) == {index + 1}: return cls({_fields(index)})")
        body += [f"f{index} = plain[{index + 1}]", *source.read(f"f{index}", hint)]
    return source.function("decode(plain)", [*body, f"return cls({_fields(count)})"])


ENCODERS: Final = _Functions(_encoder)
"""By class. Each takes a record, and a function that collects the pieces of its bytes."""
DECODERS: Final = _Functions(_decoder)
"""By tag. Each takes a tuple that begins with its tag."""
