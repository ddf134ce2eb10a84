"""The layouts of record classes, and the conversion of records by following a layout.

``@record(7)`` gives a class the tag 7. If its fields are ``name`` and ``count``, an object is
converted to the *plain* tuple ``(7, "a", 3)``, which is encoded as a CBOR array. Nested records
become nested tuples.

Fields are identified by position, so a new field must be appended, and declared with ``since``.
Such trailing fields are left out while they have their defaults, so older versions can still read
the record.

The conversion in this module defines what is valid, and explains what is wrong with anything else.
Valid records normally go through the faster functions that ``record_code`` generates.
"""

import enum
import types
import typing
from collections.abc import Callable, Sequence
from functools import cached_property
from operator import attrgetter
from typing import Any, Final, TypeVar

import attrs

from flowactor._support.lazy_names import import_everything
from flowactor.codec.truncation import shown
from flowactor.errors import InvalidInput, MalformedDataError

T = TypeVar("T")
Convert = Callable[[Any], Any]

PLAIN: Final = frozenset({int, str, bytes, bool, float, types.NoneType})

_SINCE: Final = "flowactor.since"

BY_TAG: Final[dict[int, "RecordLayout"]] = {}
BY_CLASS: Final[dict[type, "RecordLayout"]] = {}


@attrs.define
class RecordLayout:
    """How a record class maps to an array. Whatever depends on its fields is computed on first use.

    Attributes:
        recurs: equal records occur often, so decoded records are cached and shared.
        resolved: ``resolve`` has filled in ``encoders``, ``decoders`` and ``flat``.
        encoders, decoders: the index and function for each field that needs converting or checking.
        flat: for each field, the types that are allowed in the array.
        accepted: the combinations of types that have passed, so that a typical check is one lookup.
    """

    tag: int
    cls: type
    recurs: bool
    resolved: bool = False
    encoders: list[tuple[int, Convert]] = attrs.Factory(list)
    decoders: list[tuple[int, Convert]] = attrs.Factory(list)
    flat: list[frozenset[type]] = attrs.Factory(list)
    accepted: set[tuple[type, ...]] = attrs.Factory(set)

    @cached_property
    def names(self) -> tuple[str, ...]:
        """The fields, in order."""
        return tuple(field.name for field in attrs.fields(self.cls))

    @cached_property
    def required(self) -> int:
        """How many of the fields have no default."""
        return sum(field.default is attrs.NOTHING for field in attrs.fields(self.cls))

    @cached_property
    def added(self) -> tuple[Any, ...]:
        """The defaults of the trailing fields that were declared with ``since``."""
        return _added_defaults(self.cls)

    @cached_property
    def get(self) -> Callable[[Any], tuple[Any, ...]]:
        """A function that returns the values of a record's fields."""
        return _getter(self.names)

    def hints(self) -> list[Any]:
        """Return the types of the fields."""
        hints = typing.get_type_hints(self.cls)
        return [hints[name] for name in self.names]

    def resolve(self) -> None:
        """Compute what depends on the types. Several threads may do so at once."""
        shapes = list(enumerate(map(_shape, self.hints())))
        self.flat = [shape.flat for _, shape in shapes]
        self.encoders = [(index, shape.encode) for index, shape in shapes if shape.encode]
        self.decoders = [(index, shape.decode) for index, shape in shapes if shape.decode]
        self.resolved = True

    def accept(self, kinds: tuple[type, ...]) -> None:
        """Check the types in an array, including its tag.

        Raises:
            TypeError: there are too few or too many fields, or one has the wrong type.
        """
        count = len(kinds) - 1
        if not self.required <= count <= len(self.names):
            raise TypeError(f"it has {len(self.names)} fields, {count} are given")
        for name, allowed, kind in zip(self.names, self.flat, kinds[1:], strict=False):
            if kind not in allowed:
                raise TypeError(f"{name}: it cannot be of type {kind.__name__}")
        self.accepted.add(kinds)

    def convert(self, plain: tuple[Any, ...], converts: list[tuple[int, Convert]]) -> list[Any]:
        """Return the fields of an array after applying ``converts`` to some of them.

        Raises:
            TypeError: a value does not match its field.
        """
        fields = list(plain[1:])
        count = len(fields)
        for index, convert in converts:
            if index < count:
                try:
                    fields[index] = convert(fields[index])
                except (TypeError, ValueError) as error:
                    raise TypeError(f"{self.names[index]}: {error}") from error
        return fields


def record(tag: int, *, recurs: bool = False) -> Callable[[type[T]], type[T]]:
    """Register an attrs class as a record with this tag (a unique positive integer).

    ``recurs`` is for small settings that occur often with the same values: decoded values are
    cached and shared.
    """

    def register(cls: type[T]) -> type[T]:
        if tag in BY_TAG and BY_TAG[tag].cls.__qualname__ != cls.__qualname__:
            raise AssertionError(
                f"tag {tag} of {cls.__name__} belongs to {BY_TAG[tag].cls.__name__}"
            )
        BY_TAG[tag] = BY_CLASS[cls] = RecordLayout(tag, cls, recurs)
        return cls

    return register


def since(level: int, default: Any, *, eq: bool = True) -> Any:
    """A field that was added to a record at this level of a group, after the first release.

    Fields without ``since`` have level 1.
    """
    return attrs.field(default=default, eq=eq, metadata={_SINCE: level})


def without_later_fields(value: T, level: int) -> T:
    """A copy of a record in which the fields that were added after ``level`` have their defaults,
    so that they are not encoded.
    """
    given: Any = value
    fields = attrs.fields(type(given))
    later = {field.name: field.default for field in fields if field.metadata.get(_SINCE, 1) > level}
    copy: T = attrs.evolve(given, **later)
    return copy


def level_of_fields(value: object) -> int:
    """The highest level of a field without its default, in a record and in those that it holds."""
    if isinstance(value, tuple):
        return max(map(level_of_fields, value), default=1)
    level = 1
    if layout := BY_CLASS.get(type(value)):
        for field, held in zip(attrs.fields(layout.cls), layout.get(value), strict=True):
            if held != field.default:
                level = max(level, field.metadata.get(_SINCE, 1), level_of_fields(held))
    return level


def _added_defaults(cls: type) -> tuple[Any, ...]:
    fields = attrs.fields(cls)
    levels = [field.metadata.get(_SINCE, 1) for field in fields]
    assert levels == sorted(levels), f"fields of {cls.__name__} may only be appended"
    return tuple(field.default for field, level in zip(fields, levels, strict=True) if level > 1)


def _without_defaults(plain: tuple[Any, ...], added: tuple[Any, ...]) -> tuple[Any, ...]:
    """The array without trailing added fields that have their defaults."""
    count = 0
    for value, default in zip(reversed(plain), reversed(added), strict=False):
        if value != default:
            break
        count += 1
    return plain[: len(plain) - count]


def _getter(names: tuple[str, ...]) -> Callable[[Any], tuple[Any, ...]]:
    """Like ``attrgetter``, but the function returns a tuple even for no name or one name."""
    if not names:
        return lambda _: ()
    if len(names) == 1:
        only = attrgetter(names[0])
        return lambda value: (only(value),)
    return attrgetter(*names)


@attrs.frozen
class _Shape:
    """The type of a field: the types allowed in the array, and the conversions if the value itself
    is not stored. The conversions also check element types, which ``flat`` does not cover.
    """

    flat: frozenset[type]
    encode: Convert | None = None
    decode: Convert | None = None


def _shape(hint: Any) -> _Shape:
    hint = getattr(hint, "__supertype__", hint)  # unwrap a ``NewType``
    origin = typing.get_origin(hint)
    if hint in PLAIN:
        return _Shape(frozenset({hint}))
    if origin is tuple:
        return _tuple_shape(typing.get_args(hint))
    if origin is typing.Union or isinstance(hint, types.UnionType):
        return _union_shape(typing.get_args(hint))
    if isinstance(hint, type) and issubclass(hint, enum.Enum):
        members = hint
        return _Shape(
            frozenset({type(member.value) for member in members}),
            lambda value: members(value).value,
            members,
        )
    return _union_shape((hint,))  # a record class


def _union_shape(members: tuple[Any, ...]) -> _Shape:
    records = [member for member in members if member in BY_CLASS]
    plain = frozenset(member for member in members if member in PLAIN)
    assert len(records) + len(plain) == len(members), f"no field of a record can be {members}"
    if not records:
        return _Shape(plain)
    tags = frozenset(BY_CLASS[cls].tag for cls in records)

    def encode_member(value: Any) -> Any:
        if type(value) in plain:
            return value
        if type(value) not in records:
            raise TypeError(f"no {type(value).__name__} belongs here")
        return to_plain(value)

    def decode_member(value: Any) -> Any:
        if type(value) is not tuple:
            return value
        if not value or value[0] not in tags:
            raise TypeError(f"no record with the tag {value[:1]!r} belongs here")
        return from_plain(value)

    return _Shape(plain | {tuple}, encode_member, decode_member)


def _tuple_shape(arguments: tuple[Any, ...]) -> _Shape:
    """Tuples of one element type, or with a fixed number of elements. CBOR arrays are decoded as
    tuples, so tuples of plain values are only checked.
    """
    variadic = arguments[-1] is Ellipsis
    shapes = [_shape(argument) for argument in (arguments[:1] if variadic else arguments)]
    # Plain values are checked in the same way in both directions and never converted.
    plain = all(shape.encode is shape.decode for shape in shapes)
    assert variadic or plain, "only plain fixed tuples occur"
    first = shapes[0]
    encode_item = first.encode
    decode_item = first.decode
    checks = [(shape.flat, shape.decode) for shape in shapes]

    def check_all(value: Any) -> Any:
        if not first.flat.issuperset(map(type, value)):
            raise TypeError("an element is of another type")
        return value if decode_item is None else tuple(map(decode_item, value))

    def check_each(value: Any) -> Any:
        if len(value) != len(checks):
            raise TypeError(f"{len(value)} elements instead of {len(checks)}")
        for item, (flat, decode_each) in zip(value, checks, strict=True):
            if type(item) not in flat:
                raise TypeError("an element is of another type")
            if decode_each is not None:
                decode_each(item)
        return value

    check = check_all if variadic else check_each
    if plain or encode_item is None:
        return _Shape(frozenset({tuple}), encode=check, decode=check)
    return _Shape(
        frozenset({tuple}), encode=lambda items: tuple(map(encode_item, items)), decode=check
    )


def to_plain(value: Any) -> tuple[Any, ...]:
    """Convert a record to the tuple of its tag and fields, or raise ``InvalidInput``."""
    layout = BY_CLASS.get(type(value))
    assert layout is not None, f"{type(value).__name__} is not a record"
    if not layout.resolved:
        layout.resolve()
    plain = (layout.tag, *layout.get(value))
    if layout.added:
        plain = _without_defaults(plain, layout.added)
    try:
        if layout.encoders:
            plain = (layout.tag, *layout.convert(plain, layout.encoders))
        kinds = tuple(map(type, plain))
        if kinds not in layout.accepted:
            layout.accept(kinds)
    except (TypeError, ValueError) as error:
        raise InvalidInput(f"{layout.cls.__name__}: {error}") from error
    return plain


def from_plain(plain: Sequence[Any]) -> Any:
    """Build a record from the tuple of its tag and fields, or raise ``MalformedDataError``."""
    if type(plain) is not tuple or not plain or type(plain[0]) is not int:
        raise MalformedDataError(f"not a record: {shown(plain)}")
    if plain[0] not in BY_TAG:
        import_everything()  # a record is registered when its module is imported
    layout = BY_TAG.get(plain[0])
    if layout is None:
        raise MalformedDataError(
            f"no record has the tag {shown(plain[0]):.40}: the data is damaged, or a newer"
            " flowactor has written it"
        )
    if not layout.resolved:
        layout.resolve()
    kinds = tuple(map(type, plain))
    try:
        if kinds not in layout.accepted:
            layout.accept(kinds)
        if not layout.decoders:
            return layout.cls(*plain[1:])
        return layout.cls(*layout.convert(plain, layout.decoders))
    except (TypeError, ValueError) as error:
        raise MalformedDataError(f"{layout.cls.__name__}: {error}") from error
