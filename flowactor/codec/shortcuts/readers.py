"""Generates a function for each type hint that converts the wire form to a value.

Take the wire form ``{"sku": "a"}`` of a dataclass with the field ``sku: str``. The reader of that
class checks that the map has one entry, takes ``x0 = fields["sku"]``, checks its type, and returns
``cls(sku=x0)``. Whenever something is unexpected, it returns ``other(plain)`` instead, which asks
the reference decoder (``payloads.decoder``).

``_Readers`` has one method for each ``HintShape`` of hint, which returns the lines of the function.
In these lines, ``plain`` is the wire form and ``cls`` is the hint. ``source.name(obj)`` makes an
object available as a global variable, and ``source.link(hint)`` does so for the reader of another
hint.

Arrays and maps inside a tag are decoded as ``tuple`` and ``FrozenMap``, and elsewhere as ``list``
and ``dict``. Nobody else has a reference to the latter, so a reader may return them as they are.

**A change must preserve** the reference's results
(``tests/codec/shortcuts/test_generated_code.py``). Falling back or raising is safe, but accepting
more is not. Readers also get untrusted input, so ``check_constructor`` must precede a class's own
code. ``announce`` must precede a class's first object, because it lets the workflow engine make the
class's methods iterate over sets in a fixed order.
"""

import typing
from collections.abc import Callable
from itertools import product
from typing import Any, Final

from cbor2 import CBORTag

from flowactor._support.lazy_annotations import required_keys
from flowactor.codec.cbor import FrozenMap
from flowactor.codec.changes.reader import read_undescribed
from flowactor.codec.payloads.compact_form import MODEL_KEY, expanded
from flowactor.codec.payloads.decoder import decoder_of
from flowactor.codec.payloads.fields import field_hints, layout_of
from flowactor.codec.payloads.forms import (
    ARRAYS,
    MODEL_PARTS,
    NO_FIRST_FORM,
    OBJECT_TAG,
    UNDECLARED,
    is_annotated,
)
from flowactor.codec.payloads.guard import check_constructor, needs_check
from flowactor.codec.payloads.kinds import class_for, kind_named
from flowactor.codec.payloads.models import uses_enum_values, with_enum_values
from flowactor.codec.payloads.types import (
    TAGGED,
    TEXTS,
    argument,
    bare,
    class_named,
    is_model,
    look_alikes,
    members_of,
    object_in,
    origin_of,
    tag_of,
    type_name,
)
from flowactor.codec.payloads.unresolved_hints import hint_errors
from flowactor.codec.payloads.value_classes import announce
from flowactor.codec.shortcuts.common import (
    ATOMS,
    Function,
    Functions,
    HintShape,
    Source,
    atom_types,
    indented,
    key_types,
    model_hints,
    object_hints,
    shape_of,
    slot_of,
    tree_test,
)

_MAPS: Final = (dict, FrozenMap)
_OTHER: Final = "return other(plain)"
"""The statement with which generated code falls back to the reference decoder."""


def _ordered(plain: Any) -> dict[Any, Any] | None:
    """The items of a map, or of a ``dict`` whose annotation has only its order. Otherwise None."""
    if type(plain) is FrozenMap:
        return dict(plain.items())
    if type(plain) is not CBORTag or plain.tag != OBJECT_TAG:
        return None
    match plain.value:
        case ("dict", first, rest) if type(rest) is FrozenMap and len(rest) == 1:
            if "order" in rest:
                sorted_items = [*first.items()]
                return dict(map(sorted_items.__getitem__, rest["order"]))
    return None


def _model_name(plain: Any) -> Any:
    """The class name of a model in either form. None for most other values."""
    if type(plain) in _MAPS:
        label = plain.get(MODEL_KEY)
        # The label is the name, or an array of the name and the fields that were not set.
        return label[0] if type(label) in ARRAYS else label
    if is_annotated(plain):
        name, first, rest = plain.value
        if first is NO_FIRST_FORM and type(rest) is tuple and len(rest) == MODEL_PARTS:
            return name
    return None


_GLOBALS: Final = {
    "ARRAYS": ARRAYS,
    "MAPS": _MAPS,
    "CBORTag": CBORTag,
    "MODEL_KEY": MODEL_KEY,
    "NO_FIRST_FORM": NO_FIRST_FORM,
    "ordered": _ordered,
    "is_annotated": is_annotated,
    "new": object.__new__,
}


class _Readers:
    """The readers for one kind of payload. There is one method for each shape.

    Args:
        strict: refuse fields that a class does not have.
        short: accept the short form of Pydantic models (see ``payloads.compact_form``).
        undescribed: the payloads were recorded without a description, so their classes may have
            changed unnoticed.
    """

    def __init__(self, *, strict: bool, short: bool, undescribed: bool) -> None:
        self._undescribed: Final = undescribed
        self._strict: Final = strict
        self._short: Final = short
        self._by_hint: Final = Functions(self._make)  # the readers of nested values, by bare hint
        self.roots: Final = Functions(self._root)  # the readers of whole values, by any hint

    def _root(self, hint: Any) -> Function:
        """The reader of a whole value. It returns a matching plain tree without converting it."""
        hint = bare(hint)
        read = self._by_hint[hint]
        parts_of = tree_test(hint)
        if parts_of is None:
            return read
        return lambda plain: read(plain) if parts_of(plain) is None else plain

    def _by_reference(self, hint: Any) -> Function:
        if self._undescribed:
            return lambda x: read_undescribed(expanded(x) if self._short else x, hint)
        return lambda x: decoder_of(hint, self._strict)(expanded(x) if self._short else x)

    def _make(self, hint: Any) -> Function:
        shape = shape_of(hint)
        other = self._by_reference(hint)
        if shape is None:
            return other
        source = Source(self._by_hint, {**_GLOBALS, "other": other, "cls": hint})
        return source.function("plain", getattr(self, f"_{shape.value}")(hint, source))

    def _part(self, name: str, hint: Any, source: Source, check: str = "") -> list[str]:
        """Lines that replace the variable ``name`` by its value. They run ``check`` first, unless
        it is an atom of the right type.
        """
        hint = bare(hint)
        atoms = atom_types(hint)
        lines = [check] if check else []
        lines.append(f"{name} = {source.link(hint)}({name})")
        if not atoms:
            return lines
        test = f"is not {hint.__name__}" if hint in ATOMS else f"not in {source.name(atoms)}"
        return [f"if type({name}) {test}:", *indented(lines)]

    # -- single values ----------------------------------------------------------------------------

    def _atom(self, _hint: Any, _source: Source) -> list[str]:
        return ["return plain if type(plain) is cls else other(plain)"]

    def _literal(self, hint: Any, source: Source) -> list[str]:
        strings = source.name({value for value in typing.get_args(hint) if type(value) is str})
        return [f"return plain if type(plain) is str and plain in {strings} else other(plain)"]

    def _text(self, cls: Any, source: Source) -> list[str]:
        """Lines for a type that is stored as a string. A time that ends with the name of its zone,
        as in ``[Europe/Berlin]``, is left to the reference.
        """
        _, _, parse = TEXTS[cls]
        return [
            f"if type(plain) is not str or plain[-1:] == ']': {_OTHER}",
            f"return {source.name(parse)}(plain)",
        ]

    def _enum(self, cls: Any, source: Source) -> list[str]:
        """Lines that look up a member by its value, which may be in ``27([name, value, None])``."""
        announce(cls)
        members = source.name({member.value: member for member in cls.__members__.values()})
        return [
            "x = plain",
            # ``[::2]`` selects the name and the None.
            f"if is_annotated(x) and x.value[::2] == ({type_name(cls)!r}, None): x = x.value[1]",
            f"if (type(x) is str or type(x) is int) and x in {members}: return {members}[x]",
            _OTHER,
        ]

    # -- collections ------------------------------------------------------------------------------

    def _list(self, hint: Any, source: Source, cls: str = "list") -> list[str]:
        element = bare(argument(hint, 0))
        lines = [f"if type(plain) not in ARRAYS: {_OTHER}"]
        if atoms := atom_types(element):
            lines.append(
                f"if {source.name(atoms)}.issuperset(map(type, plain)): return {cls}(plain)"
            )
        read = source.link(element)
        convert = "" if cls == "list" else cls
        return [*lines, f"return {convert}([{read}(x) for x in plain])"]

    def _tuple(self, hint: Any, source: Source) -> list[str]:
        elements = typing.get_args(hint)
        if not elements or elements[-1] is Ellipsis:
            return self._list(hint, source, "tuple")
        names = "".join(f"x{index}, " for index in range(len(elements)))
        lines = [
            f"if type(plain) not in ARRAYS or len(plain) != {len(elements)}: {_OTHER}",
            f"{names} = plain",
        ]
        for index, element in enumerate(elements):
            lines += self._part(f"x{index}", element, source)
        return [*lines, f"return {names}"]

    def _items(self, keys: frozenset[type], source: Source) -> list[str]:
        """Lines that set ``items`` to a dict in its original order, whose keys have these types."""
        return [
            "items = plain if type(plain) is dict else ordered(plain)",
            f"if items is None or not {source.name(keys)}.issuperset(map(type, items)): {_OTHER}",
        ]

    def _dict(self, hint: Any, source: Source) -> list[str]:
        item = bare(argument(hint, 1))
        atoms = source.name(atom_types(item))
        read = source.link(item)
        return [
            *self._items(key_types(hint), source),
            f"if {atoms}.issuperset(map(type, items.values())): return items",
            f"return {{key: x if type(x) in {atoms} else {read}(x) for key, x in items.items()}}",
        ]

    def _typed_dict(self, hint: Any, source: Source) -> list[str]:
        if hint_errors(origin_of(hint)):
            return [_OTHER]
        hints = {name: bare(inner) for name, inner in field_hints(hint).items()}
        required = source.name(required_keys(origin_of(hint)))
        readers = source.name(Functions(lambda name: self._by_hint[hints[name]]))
        types = source.name({name: atom_types(inner) for name, inner in hints.items()})
        return [
            *self._items(frozenset({str}), source),
            f"if not {required} <= items.keys() <= {source.name(frozenset(hints))}: {_OTHER}",
            f"return {{key: x if type(x) in {types}[key] else {readers}[key](x)",
            "    for key, x in items.items()}",
        ]

    # -- classes ----------------------------------------------------------------------------------

    def _fields(self, hints: dict[str, Any], source: Source, check: str = "") -> list[str]:
        """Lines that read the map ``fields`` into the variables ``x0``, ``x1`` and so on. ``check``
        is a line for ``_part``, in which ``{x}`` stands for the variable.
        """
        taken = "; ".join(f"x{index} = fields[{name!r}]" for index, name in enumerate(hints))
        lines = [f"try: {taken or 'pass'}", f"except KeyError: {_OTHER}"]
        for index, hint in enumerate(hints.values()):
            lines += self._part(f"x{index}", hint, source, check.format(x=f"x{index}"))
        return lines

    def _object(self, cls: Any, source: Source) -> list[str]:
        hints = object_hints(cls) or {}
        layout = layout_of(cls)
        lines = [f"if type(plain) not in MAPS or len(plain) != {len(hints)}: {_OTHER}"]
        if needs_check(cls):
            lines.append(f"{source.name(check_constructor)}(cls, plain.keys())")
        given = ", ".join(f"{field.alias}=x{index}" for index, field in enumerate(layout.fields))
        return [*lines, "fields = plain", *self._fields(hints, source), f"return cls({given})"]

    def _model(self, cls: Any, source: Source) -> list[str]:
        """Lines that rebuild a Pydantic model without validating it again.

        A model has four parts: its ``fields``, the names of those that were ``given`` explicitly,
        its ``extra`` fields and its ``private`` attributes. The exact form lists all four. The
        short form is a map of the fields, plus a label with the class name and the unset fields.
        """
        announce(cls)
        hints = model_hints(cls)
        name = type_name(cls)
        every = source.name(set(hints))  # the names of all fields
        private_names = source.name(set(cls.__private_attributes__))
        short = [
            "fields, label, extra, private = plain, plain.get(MODEL_KEY), None, None",
            f"if len(fields) != {len(hints) + 1}: {_OTHER}",
            f"if label == {name!r}: given = {every}.copy()",
            f"elif type(label) in ARRAYS and label[0] == {name!r}:",
            f"    given = {every}.difference(label[1:])",
            f"else: {_OTHER}",
        ]
        exact = [
            "try: name, first, (fields, given, extra, private) = plain.value",
            f"except (TypeError, ValueError): {_OTHER}",
            f"if name != {name!r} or first is not NO_FIRST_FORM: {_OTHER}",
            f"if type(fields) not in MAPS or len(fields) != {len(hints)}: {_OTHER}",
            "if extra is not None or private is not None:",
            f"    extra, private = map({source.link(Any)}, (extra, private))",
            f"    if not {{type(extra), type(private)}} <= {{dict, NoneType}}: {_OTHER}",
            f"    given = set(given) & ({every} | (extra or {{}}).keys())",
            f"elif given == {tuple(sorted(hints))!r}: given = {every}.copy()",
            f"else: given = set(given) & {every}",
        ]
        is_tag = f"type(plain) is CBORTag and plain.tag == {OBJECT_TAG}"
        lines = [f"if {is_tag} and type(plain.value) is tuple:", *indented(exact)]
        if self._short:
            lines += ["elif type(plain) in MAPS:", *indented(short)]
        lines.append(f"else: {_OTHER}")
        if cls.model_config.get("extra") == "allow":
            lines.append("if extra is None: extra = {}")
        if cls.__private_attributes__:
            lines.append(f"if (private or {{}}).keys() != {private_names}: {_OTHER}")
        # A field whose value did not match its hint is marked, and is left to the reference.
        check = f"if type({{x}}) is CBORTag and {{x}}.value[0] == {UNDECLARED!r}: {_OTHER}"
        values = ", ".join(f"{field!r}: x{index}" for index, field in enumerate(hints))
        lines += self._fields(hints, source, check)
        if uses_enum_values(cls):
            correct = source.name(with_enum_values)
            lines += [
                f"x{index} = {correct}(x{index}, fields[{field!r}])"
                for index, (field, hint) in enumerate(hints.items())
                if hint not in ATOMS
            ]
        lines.append("made = new(cls)")
        for attribute, value in (
            ("__dict__", f"{{{values}}}"),
            ("__pydantic_fields_set__", "given"),
            ("__pydantic_extra__", "extra"),
            ("__pydantic_private__", "private"),
        ):
            lines.append(f"{source.name(slot_of(cls, attribute).__set__)}(made, {value})")
        return [*lines, "return made"]

    # -- values whose hint does not determine their type ------------------------------------------

    def _any(self, _hint: Any, source: Source) -> list[str]:
        return [
            "kind = type(plain)",
            f"if kind in {source.name(ATOMS)}: return plain",
            f"if kind in ARRAYS: return {source.link(list)}(plain)",
            f"if kind in MAPS and MODEL_KEY not in plain: return {source.link(dict)}(plain)",
            "if kind is CBORTag and (items := ordered(plain)) is not None:",
            f"    return {source.link(dict)}(items)",
            f"return {source.name(self._read_named)}(plain, other)",
        ]

    def _read_named(self, plain: Any, other: Function) -> Any:
        """Read a value that has no hint, and may carry the name of its class."""
        name = _model_name(plain)
        if type(name) is str and (self._short or type(plain) is CBORTag):
            cls = class_for(name, Any)
            return self._by_hint[cls](plain) if is_model(cls) else other(plain)
        if type(plain) is not CBORTag or is_annotated(plain):
            return other(plain)
        name, inner = object_in(plain)
        return self._by_hint[TAGGED.get(name) or kind_named(name) or class_named(name)](inner)

    def _union(self, hint: Any, source: Source) -> list[str]:
        """Lines that choose the member of a union by the stored type name, or by whether the value
        is an array or a map. If members could be confused, the reference decides.
        """
        members, _ = members_of(hint)
        lines = [f"if type(plain) in {source.name(atom_types(hint))}: return plain"]
        if len(members) == 1:
            return [*lines, f"return {source.link(members[0])}(plain)"]
        shapes = [shape_of(member) for member in members]
        names = [tag.rpartition(".")[2] for tag in map(tag_of, members) if tag]
        is_ambiguous = any(look_alikes(members)) or len(set(names)) < len(names)
        if is_ambiguous or {None, HintShape.ANY} & set(shapes):
            return [*lines, _OTHER]
        # In the generated code, ``tag`` is the content of the CBOR tag: ``(name, wire form)``. In
        # the loop below, it is the name that a member is stored with.
        lines.append(f"model = {source.name(_model_name)}(plain)")
        lines.append(
            f"tag = plain.value if type(plain) is CBORTag and plain.tag == {OBJECT_TAG} else ()"
        )
        for member, shape in zip(members, shapes, strict=True):
            read = source.link(member)
            tag = tag_of(member)
            if shape is HintShape.MODEL:
                # A short model is a map without a tag, and not every payload may contain one.
                form_test = "" if self._short else " and tag"
                lines.append(f"if model == {tag!r}{form_test}: return {read}(plain)")
            elif tag is not None:
                is_member = f"type(tag) is tuple and len(tag) == 2 and tag[0] == {tag!r}"
                lines.append(f"if {is_member}: return {read}(tag[1])")
            elif shape is HintShape.LIST:
                lines.append(f"if type(plain) in ARRAYS: return {read}(plain)")
            elif shape in (HintShape.DICT, HintShape.TYPED_DICT):
                lines.append(f"if type(plain) in MAPS and model is None: return {read}(plain)")
        return [*lines, _OTHER]


_READERS: Final[dict[tuple[bool, bool, bool], _Readers]] = {}


def use_new_converters() -> None:
    """Discard the generated code, which may not know a class's new converter."""
    for strict, short, undescribed in product((False, True), repeat=3):
        readers = _Readers(strict=strict, short=short, undescribed=undescribed)
        _READERS[strict, short, undescribed] = readers


def reader_of(
    hint: Any, strict: bool, short: bool, undescribed: bool = False
) -> Callable[[Any], Any]:
    """The function that converts a wire form to a value of this type. If it raises any exception,
    the caller must use the reference. For the flags see ``_Readers``.
    """
    return _READERS[strict, short, undescribed].roots[hint]


use_new_converters()
