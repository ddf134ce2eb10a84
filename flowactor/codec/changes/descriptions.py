"""Describes the types with which a value is written, so that later code can tell what it meant.

For example, a ``Price`` with the field ``amount: Decimal`` is stored as ``{"amount": "9.50"}``. Its
description gives the value the type 0, which refers to its first class, ``["object", "shop.Price",
{"amount": "Decimal"}]``.

The wire form leaves out whatever the type hint says: a ``Decimal`` is a string, an enum member is a
number, and a named tuple is an array. A description restores that. It depends only on types, so it
is computed once. A reader whose types have the same description needs to do nothing more.

A description is the array ``[type, classes, names of the classes that no hint names]``. A type is:

====================================  ==========================================================
None                                   the wire form says everything
a string                               a type that is written as a string, such as ``"Decimal"``
a number                               the class at that index of ``classes``
``[kind, item]``                       list, tuple, set, frozenset or deque
``["items", type, ...]``               a tuple with fixed types, or arguments
``["dict", key, item, class name]``    a mapping
``["union", member, ...]``             a union of several types
====================================  ==========================================================

A member of a union is ``[label, type, whether its values are annotated with that label]``.

A class is ``[kind, name, fields, other names, removed names]``. ``fields`` maps names to types, or
the members of an enum to the tokens of their values (see ``members``). Of a large enum, it has only
the members with integers and those that the value contains. Large descriptions are compressed.

Level 7 (``DESCRIBED_VALUES``) introduced descriptions. Level 8 (``NAMED_VALUES``) adds three
things, in forms that level 7 ignores. A class with a converter has the kind ``"converter"``, and
one field with the type that ``encode`` returns. The last class of arguments may have the kind
``"call"``, and lists their parameters. And if any class has fields, the third array ends with the
number 8, which protects those fields (see ``kept_fields``). From level 13 on, the number 13
follows it if one of these classes is not flowactor's own (see ``moves``).

A description also lists *risks*, such as a field that is a descriptor. The writer reads such a
value back once, and refuses it unless writing it again gives the same bytes.

**Costs.** A value with classes grows by some 50 to 500 bytes. A value whose classes have changed
is read by the slower reference decoder until it is written again.

**Rejected alternatives.** A type name on every enum member, ``Decimal`` and tuple would cost time
and space for each row of a large value, and could be removed only by parsing it. A registry of
descriptions in the cluster would make values smaller, but a value in an export, a blob or a client
would not be readable by itself. Guessing a rename from the types of two fields would sometimes be
wrong.

A change must preserve these rules (see ``tests/codec/changes/test_class_changes.py``):

- Descriptions are stored, so the names of kinds and the positions in each array are fixed.
- Equal types must give equal bytes in every process, so sort sets before writing them.
- ``is_unchanged`` compares these bytes. A change of a class that does not show in its description
  is therefore not adapted.
- Every ``int`` inside a type is taken for the index of a class (``_renumbered``, ``outline``).
- Parsed descriptions are cached and shared. Modify only the fresh lists from ``_loaded``.
"""

import collections
import functools
import pathlib
import sys
import typing
import zlib
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, Final

import cbor2

from flowactor._support.lazy_classes import frozen
from flowactor.codec.cbor import load_one, load_unchecked
from flowactor.codec.changes.classes import Names, names_of
from flowactor.codec.changes.envelope import tail_of
from flowactor.codec.changes.members import Token, tokens_of
from flowactor.codec.json.untyped import VALUE_KEY
from flowactor.codec.payloads.converter_registry import Converter, converter_of
from flowactor.codec.payloads.encoder import is_large_enum
from flowactor.codec.payloads.fields import (
    descriptor_fields,
    field_hints,
    layout_of,
    unannotated_fields,
)
from flowactor.codec.payloads.forms import DEPTH_MAX
from flowactor.codec.payloads.input_shape import excess_in_payload
from flowactor.codec.payloads.input_work import size_of
from flowactor.codec.payloads.kinds import KINDS
from flowactor.codec.payloads.models import declared_fields
from flowactor.codec.payloads.types import (
    MAPPINGS,
    SEQUENCES,
    SETS,
    TEXTS,
    TypeMismatch,
    argument,
    bare,
    describe,
    find_imported,
    is_any,
    is_enum,
    is_fielded,
    is_mapping,
    is_model,
    is_named_tuple,
    is_tuple,
    is_typed_dict,
    is_union,
    look_alikes,
    members_of,
    origin_of,
    tag_of,
    type_name,
)
from flowactor.levels import DESCRIBED_VALUES, GUARDED_MOVES, NAMED_VALUES
from flowactor.limits import DESCRIPTION_ITEMS_MAX, LEVEL

OBJECT: Final = "object"
MODEL: Final = "model"
OPEN_MODEL: Final = "model with extras"
TYPED_DICT: Final = "typed dict"
NAMED_TUPLE: Final = "named tuple"
ENUM: Final = "enum"
CONVERTER: Final = "converter"
PATH: Final = "Path"
_CALL: Final = "call"
_CALL_NAME: Final = "()"
_NAME: Final = 1
"""The index of a class's name in its entry."""

_COMPRESSED_FROM_BYTES: Final = 512
_BYTES_MAX: Final = 1 << 20
"""The limit for a description after decompression. A caller may have chosen its bytes."""
_SMALL_BYTES: Final = 16 * 1024
_CLASSES_MAX: Final = 2000
"""Ends the description of a generic class that refers to itself with ever longer arguments."""
_PARAMETERS_MAX: Final = 1000
"""Comparing two lists of parameters takes quadratic time."""
_CACHE_MAX: Final = 4096
_ARRAY_OF_THREE: Final = b"\x83"
"""The first byte of an uncompressed description. No zlib stream begins with it."""


@frozen
class Description:
    """The description of some types.

    Attributes:
        tail: the bytes that follow a value; empty if the wire form needs no description.
        risks: why a value of these types may not come back equal. If there are any, the writer has
            to try reading it.
        large_enums: the enums of which it lists only some members.
    """

    tail: bytes
    risks: tuple[str, ...]
    large_enums: tuple[Any, ...] = ()


def description_of(
    hint: Any, named: frozenset[Any] = frozenset(), level: int = LEVEL
) -> Description:
    """Describe a hint, or a tuple of the hints of arguments. ``named`` has what the encoder found
    only in the value: classes that are stored with their name, and members of large enums.
    """
    options = level >= NAMED_VALUES, level >= GUARDED_MOVES
    try:
        return _cached(hint, named, *options)
    except TypeError:  # a hint with metadata that cannot be hashed
        return _cached.__wrapped__(hint, named, *options)


@functools.lru_cache(_CACHE_MAX)
def _cached(hint: Any, named: frozenset[Any], names_all: bool, is_guarded: bool) -> Description:
    """Build a description. The two flags include the additions of levels 8 and 13."""
    # ``named`` mixes classes with members of large enums, which are pairs of class and name.
    members = {each for each in named if type(each) is tuple}
    describer = _Describer(members, names_all=names_all)
    root = describer.items(hint) if type(hint) is tuple else describer.type(hint)
    others = [cls for cls in sorted(named - members, key=type_name) if cls not in describer.hints]
    names: list[Any] = [type_name(cls) for cls in others if describer.named(cls)]
    risks = tuple(describer.risks)
    classes = describer.classes
    if root is None and not classes:
        return Description(b"", risks)
    with_fields = [name for kind, name, *_ in classes if kind not in (ENUM, CONVERTER)]
    if names_all and with_fields:
        names.append(NAMED_VALUES)  # a reader sees this as ``StoredTypes.is_protected``
    if is_guarded and not all(name.startswith("flowactor.") for name in with_fields):
        names.append(GUARDED_MOVES)
    return Description(_tail(root, classes, names), risks, tuple(describer.large_enums))


def _tail(root: Any, classes: list[Any], names: list[Any]) -> bytes:
    if root is None and not classes:
        return b""
    data = cbor2.dumps([root, classes, names])
    return tail_of(zlib.compress(data) if len(data) >= _COMPRESSED_FROM_BYTES else data)


def _entry(kind: str, name: str, fields: Mapping[str, Any], names: Names) -> list[Any]:
    declared = [names.other, names.removed] if names.other or names.removed else []
    return [kind, name, fields, *declared]


def tail_with_parameters(tail: bytes, names: Names) -> bytes:
    """Add the parameters to a description of arguments, which may be empty."""
    root, classes, named = _loaded(tail) if tail else (None, [], [])
    call = _entry(_CALL, _CALL_NAME, dict.fromkeys(names.current), names)
    return _tail(root, [*classes, call], named)


def tail_with_fields(
    tail: bytes, name: str, added: Iterable[str], old: "StoredClass", types: "StoredTypes"
) -> bytes:
    """Add fields of a stored class to the class ``name``, and list them as removed. ``types`` is
    the description that ``old`` is from. The classes of these fields are copied from it.

    Raises:
        TypeMismatch: the class already has other added fields, or other types for them.
    """
    root, classes, named = _loaded(tail)
    current = stored_types(tail).by_name
    _, old_entries, _ = _loaded(types.types_tail)
    # A field without a hint may hold any class that the old value has named, so copy those too.
    unhinted = [x for x in types.named if x not in current and x in types.by_name]
    roots = [index for index, entry in enumerate(old_entries) if entry[_NAME] in unhinted]
    fields, copied = _extracted({x: old.fields.get(x) for x in added}, old_entries, roots)
    targets = [entry for entry in classes if entry[_NAME] == name]
    kind, _, present, *declarations = targets[-1]
    # Another object in the same value may already have added these fields. The two must agree.
    shared = {field: stored for field, stored in present.items() if field in fields}
    if shared:
        is_in_order = kind != NAMED_TUPLE or [*present][-len(fields) :] == [*fields]
        wanted = {field: fields[field] for field in shared}
        if not is_in_order or _extracted(shared, classes, []) != _extracted(wanted, copied, []):
            raise TypeMismatch("its fields have different types")
        if len(shared) == len(fields):
            return tail
    elif kind == NAMED_TUPLE and declarations:
        # A field that is also listed as removed was added for another object. It already has the
        # position after the declared fields.
        _, listed_as_removed = declarations
        if current[name].fields.keys() & listed_as_removed:
            raise TypeMismatch("its fields have different positions")

    # The copies come first, because a reader finds the last class with a name.
    def shifted(index: int) -> int:
        return index + len(copied)

    root = _renumbered(root, shifted)
    classes = [_renumbered_class(entry, shifted) for entry in classes]
    for entry in classes:
        if entry[_NAME] == name:
            _add_as_removed(entry, fields, old)
    return _tail(root, [*copied, *classes], [*unhinted, *named])


def _add_as_removed(entry: list[Any], added: Mapping[str, Any], old: "StoredClass") -> None:
    """Add fields to a class's entry, with their other names in ``old``, and mark them removed."""
    kind, name, fields, *declarations = entry
    declared: list[Any] = declarations or [{}, []]
    other_names, removed = declared
    inherited = {field: old.names.other[field] for field in added if field in old.names.other}
    entry[:] = [kind, name, {**fields, **added}, {**inherited, **other_names}, [*removed, *added]]


def _extracted(
    fields: Mapping[str, Any], entries: list[Any], roots: list[int]
) -> tuple[dict[str, Any], list[Any]]:
    """Cut a self-contained piece out of a description. Return ``fields`` and the classes that they
    or ``roots`` refer to, directly or indirectly, with the classes renumbered from 0.
    """
    needed = list[int]()

    def number(index: int) -> int:
        if index not in needed:
            needed.append(index)
        return needed.index(index)

    new_fields = {name: _renumbered(stored, number) for name, stored in fields.items()}
    _renumbered(roots, number)  # only to add them to ``needed``
    # ``number`` appends to ``needed`` during this loop, which therefore reaches nested classes.
    return new_fields, [_renumbered_class(entries[index], number) for index in needed]


def _renumbered(stored: Any, number: Callable[[int], int]) -> Any:
    """Return a type with ``number`` applied to each class index in it."""
    if type(stored) is list:
        return [_renumbered(part, number) for part in stored]
    return number(stored) if type(stored) is int else stored


def _renumbered_class(entry: list[Any], number: Callable[[int], int]) -> list[Any]:
    kind, name, fields, *declared = entry
    if kind != ENUM:  # the fields of an enum are its members
        fields = {field: _renumbered(stored, number) for field, stored in fields.items()}
    return [kind, name, fields, *declared]


use_new_converters: Final = _cached.cache_clear


class _Describer:
    """Walks through type hints, and collects the classes for one description.

    Args:
        members: the members of large enums that the value contains, as pairs of class and name.
        names_all: include the additions of level 8 (``NAMED_VALUES``).

    Attributes:
        hints, classes: parallel lists of the classes found so far, and their entries.
    """

    def __init__(self, members: set[tuple[type, str]], *, names_all: bool) -> None:
        self._members: Final = members
        self._names_all: Final = names_all
        self._converted: Final[set[type]] = set()  # the classes whose converters were visited
        self.large_enums: Final[list[Any]] = []
        self.hints: Final[list[Any]] = []
        self.classes: Final[list[Any]] = []
        self.risks: Final[list[str]] = []

    def named(self, cls: type) -> bool:
        """Describe a class that no hint names. Returns False if it needs no description."""
        if self._names_all and (converter := converter_of(cls)):
            self._converter(converter)
            return cls in self.hints
        if find_imported(name := type_name(cls)) is None:
            self.risks.append(
                f"other processes cannot find the class {name}: name exactly this class in a type"
                " hint, or define it at the top of a module"
            )
        return self.type(cls) is not None

    def items(self, hints: Iterable[Any]) -> Any:
        """Return the type of a fixed tuple or of arguments, without any trailing None."""
        types = list(map(self.type, hints))
        while types and types[-1] is None:
            types.pop()
        return ["items", *types] if types else None

    def type(self, hint: Any) -> Any:
        """Return the type for a hint, in the notation of the module's docstring."""
        hint = bare(hint)
        origin = origin_of(hint)
        arguments = typing.get_args(hint)
        if hint is None or is_any(hint):
            return None
        if converter := converter_of(hint):
            self._converter(converter)
            return None  # its wire form names the class
        if is_union(hint):
            return self._union(hint)
        if origin is typing.Literal:
            enums = {type(value) for value in arguments if is_enum(type(value))}
            self._members.update((type(x), x.name) for x in arguments if type(x) in enums)
            return self.type(enums.pop()) if len(enums) == 1 else None
        if _kind_of(hint):
            return self._class(hint)
        if not isinstance(origin, type) or origin in KINDS:
            return None
        if hint is pathlib.Path:
            return PATH
        for base in origin.__mro__:
            if base in TEXTS:
                text_name, _, _ = TEXTS[base]
                return text_name
        return self._collection(hint)

    def _collection(self, hint: Any) -> Any:
        origin = origin_of(hint)
        arguments = typing.get_args(hint)
        if is_mapping(hint):
            name = "dict" if origin in MAPPINGS else type_name(origin)
            parts = [self.type(argument(hint, 0)), self.type(argument(hint, 1)), name]
            return None if parts == [None, None, "dict"] else ["dict", *parts]
        if is_tuple(hint) and arguments and arguments[-1] is not Ellipsis:
            return self.items(arguments) or ["items"]
        if origin in SEQUENCES:
            item = self.type(argument(hint, 0))
            return None if item is None else ["list", item]
        if origin in (tuple, frozenset, collections.deque, *SETS):
            kind = origin.__name__ if origin in (tuple, frozenset, collections.deque) else "set"
            return [kind, self.type(argument(hint, 0))]
        if arguments and origin.__module__.partition(".")[0] != "numpy":
            self.risks.append(f"values of the type {describe(hint)} cannot be stored")
        return None

    def _union(self, hint: Any) -> Any:
        members, _ = members_of(hint)
        types = list(map(self.type, members))
        if len(types) == 1:
            return types[0]
        if all(each is None for each in types) and not any(look_alikes(members)):
            return None
        union: list[Any] = ["union"]
        for member, stored, is_alike in zip(members, types, look_alikes(members), strict=True):
            tag = tag_of(member)
            # Members such as ``list[int]`` and ``list[Decimal]`` have no tag to tell them apart.
            is_annotated = is_alike and not tag
            union.append([tag or describe(member), stored, is_annotated])
        return union

    def _converter(self, converter: Converter) -> None:
        """Add an entry for a class with a converter, if the converter's output needs one."""
        if not self._names_all or converter.cls in self._converted:
            return
        self._converted.add(converter.cls)
        risks_before = len(self.risks)
        stored = self.type(converter.stored_type)
        del self.risks[risks_before:]  # ``decode`` decides what comes back
        if stored is not None:
            self.hints.append(converter.cls)
            self.classes.append([CONVERTER, converter.name, {VALUE_KEY: stored}])

    def _tokens(self, cls: Any) -> dict[str, Token]:
        """The members to list for an enum. Enums of the standard library list none, because their
        values do not change, and some of them are long.
        """
        package = cls.__module__.partition(".")[0]
        if package in sys.stdlib_module_names - {"__main__", "enum", "types"}:
            return {}
        values = {name: x.value for name, x in cls.__members__.items()}
        numbers: dict[str, Token] = {name: x for name, x in values.items() if type(x) is int}
        if not self._names_all or len(numbers) == len(values):
            return numbers
        if not is_large_enum(cls):
            return tokens_of(cls)
        self.large_enums.append(cls)
        tokens = tokens_of(cls).items()
        return {name: x for name, x in tokens if name in numbers or (cls, name) in self._members}

    def _class(self, hint: Any) -> int | None:
        """Add a class unless it is already listed, and return its index."""
        if hint in self.hints:
            return self.hints.index(hint)
        if len(self.hints) >= _CLASSES_MAX:
            return None
        cls = origin_of(hint)
        index = len(self.hints)
        self.hints.append(hint)
        self.classes.append(None)  # its fields may refer to it
        if is_enum(cls):
            fields = self._tokens(cls)
            names = names_of(cls, cls.__members__)
        else:
            risks_before = len(self.risks)
            hints = hints_by_field(hint)
            fields = {name: self.type(x) for name, x in hints.items()}
            names = names_of(cls, hints)
            if is_model(cls):
                # A model's field is no risk: if its hint fails, it is written without the hint.
                del self.risks[risks_before:]
        if is_fielded(cls) and (descriptors := descriptor_fields(cls)):
            self.risks.insert(
                0,
                f"the field {descriptors[0]!r} of {type_name(cls)} is a descriptor, so its value"
                " cannot be restored as it was: pass a plain dataclass or an id, or call"
                f" fa.register_converter({cls.__name__}, encode=..., decode=...)",
            )
        self.classes[index] = _entry(_kind_of(hint), type_name(cls), fields, names)
        return index


def _kind_of(hint: Any) -> str:
    """The kind of a class that has fields or members; empty for any other type."""
    if is_enum(hint):
        return ENUM
    if is_model(hint):
        return OPEN_MODEL if hint.model_config.get("extra") == "allow" else MODEL
    if is_typed_dict(hint):
        return TYPED_DICT
    if is_fielded(hint):
        return OBJECT
    return NAMED_TUPLE if is_named_tuple(hint) else ""


def has_fields(hint: Any) -> bool:
    """True for a class whose values are stored field by field."""
    return _kind_of(hint) not in ("", ENUM)


def hints_by_field(hint: Any) -> dict[str, Any]:
    """The types of the fields of any class that has fields, in order."""
    cls = origin_of(hint)
    if is_model(cls):
        try:
            fields = {name: field.annotation for name, field in declared_fields(cls).items()}
        except TypeMismatch:  # writing a value reports it, if there is one
            return {}
        return fields | dict.fromkeys(sorted(cls.__private_attributes__), Any)
    hints = field_hints(hint)
    if is_typed_dict(hint):
        return hints
    hints |= unannotated_fields(cls)
    names = [field.name for field in layout_of(cls).fields] if is_fielded(cls) else cls._fields
    return {name: hints.get(name, Any) for name in names}


# -- reading a description ------------------------------------------------------------------------


@frozen(slots=False)
class StoredClass:
    """A class as it was when a value was written. ``fields`` is as in the module's docstring."""

    kind: str
    name: str
    fields: Mapping[str, Any]
    names: Names

    @functools.cached_property
    def size(self) -> int:
        """The number of its names, which bounds the work of comparing it with a class."""
        return size_of((self.fields, self.names.other, self.names.removed))


@frozen
class StoredTypes:
    """A parsed description.

    Attributes:
        named: the names of the classes that no hint named.
        is_protected: its fields must not be erased; see ``kept_fields``.
        is_guarded: it is refused if a field seems to have moved, or if it is input with a field
            that the class lacks; see ``moves`` and ``unknown_fields``.
        parameters: the function's parameters, if it describes arguments that keep their names.
        types_tail: the same description without the parameters.
    """

    root: Any
    classes: tuple[StoredClass, ...]
    named: tuple[str, ...]
    by_name: Mapping[str, StoredClass]
    is_protected: bool
    is_guarded: bool
    parameters: Names | None
    types_tail: bytes


def stored_types(tail: bytes) -> StoredTypes:
    """Parse the tail of a described payload.

    Raises:
        TypeMismatch: it is malformed.
    """
    small = _parsed_if_small(tail) if len(tail) <= _SMALL_BYTES else None
    return small or _parsed_large(tail)


def excess_in_description(tail: bytes) -> str:
    """The reason why a caller's description is too expensive to parse, or ""."""
    if len(tail) > _SMALL_BYTES:  # the cache would keep a large tail in memory
        return _excess_cached.__wrapped__(tail)
    return _excess_cached(tail)


@functools.lru_cache(256)
def _excess_cached(tail: bytes) -> str:
    if reason := excess_in_payload(tail, DESCRIPTION_ITEMS_MAX):
        return reason
    return excess_in_payload(_uncompressed(tail), DESCRIPTION_ITEMS_MAX)


def _uncompressed(tail: bytes) -> bytes:
    """The description in a tail; empty if that is malformed."""
    try:
        # A tail is the array ``[description, size]``. The 2 limits the depth of nesting.
        data: bytes = load_unchecked(tail, 2, immutable=False)[0]
        if not data.startswith(_ARRAY_OF_THREE):
            data = zlib.decompressobj().decompress(data, _BYTES_MAX)
        return data[:_BYTES_MAX]
    except Exception:  # noqa: BLE001  # cbor2 raises errors of many types on malformed input
        return b""


@functools.lru_cache(256)
def _parsed_if_small(tail: bytes) -> StoredTypes | None:
    """Parse and cache a description, or return None if it is large. A short compressed tail can
    take megabytes once it is parsed, so large ones have a much smaller cache.
    """
    return _parsed(tail) if len(_uncompressed(tail)) <= _SMALL_BYTES else None


def _loaded(tail: bytes) -> Any:
    return load_one(_uncompressed(tail), depth_max=DEPTH_MAX)


def _parsed(tail: bytes) -> StoredTypes:
    try:
        root, entries, named = _loaded(tail)
        parameters = None
        if entries and entries[-1][0] == _CALL:
            _, _, *call_names = entries.pop()
            parameters = _parameters(*call_names)
            tail = _tail(root, entries, named)
        classes = tuple(
            StoredClass(kind, name, fields, Names(fields.keys(), *declared))
            for kind, name, fields, *declared in entries
        )
        by_name = {each.name: each for each in classes}
        names = tuple(name for name in named if type(name) is str)
        marks = NAMED_VALUES in named, GUARDED_MOVES in named
        return StoredTypes(root, classes, names, by_name, *marks, parameters, tail)
    except Exception:  # noqa: BLE001  # cbor2 raises errors of many types on malformed input
        raise TypeMismatch("the description of its types is malformed") from None


def _parameters(current: Collection[Any], other: Any = None, removed: Iterable[Any] = ()) -> Names:
    """Parse a list of parameters. It may be untrusted, so all names are converted to strings."""
    if len(current) > _PARAMETERS_MAX:
        raise TypeMismatch("it has too many parameters")
    earlier = {str(name): [*map(str, names)] for name, names in (other or {}).items()}
    return Names(tuple(map(str, current)), earlier, [*map(str, removed)])


_parsed_large: Final = functools.lru_cache(4)(_parsed)


def description_of_keys(hint: Any, level: int = LEVEL) -> bytes:
    """The tail that describes the keys of a ``Map``. It lists all members of their enums."""
    level = min(level, NAMED_VALUES)  # the mark of level 13 has no meaning for keys
    found = description_of(hint, level=level)
    members = frozenset((cls, name) for cls in found.large_enums for name in cls.__members__)
    return description_of(hint, members, level).tail if members else found.tail


def is_unchanged(tail: bytes, hint: Any) -> bool:
    """True if a value with this tail was written with types that equal the current ones.

    A tail also depends on the value and on the level. So if the hint alone gives another tail, this
    describes the hint again with the classes that the value has named: first as level 7 did, and
    then with the stored members of large enums.
    """
    if tail == description_of(hint).tail or tail == description_of(hint, level=NAMED_VALUES).tail:
        return True
    types = stored_types(tail)
    named: frozenset[Any] = frozenset(map(find_imported, types.named))
    if not all(isinstance(cls, type) for cls in named):
        return False
    if tail == description_of(hint, named, DESCRIBED_VALUES).tail:
        return True
    members = {
        (cls, name)
        for cls in description_of(hint, named).large_enums
        if (old := types.by_name.get(type_name(cls)))
        for name in old.fields
        if name in cls.__members__
    }
    level = LEVEL if types.is_guarded else NAMED_VALUES
    return tail == description_of(hint, named | members, level).tail


def outline(stored: Any, types: StoredTypes) -> Any:
    """A type with the names of its classes instead of their indexes, for comparing descriptions."""
    if type(stored) is int:
        return types.classes[stored].name.rpartition(".")[2]
    return [outline(part, types) for part in stored] if type(stored) is list else stored


def outline_of(hint: Any) -> Any:
    """The ``outline`` of a current hint."""
    tail = description_of(hint).tail
    return outline(stored_types(tail).root, stored_types(tail)) if tail else None
