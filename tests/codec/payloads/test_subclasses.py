"""An object of a subclass of a supported type comes back equal, or is refused."""

import collections
import datetime as dt
import decimal
import uuid
from dataclasses import dataclass
from typing import Any, NamedTuple
from zoneinfo import ZoneInfo

import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload, encode_payload
from flowactor.levels import FAITHFUL_VALUES
from tests.workflow.driver import Driver


def back(value: Any, hint: Any, **options: Any) -> Any:
    return decode_payload(encode_payload(value, hint, "value", **options), hint, "value")


def holding_more(base: type) -> Any:
    """A subclass like those of pandas, which have nanoseconds or stand for a missing value."""
    methods = {"__eq__": lambda self, other: self is other, "__hash__": base.__hash__}
    return type("More", (base,), methods)


NAT = holding_more(dt.datetime)(1, 1, 1)
TEXTUAL = [
    (dt.datetime, (2027, 10, 31, 2, 30, 0, 5, ZoneInfo("Europe/Berlin"))),
    (dt.time, (2, 30, 0, 5, dt.UTC)),
    (dt.timedelta, (-1, 2, 3)),
    (decimal.Decimal, ("1.005",)),
    (uuid.UUID, ("12345678" * 4,)),
]


@pytest.mark.parametrize(("base", "args"), [*TEXTUAL, (str, ("a",)), (int, (1,)), (float, (1,))])
def test_one_that_differs_from_its_base_is_refused(base: type, args: tuple[Any, ...]):
    """The error has the path, and says what would have arrived."""
    with pytest.raises(fa.UnencodableValue, match=r"\$\[0\].*would come back as.*not equal"):
        back([holding_more(base)(*args)], list[base | None])


@pytest.mark.parametrize(("base", "args"), TEXTUAL)
def test_one_that_equals_its_base_passes(base: type, args: tuple[Any, ...]):
    """However it prints itself."""
    methods = {"__str__": lambda _: "1.0", "__eq__": lambda a, b: base.__eq__(a, b)}  # noqa: PLW0108
    assert repr(back(type("Pretty", (base,), methods)(*args), base)) == repr(base(*args))


class Paid(pydantic.BaseModel):
    at: dt.datetime


def test_a_model_does_not_change_it_either():
    """Its fields fall back to the form without a hint."""
    with pytest.raises(fa.InvalidInput):
        back(Paid.model_construct(at=NAT), Paid)


class Masked(str):
    __slots__ = ()

    def __str__(self) -> str:
        return "***"


class Safe(str):
    __slots__ = ()

    def __str__(self) -> str:
        return self


class Cents(int):
    def __int__(self) -> int:
        return self // 100


class MultiDict(dict):
    """Holds lists and shows their last elements, as the forms of Django and Werkzeug do."""

    def __getitem__(self, key: str) -> Any:
        return super().__getitem__(key)[-1]

    def items(self) -> Any:
        return [(key, self[key]) for key in self]


class Stack(list):
    def __iter__(self) -> Any:
        return reversed(self)


class Newest(collections.deque):
    def __iter__(self) -> Any:
        return reversed(self)


@pytest.mark.parametrize(
    ("value", "hint"),
    [
        (Masked("secret"), str),
        (Safe("<b>"), str),
        (Cents(250), int),
        (MultiDict(a=[1, 2]), dict),
        (Stack([1, 2]), list[int]),
        (Newest([1, 2]), collections.deque[int]),
    ],
    ids=range(6),
)
def test_the_content_is_stored_and_not_what_its_methods_show(value: Any, hint: Any):
    """With a hint and without."""
    for declared in (hint, Any):
        found = back(value, declared)
        assert type(found) is type(value)
        assert repr(found) == repr(value)


class Length(float):
    __slots__ = ("__source", "unit")


class Pair(NamedTuple):
    x: int


class Labeled(Pair):
    pass


class Headers(dict):
    pass


@pytest.mark.parametrize("value", [Length(2), Labeled(1), Headers(a=1)])
def test_attributes_come_back(value: Any):
    """Also those in slots, those of a named tuple, and with the class itself as the hint."""
    value.unit = "m"
    for hint in (Any, type(value)):
        found = back(value, hint)
        assert (found, type(found), found.unit) == (value, type(value), "m")


@dataclass(init=False)
class Weight(float):
    unit: str = "kg"


def test_a_dataclass_that_is_also_a_number_is_refused():
    """Its fields would come back without the number."""
    with pytest.raises(fa.UnencodableValue, match="use one or the other"):
        back(Weight(2.5), Any)


@fa.step
async def year_of(at: dt.datetime) -> int:
    return at.year


@fa.workflow
class Passes:
    async def run(self) -> int:
        return await year_of(NAT)


@fa.workflow
class Returns:
    async def run(self) -> dt.datetime:
        return NAT


@pytest.mark.parametrize("workflow", [Passes, Returns])
def test_older_runs_keep_their_rule(workflow: type):
    """Their histories have the changed value, so their replays must write it again."""
    assert Driver(workflow, level=FAITHFUL_VALUES - 1).run() in (1, dt.datetime.min)  # noqa: DTZ901
    with pytest.raises(fa.UnencodableValue):
        Driver(workflow).run()
