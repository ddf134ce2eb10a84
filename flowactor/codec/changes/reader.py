"""Reads values that were written with other types than the current ones.

Suppose that ``Wallet(cents=5)`` was stored, and a deploy has renamed the field to ``balance`` with
``@fa.changed``. The payload holds the wire form ``{"cents": 5}``, and a description of the class
as it was (see ``descriptions``). It is read like this:

1. The caller pairs the wire form with its old type in a ``Stored``, and calls ``read_changed``.
2. ``_Part`` unwraps that one level of the value, and ``_Part.target`` chooses the class to build.
3. ``_Part.rewritten`` compares the old class with the new one, and returns the wire form that the
   new class would have written: ``{"balance": 5}``. Nested values are wrapped in ``Stored`` again.
4. The ordinary ``payloads.decoder.Reader`` decodes the result. Whenever it reaches a nested
   ``Stored``, ``_ChangedReader`` intercepts it and continues at step 2.

Without the declaration, step 3 could not tell a rename from one removed and one added field. It
never guesses, and refuses the value with ``Reading.refuse``.

A wire form may be tagged or annotated. ``payloads.forms`` explains both.

A stored type, called ``old`` here, is one of these:

- None, if the wire form says everything;
- a name such as ``"Decimal"``, for a type that is stored as a string;
- a list: ``[kind, item]``, ``["items", type, ...]``, ``["dict", key, item, class name]`` or
  ``["union", member, ...]``;
- the index of a class in the description, which ``_Part`` replaces with its ``StoredClass``.

``Stored.keeps_type`` is true if the hint comes from the same declaration that wrote the
value. The value then keeps its class, even if the hint has become wider, such as ``Any``.

A value from before level 7 has no description. Its fields can still follow a rename, because their
names are in the value.

If workflow code cannot read a described value, the codec marks the scheduler, and the interpreter
discards the activation. So the run is parked even if its code catches the error.

A change must preserve these rules (see ``tests/codec/changes/test_class_changes.py``):

- A replay must read the same value as the first execution. A new way to read a value therefore
  needs a level, as in ``_as_model``.
- Report an ambiguous change with ``Reading.refuse``. A union would catch a plain ``TypeMismatch``
  and try its next member.
- Wrap nested values with ``_part`` or ``_field``, or their own changes go unnoticed.
- Pass the fields of a class through ``_fields``. It reports missing fields, so that random defaults
  get stored, and sets ``kept``, so that a later write does not erase unknown fields.
"""

import collections
import functools
import pathlib
import typing
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from itertools import chain, repeat
from typing import Any, Final

from attrs import define, evolve, field
from cbor2 import CBORTag

from flowactor.codec.changes.classes import (
    KEEP_OLD_CODE,
    Match,
    Names,
    UndeclaredChange,
    doubt,
    match_names,
    moved_field,
    names_of,
)
from flowactor.codec.changes.descriptions import (
    CONVERTER,
    ENUM,
    MODEL,
    NAMED_TUPLE,
    OBJECT,
    OPEN_MODEL,
    PATH,
    TYPED_DICT,
    StoredClass,
    StoredTypes,
    hints_by_field,
    outline,
    outline_of,
)
from flowactor.codec.changes.differences import note_dropped, note_filled, note_kept, note_moves
from flowactor.codec.changes.kept_fields import Kept
from flowactor.codec.changes.members import Token, is_left_to_enum, member_for, token_of
from flowactor.codec.changes.moves import Moves, refused_move
from flowactor.codec.changes.unknown_fields import check_unknown_fields
from flowactor.codec.json.untyped import VALUE_KEY
from flowactor.codec.payloads.context import CALL, level_in_effect
from flowactor.codec.payloads.converter_registry import CONVERTERS, has_converter, is_converted
from flowactor.codec.payloads.decoder import Decode, Reader, takes_any_order
from flowactor.codec.payloads.fields import cattrs_overrides
from flowactor.codec.payloads.forms import (
    ARRAYS,
    LEFT_OUT_NAME,
    MODEL_PARTS,
    NO_FIRST_FORM,
    OBJECT_TAG,
    UNDECLARED,
    Stored,
    annotated,
    is_annotated,
    reordered,
)
from flowactor.codec.payloads.input_work import size_of
from flowactor.codec.payloads.kinds import class_for, fits
from flowactor.codec.payloads.types import (
    BUILTIN,
    TAGGED,
    TypeMismatch,
    bare,
    describes,
    first_mismatch,
    has_named_attributes,
    is_any,
    is_enum,
    is_fielded,
    is_mapping,
    is_model,
    is_named_tuple,
    is_typed_dict,
    is_union,
    members_of,
    object_in,
    origin_of,
    same_name,
    type_name,
)
from flowactor.levels import DESCRIBED_VALUES, UNCONVERTED_VALUES
from flowactor.limits import LEVEL

_ARRAY_CLASSES: Final[dict[str, type]] = {
    "list": list,
    "items": tuple,
    "tuple": tuple,
    "set": set,
    "frozenset": frozenset,
    "deque": collections.deque,
}
_PART_UNITS: Final = 10
"""The work that each part of a caller's value is charged (see ``payloads.input_work``)."""
_PATH_CLASS: Final = type(pathlib.Path())


@define
class Reading:
    """The reading of one payload.

    Attributes:
        types: its description; None if it has none.
        is_input: a caller has just sent it; see ``unknown_fields``.
        problem: the first change that is ambiguous. A union must not get past it by trying another
            member.
        matches: caches the comparison of a stored class (by ``id``) with a current class.
        kind: the class of error that reports ``problem``.
        lost, gained: by the name of a field, a class that has lost it or gained it.
        moves: what is needed to find the moves that ``refuse_moves`` cannot see.
        on_object: called with the stored class, the stored fields and the class of each object.
    """

    types: StoredTypes | None
    is_input: bool = False
    problem: str = ""
    kind: type[TypeMismatch] = TypeMismatch
    matches: dict[tuple[int, type], Match] = field(factory=dict)
    lost: dict[str, type] = field(factory=dict)
    gained: dict[str, type] = field(factory=dict)
    moves: Moves | None = field(init=False)
    on_object: Callable[[StoredClass, Mapping[str, Any], type, Match], None] | None = None

    @moves.default
    def _moves(self) -> Moves | None:
        if self.types is None:
            return None
        note_moves(moves := Moves(self.types))
        return moves

    def note_lost(
        self, stored: StoredClass, hint: Any, lost: Mapping[str, Any], unset: Collection[str]
    ) -> None:
        """Record the fields of a described object that its class lacks, or refuse them in input.
        Input from an earlier release is accepted as before, since it may have waited in an outbox.
        """
        assert self.types is not None, "the object is described"
        assert self.moves is not None, "the object is described"
        self.moves.note_object(stored, hint, lost)
        if lost and self.is_input and self.types.is_guarded:
            declared = {name: item for name, item in lost.items() if name in stored.fields}
            check_unknown_fields(origin_of(hint), declared, unset)

    def refuse_moves(self, hint: Any, match: Match) -> None:
        """Refuse a field that one object of the payload has lost and another has gained under the
        same name. Unlike the wider rule of ``moves``, this applies to values of all levels.
        """
        cls = origin_of(hint)
        self.lost.update(dict.fromkeys(match.gone, cls))
        for name in match.new:
            if self.gained.get(name) is not cls:
                self.gained[name] = cls
                # The field may also have moved into an object that is new as a whole.
                inner = bare(hints_by_field(hint).get(name))
                if has_named_attributes(inner):
                    self.gained |= dict.fromkeys(hints_by_field(inner), origin_of(inner))
        for name, target in self.gained.items():
            if (source := self.lost.get(name, target)) is not target:
                self.refuse(moved_field(name, source, target), UndeclaredChange)

    def refuse(self, text: str, kind: type[TypeMismatch] = TypeMismatch) -> None:
        """Reject an ambiguous change. For a value without a description, only warn and return."""
        if self.types is None:
            doubt(text, is_unsafe=kind is UndeclaredChange)
            return
        if not self.problem:
            self.problem, self.kind = text, kind
        raise TypeMismatch(text)


@define
class _Default:
    """Takes the place of a field that a named tuple has gained."""

    value: Any


def read_changed(stored: Stored, hint: Any, strict: bool) -> Any:
    """Decode a value as the type ``hint``. ``strict`` refuses fields that a class lacks.

    Raises:
        TypeMismatch: it does not fit, or could have more than one meaning.
    """
    try:
        value = _reader(strict, tuple(CONVERTERS.values())).read(stored, bare(hint))
    except Exception as error:  # runs users' code
        found = first_mismatch(error)
        raise stored.reading.kind(stored.reading.problem or found.text, found.path) from error
    if stored.reading.problem:
        raise stored.reading.kind(stored.reading.problem)
    if (moves := stored.reading.moves) is not None:
        moves.places.append((stored.type, hint))
        if problem := refused_move(moves.losses, moves.gains()):
            raise UndeclaredChange(problem)
    return value


def read_undescribed(plain: Any, hint: Any) -> Any:
    """Like ``read_changed``, for a recorded value without a description."""
    return read_changed(Stored(plain, None, Reading(None), keeps_type=False), hint, strict=False)


def argument_types(types: StoredTypes) -> list[Any]:
    """The stored types of arguments. The list omits trailing arguments that need no description."""
    return types.root[1:] if type(types.root) is list and types.root[:1] == ["items"] else []


def stored_arguments(items: list[Any], reading: Reading) -> list[Any]:
    """Wrap each argument for ``read_changed``, except for the markers of omitted arguments. They
    share the ``reading``, because a field may move from one argument to another.
    """
    types = reading.types
    assert types is not None, "only described arguments are wrapped"
    return [
        item
        if is_annotated(item) and item.value[0] == LEFT_OUT_NAME
        else Stored(item, old, reading, keeps_type=True)
        for item, old in zip(items, chain(argument_types(types), repeat(None)), strict=False)
    ]


@functools.lru_cache(2)
def _reader(strict: bool, _converters: object) -> "_ChangedReader":
    """Return the shared reader. ``_converters`` is only part of the cache key: a reader caches its
    hooks, so registering a converter must produce a new reader.
    """
    reader = _ChangedReader(strict=strict)
    reader.converter.register_structure_hook_factory(has_converter, reader.converted)
    return reader


class _ChangedReader(Reader):
    """A ``Reader`` that adapts each ``Stored`` part to its current type before decoding it."""

    def hook(self, hint: Any) -> Decode:
        decode = super().hook
        hint = bare(hint)

        def read(value: Any, target: Any) -> Any:
            if type(value) is _Default:
                return value.value
            return self.read(value, hint) if type(value) is Stored else decode(hint)(value, target)

        return read

    def any(self, value: Any, _: Any = None) -> Any:
        if type(value) is _Default:
            return value.value
        return self.read(value, Any) if type(value) is Stored else super().any(value)

    def lazy_hints(self, hint: Any) -> dict[str, Any]:
        """Send all fields through ``hook``, because any of them may be a ``Stored``."""
        return hints_by_field(hint)

    def read(self, stored: Stored, hint: Any) -> Any:
        """Decode a part as the bare ``hint``."""
        part = _Part(stored)
        if is_union(hint) and not is_any(hint) and stored.plain is not None:
            members, _ = members_of(hint)
            if len(members) > 1:
                # Try the exact stored type first, such as ``list[Decimal]`` before ``list[str]``.
                members = sorted(part.members_for(members), key=part.differs_from)
            if members:
                return self.first_fit(stored, members, hint)
        target = part.target(hint)
        if part.has_become_model(target):
            value = self._as_model(part, target)
        else:
            value = self._decoded(part.rewritten(target), target)
        if part.kept is not None:
            note_kept(value, part.kept)
        return value

    def _decoded(self, plain: Any, target: Any) -> Any:
        """Decode a rewritten wire form. For an enum, it may already be the finished member."""
        return plain if is_enum(type(plain)) else super().hook(target)(plain, target)

    def _as_model(self, part: "_Part", cls: Any) -> Any:
        """Read an object whose class has become a model, without converting its fields again."""
        # A plain map may also be a caller's dict, which the old constructor had yet to convert.
        is_finished = isinstance(part.rest, ARRAYS) or CALL.is_result
        # New input from a caller is always validated.
        if CALL.source:
            validated = self._decoded(part.rewritten(cls), cls)
            if CALL.differences is not None and not is_finished:
                CALL.differences.may_have_filled = True  # so the node stores the validated model
            return validated
        # Older runs validated such values, and their replays must see the same result.
        if level_in_effect(LEVEL) < UNCONVERTED_VALUES:
            validated = self._decoded(part.rewritten(cls), cls)
            with suppress(TypeMismatch):
                if problem := _conversion(self._decoded(part.as_model(cls), cls), validated):
                    doubt(problem, is_unsafe=True)
            return validated
        # Otherwise the stored fields are used as they are, since a validator might convert twice.
        exact = self._decoded(part.as_model(cls), cls)
        if not is_finished:
            problem = ""
            with suppress(TypeMismatch):  # new rules do not apply to stored values
                problem = _conversion(exact, self._decoded(part.rewritten(cls), cls))
            if problem:
                raise TypeMismatch(problem)
        return exact


def _conversion(exact: Any, validated: Any) -> str:
    """Describe the first stored field that validation changes. Empty if there is none."""
    for name in sorted(exact.model_fields_set & validated.model_fields_set):
        if getattr(exact, name) != getattr(validated, name):
            return (
                f"{type(exact).__qualname__} has become a Pydantic model, whose validation would"
                f" change the stored field {name!r}. {KEEP_OLD_CODE}"
            )
    return ""


class _Part:
    """One level of a stored value, taken apart.

    For example, ``27(["shop.Wallet", {"cents": 5}])`` has the ``name`` "shop.Wallet", the ``body``
    ``{"cents": 5}`` and no ``rest``. Its ``old`` is the description's entry for that class.

    Attributes:
        plain: the wire form, without the label of a union's member.
        label: that label, such as ``"list[Decimal]"``, or empty.
        name: the name of the class in the tag or annotation, or empty.
        body: the wire form inside the tag and the annotation.
        rest: the last item of the annotation, or None.
        token: for an enum member that the description lists, its value or a digest of that value.
        old: the type that the value was written with; see the module's docstring.
        kept: the stored fields that the current class lacks. ``rewritten`` and ``as_model`` set it.
    """

    def __init__(self, stored: Stored) -> None:
        self._stored: Final = stored
        self._reading: Final[Reading] = stored.reading
        self.plain = stored.plain
        self.old = stored.type
        self.label = ""
        if work := CALL.work:  # the caller has chosen the description, too
            work.spend(_PART_UNITS + size_of(self.old))
        if type(self.old) is list and self.old[0] == "union":
            self._choose_member(self.old[1:])
        self.name, self.body = "", self.plain
        self.rest: Any = None
        if is_annotated(self.body):
            self.name, self.body, self.rest = self.body.value
        self._tag = ""  # the class name in the tag, which ``_named`` puts back; empty without a tag
        # A tag and an annotation of the same object can be nested. Unwrap both, but stop at a
        # wrapper that belongs to an inner value.
        while type(self.body) is CBORTag and self.body.tag == OBJECT_TAG:
            if is_annotated(self.body) and self.body.value[0] == self.name:
                _, self.body, self.rest = self.body.value
            elif self._tag or is_annotated(self.body):
                break
            else:
                self._tag, self.body = object_in(self.body)
        self.name = self.name or self._tag
        self.token: Token | None = None
        self.kept: Kept | None = None
        types = self._reading.types
        if types is not None:
            self.old = self._resolved(self.old)
            self.token = self._listed_token()
            # The value may name another class than the declared one, such as a subclass.
            is_other = self.token is None and getattr(self.old, "name", "") != self.name
            if is_other and self.name in types.by_name:
                self.old = types.by_name[self.name]
                self.token = self._listed_token()
            if work and type(self.old) is StoredClass:
                # Comparing two classes costs one unit for every four stored names.
                work.spend(self.old.size // 4)
            if self._kind(self.old) == ENUM and self.name != self.old.name:
                self.name, self.body = "", self.plain  # the name is the type of the member's value

    def _listed_token(self) -> Token | None:
        """The token of the value (see ``members``), if it is an enum member in the description."""
        old = self.old
        plain = self.plain
        if self._kind(old) != ENUM or not old.fields:
            return None
        while type(plain) is CBORTag and plain.tag == OBJECT_TAG and plain.value[0] == old.name:
            plain = plain.value[1]
        token = token_of(plain)
        return token if token in old.fields.values() else None

    def _resolved(self, old: Any) -> Any:
        """Replace the index of a class in the description with its ``StoredClass``."""
        types = self._reading.types
        return types.classes[old] if types is not None and type(old) is int else old

    def _choose_member(self, members: list[Any]) -> None:
        """Set ``old`` to the member of the stored union that the value was written as."""
        plain = self.plain
        name = plain.value[0] if type(plain) is CBORTag else ""
        for label, old, writes_label in members:
            if label == name:
                self.old = old
                if writes_label and is_annotated(plain) and self._kind(old) != NAMED_TUPLE:
                    self.label, self.plain = name, plain.value[1]
                return
        # The value does not name its member, so take the first member that is stored in this shape.
        body = plain.value[1] if is_annotated(plain) else plain
        has_str = any(label == "str" for label, _, _ in members)
        kinds: tuple[str, ...] = (PATH, ENUM) if type(body) is str and not has_str else ()
        if type(body) is int and not any(label == "int" for label, _, _ in members):
            kinds = (ENUM,)  # only a ``Literal`` writes a member without its name
        elif isinstance(body, ARRAYS):
            kinds = ("list", "deque", "set", NAMED_TUPLE)
        elif isinstance(body, Mapping):
            kinds = ("dict", TYPED_DICT)
        untagged = (old for label, old, _ in members if label not in TAGGED)
        self.old = next((old for old in untagged if self._kind(old) in kinds), None)

    def _kind(self, old: Any) -> str:
        """The kind of a stored type, such as ``"list"`` or ``ENUM``. Empty if it has none."""
        old = self._resolved(old)
        if type(old) is StoredClass:
            return old.kind or ""
        kind = old[0] if type(old) is list else old
        return kind or ""

    # -- which class it becomes -------------------------------------------------------------------

    def _class_name(self) -> str:
        """The name of the class that the value had; empty for a list, a dict or an atom."""
        old = self.old
        if self.name:
            return "" if self.name == "dict" else self.name
        if type(old) is StoredClass:
            is_input = old.kind in (MODEL, OPEN_MODEL)  # a caller has sent a dict for the model
            if old.kind == TYPED_DICT or is_input or self.body is None:
                return ""
            return old.name
        if type(old) is str and type(self.body) is str:
            return type_name(_PATH_CLASS) if old == PATH else old
        if type(old) is list:
            kind = old[0]
            if kind == "dict" and isinstance(self.body, Mapping):
                mapping_name = old[3]
                return "" if mapping_name == "dict" else str(mapping_name)
            if kind != "list" and isinstance(self.body, ARRAYS):
                return type_name(_ARRAY_CLASSES[kind])
        return ""

    def _class(self, hint: Any) -> Any:
        """The class that the value had, if this process has it."""
        if name := self._class_name():
            with suppress(TypeMismatch):
                return class_for(name, hint)
        return None

    def members_for(self, members: list[Any]) -> list[Any]:
        """Return the members of the current union with which the value keeps its type. If there are
        none, the ordinary decoder chooses a member.
        """
        if labeled := [x for x in members if self.label and describes(self.label, x)]:
            return labeled
        if name := self._class_name():
            names = [type_name(origin_of(x)) for x in members]
            cls = self._class(Any)
            # In order of preference: the class itself, a base class, a ``Literal`` with its
            # members, a class of that name in another module, and ``Any``.
            return (
                [x for x, own in zip(members, names, strict=True) if own == name]
                or [x for x in members if cls and isinstance(origin_of(x), type) and fits(cls, x)]
                or [x for x in members if cls in map(type, typing.get_args(x))]
                or [x for x, own in zip(members, names, strict=True) if same_name(name, own)]
                or [x for x in members if is_any(x) and self._reading.types]
            )
        if self.old is None and self._reading.types is None:
            # From level 7 on, a value without a description had a type that needs none.
            is_plain = level_in_effect(0) >= DESCRIBED_VALUES and type(self.body) is not CBORTag
            members = [x for x in members if is_plain and outline_of(x) is None]
        elif self.old is None and (self.name or self.label):
            return []
        if isinstance(self.body, Mapping):
            old_name = getattr(self.old, "name", "")
            typed = [x for x in members if is_typed_dict(x) and same_name(old_name, type_name(x))]
            return typed or [x for x in members if is_mapping(x) or is_typed_dict(x)]
        is_array = isinstance(self.body, ARRAYS)
        return [x for x in members if is_array and isinstance(origin_of(x), type) and fits(list, x)]

    def differs_from(self, hint: Any) -> bool:
        """False if the value was written with this very type."""
        types = self._reading.types
        if types is None or type(self.old) is StoredClass:
            return False
        return bool(outline(self.old, types) != outline_of(hint))

    def target(self, hint: Any) -> Any:
        """Return the type to decode the value as. That is ``hint``, or the value's own class if the
        hint is wider, such as a base class or ``Any``.
        """
        name = self._class_name()
        may_keep_class = self.name or self._stored.keeps_type
        if not name or not may_keep_class or has_converter(hint):
            return hint
        cls = self._class(hint)
        if cls is None and is_any(hint) and not self.name:
            self._reading.refuse(
                f"the value was stored as {name}, which its type hint no longer names and which"
                " this process cannot find: restore the hint"
            )
        has_fields = has_named_attributes(cls) or is_enum(cls)
        if not has_fields or cls is origin_of(hint) or has_converter(cls):
            return hint
        is_class = is_any(hint) or isinstance(origin_of(hint), type)
        if is_union(hint) and not is_any(hint):
            return hint  # no member fits, and the reader will say so
        return cls if is_class and fits(cls, hint) else hint

    # -- its wire form for that class -------------------------------------------------------------

    def rewritten(self, hint: Any) -> Any:
        """The wire form for ``hint`` with ``Stored`` parts, or the member of an enum."""
        body = self.body
        rest = self.rest
        if self.token is None and is_annotated(self.plain) and is_converted(self.plain):
            # A user's converter wrote the value. Only the converter's output needs adapting.
            old = self.old.fields.get(VALUE_KEY) if self._kind(self.old) == CONVERTER else None
            output = self._part(rest[VALUE_KEY], old, keeps_type=True)
            return annotated(self.name, NO_FIRST_FORM, {VALUE_KEY: output})
        has_fields = is_fielded(hint) or is_model(hint)
        if (
            has_fields
            and self.name not in ("", "dict")
            and self._class(hint) is not origin_of(hint)
            and not same_name(self.name, type_name(origin_of(hint)))  # a copy in another module
        ):
            return self.plain  # it is of another class, and the reader will say so
        if self._kind(self.old) == ENUM or is_enum(hint):
            return self._member(hint)
        match rest:
            # A model or an object that has all its fields in the annotation.
            case [Mapping(), *_] if body is NO_FIRST_FORM:
                was_model = len(rest) == MODEL_PARTS
                return self._model(hint, self.name, rest) if was_model else self._object(hint)
        if isinstance(body, Mapping) and (is_fielded(hint) or isinstance(rest, ARRAYS)):
            return self._object(hint)
        # Any other value is a builtin or its subclass. Its annotation may have nested values too.
        if isinstance(rest, Mapping):
            if "order" in rest:
                body = reordered(body, rest["order"])
            rest = {key: item for key, item in rest.items() if key != "order"}
            rest |= {key: self._part(rest[key]) for key in ("state", "attributes") if key in rest}
            if "items" in rest:
                rest["items"] = [self._part(item) for item in rest["items"]]
        if isinstance(body, Mapping):
            body = self._mapping(body, hint)
        elif isinstance(body, ARRAYS):
            body = self._array(body, hint)
        elif self.name:
            return self.plain
        return self._named(body, rest or None, hint)

    def _named(self, body: Any, rest: Any, hint: Any) -> Any:
        """Put the tag and the annotation back, or add the name that a wider hint needs."""
        if self._tag:
            body = CBORTag(OBJECT_TAG, (self._tag, body))
        if is_annotated(self.plain):
            return body if self.name == "dict" and not rest else annotated(self.name, body, rest)
        if self.name or not self._stored.keeps_type or type(self.old) is StoredClass:
            return body
        # The old hint implied the class, as ``Decimal`` does for "9.50". Under a wider hint such as
        # ``Any``, the value has to name its class, or it would come back as a plain string.
        cls = self._class(hint)
        name = self._class_name()
        if cls is None or cls is origin_of(hint) or is_union(hint) or not fits(cls, hint):
            return body
        if cls is _PATH_CLASS:
            return annotated(name, NO_FIRST_FORM, body)
        return CBORTag(OBJECT_TAG, (name, body)) if type(body) is str else annotated(name, body)

    def _part(self, plain: Any, old: Any = None, keeps_type: bool | None = None) -> Any:
        """Wrap a nested value in a ``Stored``, unless it is an atom that needs no adapting. If
        ``keeps_type`` is None, the nested value inherits it from this part.
        """
        if plain is None or (old is None and type(plain) in BUILTIN):
            return plain
        keeps = self._stored.keeps_type if keeps_type is None else keeps_type
        return Stored(plain, old, self._reading, keeps)

    def _member(self, hint: Any) -> Any:
        """Translate a stored enum member to the current enum. If there is nothing to translate,
        return the wire form unchanged.
        """
        old = self.old
        value = self.body
        if value is NO_FIRST_FORM and is_enum(hint):  # it is stored by name
            match = match_names(Names([self.rest]), names_of(hint, hint.__members__))
            return annotated(self.name, value, match.renamed.get(self.rest, self.rest))
        token = value if type(value) is int else self.token
        if token is None and type(value) is str and is_enum(hint) and value not in _values(hint):
            # The description does not list this string, and no member has it as its value now.
            # It may be the earlier name of a member that was declared as renamed.
            other = old.names.other if self._kind(old) == ENUM else {}
            names = [value, value.upper()]  # ``auto()`` derives the value from the name
            now = names_of(hint, hint.__members__)
            for name in match_names(Names(names, other), now).renamed.values():
                return hint[name]
        if self._kind(old) != ENUM or token is None or not old.fields:
            return self.plain
        literals = typing.get_args(hint) if origin_of(hint) is typing.Literal else ()
        candidates = (hint, *map(type, literals), self._class(Any))
        cls = next((candidate for candidate in candidates if is_enum(candidate)), None)
        if cls is None or (self.name and not same_name(self.name, type_name(cls))):
            return self.plain
        is_number = type(token) is int
        if not (is_number or literals or hint is cls):
            return self.plain  # the reader wants the value, not the member
        try:
            member = member_for(cls, token, old.fields, old.names)
        except TypeMismatch as error:
            if not is_number and is_left_to_enum(cls, token):
                return self.plain
            self._reading.refuse(error.text, type(error))
            raise
        except ValueError:  # it never was a member, or only its value tells which one it is
            return self.plain
        return member if hint is cls else member.value

    def _array(self, items: Any, hint: Any) -> list[Any]:
        """Rewrite an array. The items of a named tuple are reordered by their stored names."""
        old = self.old
        cls = origin_of(hint)
        if is_named_tuple(hint) and self._kind(old) == NAMED_TUPLE and not self._is_view(cls):
            fields = self._fields(dict(zip(old.fields, items, strict=False)), hint)
            values = {name: _Default(x) for name, x in cls._field_defaults.items()} | fields
            if missing := [name for name in cls._fields if name not in values]:
                raise TypeMismatch(f"the field {missing[0]!r} is missing")
            return [values[name] for name in cls._fields]
        is_undescribed = is_named_tuple(hint) and self._reading.types is None
        if is_undescribed and len(items) != len(origin_of(hint)._fields):
            doubt(
                f"{origin_of(hint).__qualname__} was stored with {len(items)} fields but without"
                " their names, so fields must be added or removed only at its end"
            )
        item_types: Any = ()
        if self._kind(old) == NAMED_TUPLE:
            item_types = old.fields.values()
        elif type(old) is list and old[0] in _ARRAY_CLASSES:
            kind, *arguments = old
            item_types = arguments if kind == "items" else repeat(arguments[0])
        return list(map(self._part, items, chain(item_types, repeat(None))))

    def _mapping(self, items: Mapping[Any, Any], hint: Any) -> dict[Any, Any]:
        """Rewrite a map. If it is read as a class with fields, its keys follow their renames."""
        old = self.old
        if is_typed_dict(hint) or (type(old) is StoredClass and is_model(hint)):
            return self._fields(items, hint, keeps_types=is_typed_dict(hint))
        if type(old) is StoredClass:
            # An object or a typed dict is read as an ordinary mapping, so its keys stay the same.
            keeps = self._stored.keeps_type and old.kind == TYPED_DICT
            return {key: self._part(x, old.fields.get(key), keeps) for key, x in items.items()}
        key_type, item_type = old[1:3] if self._kind(old) == "dict" else (None, None)
        return {self._part(key, key_type): self._part(x, item_type) for key, x in items.items()}

    # -- classes with fields ----------------------------------------------------------------------

    def _is_view(self, cls: type) -> bool:
        """True if ``cls`` is an unrelated class with which a reader looks at the value. Its fields
        may differ freely, because it is not a later version of the stored class.
        """
        old = self.old
        is_other_class = type(old) is StoredClass and not same_name(old.name, type_name(cls))
        return is_other_class and not self._stored.keeps_type

    def _match(self, given: Mapping[Any, Any], hint: Any) -> Match:
        """Compare the stored fields with the fields of the class."""
        cls = origin_of(hint)
        old = self.old
        # If the value has only described fields, the result depends on the two classes alone.
        is_cacheable = type(old) is StoredClass and given.keys() <= old.fields.keys()
        if is_cacheable and (id(old), cls) in self._reading.matches:
            return self._reading.matches[id(old), cls]
        stored = Names([name for name in given if type(name) is str])
        if type(old) is StoredClass:
            stored = evolve(old.names, current={**old.fields, **dict.fromkeys(stored.current)})
        match = match_names(stored, names_of(cls, hints_by_field(hint)))
        if is_cacheable:
            self._reading.matches[id(old), cls] = match
        return match

    def _fields(
        self,
        given: Mapping[str, Any],
        hint: Any,
        *,
        keeps_types: bool = True,
        match: Match | None = None,
        keeps_gone: bool = False,
        unset: Collection[str] = (),
    ) -> dict[str, Any]:
        """Return the stored fields under their current names, and refuse an ambiguous change.

        Args:
            given: the wire forms of the fields, by their stored names.
            hint: the current class.
            keeps_types: the values keep their classes, even if the fields' hints are wider now.
            match: the comparison of the two classes, if the caller already has it.
            keeps_gone: the caller turns fields that the class lacks into a model's extra fields.
                Otherwise they are reported as dropped, and saved in ``self.kept`` if the
                description protects them.
            unset: the fields of a stored model that have taken their defaults.
        """
        cls = origin_of(hint)
        old = self.old
        match = match or self._match(given, hint)
        # This precedes the filter below, so it also covers fields that only other objects have.
        lacks_fields = bool(match.gone) and not keeps_gone
        is_view = self._is_view(cls)
        # An optional key of a TypedDict may be absent. ``bool`` lets every new name through.
        match = match.only(is_gone=given.__contains__, is_new=bool)
        stored = old if type(old) is StoredClass else None
        # A field that the writer has only kept was removed earlier, so it was not renamed.
        unknown = match.only(
            is_gone=lambda name: not stored or name not in stored.names.removed, is_new=bool
        )
        if unknown.is_ambiguous and not is_view:
            self._reading.refuse(unknown.question(cls.__qualname__), UndeclaredChange)
        elif (unknown.gone or unknown.new) and not is_view:
            self._reading.refuse_moves(hint, unknown)
        if stored and not is_view:
            lost = {} if keeps_gone else {name: given[name] for name in unknown.gone}
            self._reading.note_lost(stored, hint, lost, unset)
        if stored and self._reading.on_object:
            self._reading.on_object(stored, given, cls, match)
        if match.gone and not keeps_gone:
            note_dropped()
        described = self._reading.types
        if lacks_fields and described is not None and described.is_protected and not is_view:
            # The empty tuple is for a model's explicitly set fields, which ``_model`` fills in.
            self.kept = Kept(cls, {x: given[x] for x in match.gone}, (), stored, described)
        note_filled(cls, match.new)
        # If the value was stored as a dict, all its fields have the type of that dict's items.
        types = old.fields if type(old) is StoredClass else {}
        item_type = old[2] if self._kind(old) == "dict" else None
        removed = match.removed
        keeps = keeps_types and self._reading.types is not None and not is_view
        return {
            match.renamed.get(name, name): self._field(item, types.get(name, item_type), keeps)
            for name, item in given.items()
            if name not in removed
        }

    def _field(self, plain: Any, old: Any, keeps_type: bool) -> Any:
        """Like ``_part``, but keep the marker on a model's field that does not match its hint."""
        if not (is_annotated(plain) and plain.value[0] == UNDECLARED):
            return self._part(plain, old, keeps_type)
        # Item 2 of the marker is the field's value. It may hold the plain values of enums, in a
        # model with ``use_enum_values``.
        inner = self._part(plain.value[2], old, keeps_type=False)
        return annotated(UNDECLARED, NO_FIRST_FORM, inner)

    def has_become_model(self, hint: Any) -> bool:
        """True if ``hint`` is a model, and the value was written when it was another class."""
        return (
            self._kind(self.old) in (OBJECT, TYPED_DICT)
            and is_model(hint)
            and not has_converter(hint)
            and same_name(self.old.name, type_name(hint))
            and (isinstance(self.body, Mapping) or isinstance(self.rest, ARRAYS))
        )

    def as_model(self, cls: Any) -> Any:
        """The wire form that the value would have if it had been written as this model."""
        given = {} if self.body is NO_FIRST_FORM else dict(self.body)
        if isinstance(self.rest, ARRAYS):
            given.update(self.rest[0])
        # All fields count as set explicitly. There are no extra fields or private attributes.
        return self._model(cls, type_name(cls), (given, [*given], None, None))

    def _object(self, hint: Any) -> Any:
        """Rewrite a dataclass or attrs object. Its constructor's parameters are in ``body``, and
        any other fields are in the first element of ``rest``.
        """
        cls = origin_of(hint)
        if not (is_fielded(cls) or is_model(cls)):
            return self.plain
        first: Any = {} if self.body is NO_FIRST_FORM else self.body
        if isinstance(self.rest, Mapping) and "order" in self.rest:  # it was a dict
            is_plain_dict = self.name == "dict" and len(self.rest) == 1
            if not is_plain_dict or not takes_any_order():
                return self.plain
            if CALL.differences is not None:
                CALL.differences.has_ordered_fields = True
            self.name, self.rest = "", None  # the order of fields has no meaning
        parts: Any = self.rest or ({},)
        # ``more`` says whether to run the constructor, and may end with further attributes.
        others, *more = parts
        # A ``cattrs.override`` may store a field under another key. Compare the real names, and
        # then restore the keys that cattrs expects.
        overrides = cattrs_overrides(cls) if self.rest is None else {}
        names = {override.rename: name for name, override in overrides.items() if override.rename}
        given = {names.get(key, key): item for key, item in {**first, **others}.items()}
        fields = self._fields(given, hint, keeps_types=not is_model(cls))
        if overrides:
            fields = dict(
                _overridden(name, item, overrides.get(name)) for name, item in fields.items()
            )
        if self.rest is None or is_model(cls):
            is_other_class = self.name and not same_name(self.name, type_name(cls))
            return CBORTag(OBJECT_TAG, (self.name, fields)) if is_other_class else fields
        more[1:] = [self._part(attributes, keeps_type=False) for attributes in more[1:]]
        return annotated(self.name, NO_FIRST_FORM, [fields, *more])

    def _model(self, hint: Any, class_name: str, rest: Any) -> Any:
        """Rewrite a Pydantic model. ``rest`` holds its fields, the names of those that were set
        explicitly, its extra fields and its private attributes.
        """
        cls = origin_of(hint)
        if not (is_model(cls) or is_fielded(cls)):
            return self.plain
        stored, given, extra, private = rest
        had_extras = extra is not None
        had_private = private is not None
        extra = _as_dict(extra)
        private = _as_dict(private)
        stored = {**stored, **private}  # private attributes can be renamed just like fields
        match = self._match(stored, hint)
        # An extra field that has become a declared one keeps its value.
        promoted = match_names(Names(extra), names_of(cls, match.new))
        renamed = {**match.renamed, **promoted.renamed}
        for name in [name for name in extra if name in match.new or name in renamed]:
            stored = {**stored, name: extra.pop(name)}
        match = Match(renamed, match.gone, promoted.new, match.removed)
        allows_extras = is_model(cls) and cls.model_config.get("extra") == "allow"
        # In a model that has begun to allow extra fields, removed fields become extras.
        is_adopting = CALL.differences is not None and CALL.differences.adopts_extras
        keeps_gone = allows_extras and (is_adopting or not had_extras)
        unset = stored.keys() - given
        fields = self._fields(stored, hint, match=match, keeps_gone=keeps_gone, unset=unset)
        self.kept = self.kept and evolve(self.kept, given=given)
        extra = {name: self._part(item) for name, item in extra.items()}
        if keeps_gone:
            extra |= {
                name: fields.pop(name) for name in match.gone if name in fields and name[0] != "_"
            }
        if is_model(cls):
            private = {name: fields.pop(name) for name in [*fields] if name.startswith("_")}
        parts = [
            fields,
            [renamed.get(name, name) for name in given],
            extra if extra or allows_extras else None,
            private if private or had_private else None,
        ]
        return annotated(class_name, NO_FIRST_FORM, parts)


def _values(cls: Any) -> list[Any]:
    return [member.value for member in cls]


def _overridden(name: str, item: Any, override: Any) -> tuple[str, Any]:
    """The key and the value of a field in the form that its ``cattrs.override`` expects."""
    if override is None:
        return name, item
    if override.struct_hook and type(item) is Stored:
        item = item.plain  # the user's hook expects a wire form
    return override.rename or name, item


def _as_dict(plain: Any) -> dict[Any, Any]:
    """The extra fields or private attributes of a model, which may have an annotated order."""
    if is_annotated(plain):
        _, first, rest = plain.value
        return reordered(first, rest["order"]) if "order" in rest else dict(first)
    return dict(plain or {})
