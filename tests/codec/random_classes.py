"""Random classes of every kind that can be stored, with values for them."""

import collections
import dataclasses
import datetime as dt
import decimal
import enum
import fractions
import ipaddress
import itertools
import math
import pathlib
import sys
import types
import typing
import uuid
from typing import Any
from zoneinfo import ZoneInfo

import attrs
import pydantic
import typing_extensions
from hypothesis import strategies as st

Typed = tuple[Any, Any]
"""A type, and a value of it."""

ZONES = [None, dt.UTC, dt.timezone(dt.timedelta(hours=-3, minutes=-30))]
ZONES += [ZoneInfo(key) for key in ("Europe/Berlin", "America/New_York", "UTC")]
AMBIGUOUS = dt.datetime.fromisoformat("2027-10-31T02:30")


class Colour(enum.Enum):
    RED = "red"
    PAIR = (1, "x")


class Right(enum.Flag):
    READ = 1
    WRITE = 2


class Size(enum.IntEnum):
    SMALL = 1
    LARGE = 2


class Mode(enum.StrEnum):
    FAST = "fast"


class Name(str):
    """A subclass of a builtin."""

    __slots__ = ()


class Point(typing.NamedTuple):
    x: int
    at: dt.date = dt.date(2027, 1, 1)


zones = st.sampled_from(ZONES)
moments = st.builds(
    lambda at, zone, fold: at.replace(tzinfo=zone, fold=fold),
    st.datetimes(AMBIGUOUS.replace(year=1960), AMBIGUOUS.replace(year=2090)) | st.just(AMBIGUOUS),
    zones,
    st.sampled_from([0, 1]),
)
times = st.builds(lambda at, zone: at.replace(tzinfo=zone), st.times(), zones)
LEAVES: dict[Any, st.SearchStrategy[Any]] = {
    int: st.integers() | st.sampled_from([2**53 + 1, -(10**400)]),
    bool: st.booleans(),
    float: st.floats(),
    str: st.text(max_size=8),
    bytes: st.binary(max_size=8),
    type(None): st.none(),
    dt.datetime: moments,
    dt.date: st.dates(),
    dt.time: times,
    dt.timedelta: st.timedeltas(),
    decimal.Decimal: st.decimals(),
    uuid.UUID: st.uuids(),
    fractions.Fraction: st.fractions(),
    complex: st.complex_numbers(allow_nan=False),
    range: st.builds(range, st.integers(-9, 9), st.integers(-9, 9)),
    pathlib.Path: st.builds(pathlib.Path, st.sampled_from(["/a/b", "c", "."])),
    ipaddress.IPv4Address: st.ip_addresses(v=4),
    ipaddress.IPv6Address: st.ip_addresses(v=6),
    ZoneInfo: st.sampled_from(ZONES[3:]),
    Colour: st.sampled_from(Colour),
    Right: st.sampled_from([*Right, Right.READ | Right.WRITE]),
    Size: st.sampled_from(Size),
    Mode: st.sampled_from(Mode),
    Name: st.builds(Name, st.text(max_size=4)),
    Point: st.builds(Point, st.integers(), st.dates()),
}
KEYS = (int, str, dt.date, Colour, Mode, Point, uuid.UUID)


@st.composite
def leaves(draw, among=tuple(LEAVES)) -> Typed:
    hint = draw(st.sampled_from(among))
    return hint, draw(LEAVES[hint])


@st.composite
def collections_of(draw, inner: st.SearchStrategy[Typed]) -> Typed:
    """One or two elements of one type, in a collection that is declared as itself or abstractly."""
    hint, value = draw(inner)
    other, _ = draw(inner)
    # Of two types that fit, the first one counts, and ``float`` converts integers.
    first, second = (hint, other) if "float" in str(other) else (other, hint)
    key_hint, key = draw(leaves(KEYS))
    keys = [key, *draw(st.lists(LEAVES[key_hint], max_size=3))]
    kinds: list[Typed] = [
        (list[hint], [value] * draw(st.integers(0, 2))),
        (tuple[hint, ...], (value,)),
        (tuple[hint, key_hint], (value, key)),
        (typing.Sequence[hint], (value, value)),
        (collections.deque[hint], collections.deque([value], maxlen=3)),
        (dict[key_hint, hint], dict.fromkeys(keys, value)),
        (typing.Mapping[key_hint, hint], collections.OrderedDict.fromkeys(keys, value)),
        (collections.defaultdict[key_hint, hint], collections.defaultdict(list, {key: value})),
        (collections.Counter[key_hint], collections.Counter(keys)),
        (set[key_hint], set(keys)),
        (typing.AbstractSet[key_hint], frozenset(keys)),
        (typing.Optional[hint], draw(st.sampled_from([value, None]))),  # noqa: UP045
        (typing.Union[first, second], value),  # noqa: UP007
        (typing.Union[list[first], list[second], None], [value]),  # noqa: UP007
        (Any, value),
    ]
    return draw(st.sampled_from(kinds))


def _twice(value: Any) -> Any:
    """A converter that must not run on its own result."""
    return [value, value]


@st.composite
def objects(draw, inner: st.SearchStrategy[Typed], kinds: tuple[Any, ...]) -> Typed:
    """An object of a new class with up to three fields."""
    kind = draw(st.sampled_from(kinds))
    fields = draw(st.lists(inner, min_size=1, max_size=3))
    return kind(draw, {f"field_{number}": field for number, field in enumerate(fields)})


_SPACES = itertools.cycle(range(1000))


def _published(cls: Any) -> Any:
    """Put a class where other processes would find it. The last part of all names is the same."""
    space = f"Space{next(_SPACES)}"
    setattr(sys.modules[__name__], space, types.SimpleNamespace(Thing=cls))
    cls.__module__, cls.__qualname__ = __name__, f"{space}.Thing"
    return cls


def _dataclass(draw: Any, fields: dict[str, Typed]) -> Typed:
    def initialize(self: Any) -> None:
        object.__setattr__(self, "count", 1)

    slots, frozen, kw_only = (draw(st.booleans()) for _ in range(3))
    specs: list[Any] = [(name, hint) for name, (hint, _) in fields.items()]
    namespace = {}
    if draw(st.booleans()):
        specs.append(("count", int, dataclasses.field(init=False, default=0)))
        namespace["__post_init__"] = initialize
    cls = dataclasses.make_dataclass(
        "Thing", specs, namespace=namespace, slots=slots, frozen=frozen, kw_only=kw_only
    )
    made = cls(**{name: value for name, (_, value) in fields.items()})
    if namespace:
        object.__setattr__(made, "count", 7)
    return _published(cls), made


def _attrs(draw: Any, fields: dict[str, Typed]) -> Typed:
    specs = {}
    for name, (hint, _) in fields.items():
        converts = draw(st.booleans())
        specs[draw(st.sampled_from(["", "_"])) + name] = attrs.field(
            type=list[hint] if converts else hint, converter=_twice if converts else None
        )
    specs["count"] = attrs.field(init=False, default=0, type=int)
    frozen, slots = draw(st.booleans()), draw(st.booleans())
    cls = attrs.make_class("Thing", specs, frozen=frozen, slots=slots, kw_only=draw(st.booleans()))
    values = [value for _, value in fields.values()]
    made = cls(**{field.alias: x for field, x in zip(attrs.fields(cls), values, strict=False)})
    object.__setattr__(made, "count", 7)
    return _published(cls), made


def _model(draw: Any, fields: dict[str, Typed]) -> Typed:
    extra = draw(st.sampled_from(["ignore", "allow"]))
    config = pydantic.ConfigDict(extra=extra, arbitrary_types_allowed=True)
    specs: Any = {name: (hint, ...) for name, (hint, _) in fields.items()}
    try:
        cls: Any = pydantic.create_model("Thing", __config__=config, **specs, given=(int, 3))
    except pydantic.errors.PydanticUserError:  # it has no validator for one of the types
        return _dataclass(draw, fields)
    made = cls.model_construct(**{name: value for name, (_, value) in fields.items()})
    return _published(cls), made


def _typed_dict(draw: Any, fields: dict[str, Typed]) -> Typed:
    cls: Any = typing_extensions.TypedDict(  # type: ignore[misc]
        "Thing", {name: hint for name, (hint, _) in fields.items()}, total=draw(st.booleans())
    )
    order = draw(st.permutations(list(fields)))
    return _published(cls), {name: fields[name][1] for name in order}


def _named_tuple(draw: Any, fields: dict[str, Typed]) -> Typed:
    cls: Any = typing.NamedTuple("Thing", [(name, hint) for name, (hint, _) in fields.items()])
    return _published(cls), cls(*(value for _, value in fields.values()))


T = typing.TypeVar("T")


def _generic(draw: Any, fields: dict[str, Typed]) -> Typed:
    """Its first field has a type variable, for which the hint may or may not name a type."""
    (first, (hint, _)), *others = fields.items()
    specs = [(first, T), *((name, inner) for name, (inner, _) in others)]
    cls: Any = _published(dataclasses.make_dataclass("Thing", specs, bases=(typing.Generic[T],)))
    return draw(st.sampled_from([cls, cls[hint]])), cls(*(value for _, value in fields.values()))


def _converting(draw: Any, fields: dict[str, Typed]) -> Typed:
    """Each assignment converts the value."""

    def assign(self: Any, name: str, value: Any) -> None:
        object.__setattr__(self, name, _twice(value))

    specs = [(name, list[hint]) for name, (hint, _) in fields.items()]
    cls = dataclasses.make_dataclass("Thing", specs, namespace={"__setattr__": assign})
    return _published(cls), cls(*(value for _, value in fields.values()))


_SERIALS = itertools.count()


def _deriving(draw: Any, fields: dict[str, Typed]) -> Typed:
    """Its constructor sets attributes that it would not set to the same values again."""

    def initialize(self: Any, seed: int) -> None:
        self.derived, self.serial = decimal.Decimal(seed), next(_SERIALS)

    default = draw(st.sampled_from([(), (0,)]))
    specs: list[Any] = [(name, hint) for name, (hint, _) in fields.items()]
    specs.append(("seed", dataclasses.InitVar[int], *default))
    cls = dataclasses.make_dataclass("Thing", specs, namespace={"__post_init__": initialize})
    return _published(cls), cls(*(value for _, value in fields.values()), 7)


def _root_model(draw: Any, fields: dict[str, Typed]) -> Typed:
    """It has a private attribute."""
    (_, value), *_ = fields.values()
    namespace = {"_seen": pydantic.PrivateAttr(0), "__module__": __name__}
    cls: Any = type("Thing", (pydantic.RootModel[Any],), namespace)
    made = cls(value)
    made._seen = 7
    return _published(cls), made


def _types(*kinds: Any) -> st.SearchStrategy[Typed]:
    return st.recursive(leaves(), lambda x: collections_of(x) | objects(x, kinds), max_leaves=6)


_USUAL = (_dataclass, _attrs, _model, _typed_dict, _named_tuple)
typed = _types(*_USUAL)
"""Types with a value, several levels deep."""
any_typed = _types(*_USUAL, _generic, _converting, _deriving, _root_model)
"""Also classes whose objects have more than JSON can express."""
without_generics = _types(*_USUAL, _converting, _deriving, _root_model)


def same(left: Any, right: Any) -> bool:
    """Equal and of the same type, at every level, in the same order."""
    if type(left) is not type(right):
        return False
    if isinstance(left, float):
        return left == right or (math.isnan(left) and math.isnan(right))
    if isinstance(left, dt.datetime | dt.time):
        return repr(left) == repr(right)
    if isinstance(left, decimal.Decimal):
        return str(left) == str(right)
    if isinstance(left, collections.defaultdict) and left.default_factory != right.default_factory:
        return False
    if isinstance(left, dict):
        return same(list(left.items()), list(right.items()))
    if isinstance(left, list | tuple | collections.deque):
        return len(left) == len(right) and all(map(same, left, right))
    if isinstance(left, set | frozenset):
        return bool(left == right) and {type(x) for x in left} == {type(x) for x in right}
    if isinstance(left, pydantic.BaseModel):
        parts = ("dict", "pydantic_extra", "pydantic_private", "pydantic_fields_set")
        return all(same(getattr(left, f"__{x}__"), getattr(right, f"__{x}__")) for x in parts)
    if attrs.has(type(left)) or dataclasses.is_dataclass(left):
        fields = attrs.fields(type(left)) if attrs.has(type(left)) else dataclasses.fields(left)
        names = {*(field.name for field in fields), *getattr(left, "__dict__", ())}
        return all(same(getattr(left, name), getattr(right, name, ...)) for name in names)
    return bool(left == right)
