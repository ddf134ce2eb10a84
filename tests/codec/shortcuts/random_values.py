"""Generates random type hints, and values that mostly match them."""

import collections
import dataclasses
import datetime as dt
import decimal
import enum
import random
import typing
import uuid
from typing import Annotated, Any, Literal, NewType, NotRequired

import attrs
import pydantic
from typing_extensions import TypedDict

import flowactor as fa
from tests.codec import random_classes
from tests.codec.random_classes import ZONES, Colour, Mode, Name, Point, Right, Size

Sku = NewType("Sku", str)


class State(enum.Enum):
    OPEN = "open"
    DONE = 2


@dataclasses.dataclass
class Line:
    sku: Sku
    cents: Annotated[int, "cents"]
    size: Size = Size.SMALL
    note: str | None = None
    count: int = None  # type: ignore[assignment]


@dataclasses.dataclass
class Gift(Line):
    wrapped: bool = True


@attrs.frozen
class Box:
    _lines: tuple[Line, ...]
    weight: float = attrs.field(validator=attrs.validators.instance_of(object))
    kind: Literal["small", "large", 3] = "small"


class Row(TypedDict):
    when: dt.datetime
    id: uuid.UUID
    tags: NotRequired[list[str]]


class Item(pydantic.BaseModel):
    title: str
    price: decimal.Decimal
    state: State = State.OPEN
    data: dict[str, Any] = {}


class Open(pydantic.BaseModel, extra="allow"):
    name: str
    _seen: int = 0


class Order(pydantic.BaseModel, arbitrary_types_allowed=True):
    items: list[Item]
    parent: "Order | None" = None
    pay: Item | Open | int | None = None


ATOMS: dict[Any, list[Any]] = {
    int: [0, 23, 24, 255, 256, 1023, 1024, 65536, 2**32, 2**64 - 1, 2**64, -1, -(2**70)],
    float: [0.0, -0.0, 1.5, 0.1, 1e300, 2.0**-30, 100000.5, float("inf"), float("nan")],
    str: ["", "a", "fast", "é" * 12, "x" * 256, "2027-01-01", "open"],
    bytes: [b"", b"\xf7ab", b"\xd8\x1b\x83" * 90],
    bool: [True, False],
    type(None): [None],
    dt.datetime: [
        random_classes.AMBIGUOUS.replace(tzinfo=z, fold=f) for z in ZONES for f in (0, 1)
    ],
    dt.date: [dt.date(2027, 1, 1)],
    dt.time: [dt.time(9, 30), dt.time(9, 30, tzinfo=ZONES[3])],
    dt.timedelta: [dt.timedelta(seconds=-1.5)],
    decimal.Decimal: [decimal.Decimal("1.50")],
    uuid.UUID: [uuid.UUID(int=7)],
    Point: [Point(1)],
    Right: [Right.READ, Right.READ | Right.WRITE],
    **{cls: list(cls) for cls in (State, Colour, Size, Mode)},
}
CLASSES = [Line, Box, Row, Item, Open, Order]
STRAYS = [object(), "\ud800", Name("n"), {1, 2}, collections.OrderedDict(b=1), {True: 1, "a": 2}]
STRAYS += [{Mode.FAST: 1}, {"a": 1, Name("n"): 2}, {dt.date.min: 1}, {(1, 2): None, None: 1.5}]


def random_hint(rng: random.Random, depth: int = 3) -> Any:
    if not depth or rng.random() < 0.3:
        return rng.choice([*ATOMS, *CLASSES, *CLASSES, Any, Any, dict, list])
    one, two = random_hint(rng, depth - 1), random_hint(rng, depth - 1)
    key = rng.choice([str, str, int, Any, Mode])
    return rng.choice(
        [
            list[one],
            typing.Sequence[one],
            tuple[one, ...],
            tuple[one, two],
            dict[key, one],
            typing.Optional[one],  # noqa: UP045
            typing.Union[one, two],  # noqa: UP007
            typing.Union[one, two, str, None],  # noqa: UP007
        ]
    )


def random_value(rng: random.Random, hint: Any, strays: float, depth: int = 5) -> Any:
    """A value of the type, in which each part is something else with the probability ``strays``."""

    def part(inner: Any) -> Any:
        return random_value(rng, inner, strays, depth - 1)

    if rng.random() < strays:
        return rng.choice(STRAYS) if rng.random() < 0.3 else part(random_hint(rng, 1))
    if hint is Any:
        return part(rng.choice([int, str, dict, list, random_hint(rng, 1)])) if depth > 0 else 1
    if hint in ATOMS:
        return rng.choice(ATOMS[hint])
    if hint in CLASSES:
        return _random_object(rng, hint, part, depth)
    origin, args = typing.get_origin(hint) or hint, typing.get_args(hint) or (Any, Any)
    size = rng.choice([0, 1, 2, 3, 14 if depth > 3 else 1]) if depth > 0 else 0
    if origin is typing.Union:
        return part(rng.choice(args))
    if origin is dict:
        keys = [
            part(rng.choice([str, str, int]) if args[0] is Any else args[0]) for _ in range(size)
        ]
        return {key: part(args[1]) for key in keys if isinstance(key, str | int)}
    if origin is tuple and args[-1] is not Ellipsis:
        return tuple(map(part, args))
    return (tuple if origin is tuple else list)(part(args[0]) for _ in range(size))


def _random_object(rng: random.Random, cls: Any, part: Any, depth: int) -> Any:
    def some(**hints: Any) -> dict[str, Any]:
        return {name: part(hint) for name, hint in hints.items() if rng.random() < 0.7}

    if cls is Line:
        made = rng.choice([Line, Line, Line, Gift])
        return made(part(str), part(int), **some(size=Size, note=str, count=int))
    if cls is Box:
        return Box(part(tuple[Line, ...]), part(float), rng.choice(["small", "large", 3]))
    if cls is Row:
        return {"when": part(dt.datetime), **some(tags=list[str]), "id": part(uuid.UUID)}
    if cls is Item:
        rest = some(state=State, data=dict[str, Any])
        return Item.model_construct(title=part(str), price=part(decimal.Decimal), **rest)
    if cls is Open:
        return Open.model_construct(name=part(str), **some(more=int))
    rest = some(parent=Order, pay=rng.choice([Item, Open, int])) if depth > 0 else {}
    return Order.model_construct(items=part(list[Item]), **rest)


def outcome(function, *args, **kwargs):
    try:
        return function(*args, **kwargs)
    except (fa.InvalidInput, TypeError) as error:
        return Refused(type(error), str(error))


@dataclasses.dataclass
class Refused:
    cls: type
    message: str
