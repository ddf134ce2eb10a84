"""Converters for classes that cannot be stored otherwise."""

import array
import datetime as dt
import enum
import threading
from dataclasses import dataclass, field
from decimal import Decimal
from pathlib import Path
from typing import Any, Generic, NamedTuple, TypedDict, TypeVar

import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.converter_registry import Converter
from tests.codec.money import Money

T = TypeVar("T")
TEN = Money(Decimal("10.50"), "EUR")
SHOWN = {"$type": "tests.codec.money.Money", "$value": ["10.50", "EUR"]}


@dataclass
class Line:
    price: Money
    discount: Money | None = None


class Pair(NamedTuple):
    price: Money
    count: int


class Row(TypedDict):
    price: Money


class Invoice(pydantic.BaseModel, arbitrary_types_allowed=True):
    total: Money = pydantic.Field(alias="sum")
    lines: list[Line] = []
    count: pydantic.PositiveInt = 1


class Folder(pydantic.BaseModel):
    invoices: dict[str, Invoice]


class Prices(pydantic.RootModel[Any], arbitrary_types_allowed=True):
    root: list[Money]


class Box(Generic[T]):
    def __init__(self, content):
        self.content = content

    def __eq__(self, other):
        return type(other) is Box and self.content == other.content

    __hash__ = None

    def __repr__(self):
        return f"Box({self.content!r})"


fa.register_converter(Box, encode=lambda box: box.content, decode=Box)


def round_trip(value, hint, read_as=None):
    data = payloads.encode_exact(value, hint, "value")
    return payloads.decode_payload(data, read_as or hint, "value", is_from_caller=True)


def from_json(source, hint):
    data = payloads.payload_from_json([source], {"x": hint}, "input")
    return payloads.decode_arguments(data, {"x": hint}, 1, "input")[0]


def new_class(*bases):
    """A class that no other test has registered."""
    return type("Fresh", bases, {"__module__": __name__})


NESTED = [
    (TEN, Money),
    (TEN, Money | None),
    (TEN, str | Money | list[str]),
    (Path("10.50"), Box | Path),
    ([TEN, TEN], list[Money]),
    ((TEN, 1), tuple[Money, int]),
    ({"b": TEN, "a": TEN}, dict[str, Money]),
    ({TEN: 1}, dict[Money, int]),
    ({TEN, Money(Decimal(1), "USD")}, set[Money]),
    (Line(TEN, TEN), Line),
    (Pair(TEN, 2), Pair),
    ({"price": TEN}, Row),
    (Folder(invoices={"a": Invoice(sum=TEN, lines=[Line(TEN)])}), Folder),
    (Prices([TEN]), Prices),
    (Box([Box(TEN), dt.date(2027, 1, 1)]), Box[list]),
]


@pytest.mark.parametrize(("value", "hint"), NESTED)
def test_an_object_comes_back_wherever_it_is_nested(value, hint):
    """It does so with a type hint, without one, and if only the reader has one."""
    for back in (round_trip(value, hint), round_trip(value, Any), round_trip(value, Any, hint)):
        assert (type(back), back) == (type(value), value)


@pytest.mark.parametrize(("value", "hint"), [x for x in NESTED if x[1] != dict[Money, int]])
def test_the_json_that_is_shown_is_valid_input(value, hint):
    """What the command line prints can be passed back to it."""
    shown = payloads.payload_to_json(payloads.encode_payload(value, hint, "value"))
    assert from_json(shown, hint) == value


def test_json_names_the_class_only_where_no_hint_does():
    """With a hint, the plain encoded value is enough, also in the fields of a model."""
    assert payloads.payload_to_json(payloads.encode_payload(TEN, Money, "value")) == SHOWN
    assert from_json(SHOWN, Any) == from_json(["10.50", "EUR"], Money) == TEN
    assert from_json({"sum": ["10.50", "EUR"]}, Invoice) == Invoice(sum=TEN)
    assert from_json("a", Box | Path) == Path("a")


@pytest.mark.parametrize(
    ("source", "hint", "message"),
    [
        (["1", "euro"], Money, r"\$.x: the converter of .*Money cannot decode .*not a currency"),
        ([True, "EUR"], Money, r"\$.x\[0\]: expected Decimal"),
        ({"sum": ["1", "euro"]}, Invoice, r"\$.x.sum: the converter of .*Money cannot decode"),
        ({"sum": ["1", "EUR"], "count": 0}, Invoice, r"\$.x.count: Input should be greater"),
        (SHOWN, Box, "expected .*Box, got an object .*Money"),
    ],
)
def test_invalid_json_is_refused_with_its_path(source, hint, message):
    """The annotation of ``encode``, the ``decode`` function and Pydantic all validate it."""
    with pytest.raises(fa.InvalidInput, match=message):
        from_json(source, hint)


def test_type_hints_are_still_checked():
    """A converter does not make other types acceptable, in either direction."""
    with pytest.raises(fa.InvalidInput, match=r"expected .*Money, got '10'"):
        round_trip("10", Money)
    with pytest.raises(fa.InvalidInput, match="expected str, got"):
        round_trip(TEN, str)
    with pytest.raises(fa.InvalidInput, match=r"expected str, got an object .*Money"):
        round_trip(TEN, Money, str)


def test_the_error_for_an_unknown_class_suggests_a_converter():
    """It then works, although the codec has already seen the type. Older runs keep their text."""
    cls = new_class()
    with pytest.raises(fa.UnencodableValue, match=r"\[0\]: .*fa.register_converter\(Fresh, encode"):
        round_trip([cls()], list[cls])
    with pytest.raises(fa.UnencodableValue, match=r"an enum or builtins$"):
        payloads.encode_payload(cls(), cls, "value", level=5)
    fa.register_converter(cls, encode=lambda _: 1, decode=lambda _: cls())
    assert type(round_trip([cls()], list[cls])[0]) is cls


def test_a_class_of_a_library_can_have_a_converter():
    """The class does not have to be changed, and may be written in C."""
    fa.register_converter(
        array.array, encode=lambda x: (x.typecode, x.tobytes()), decode=lambda x: array.array(*x)
    )
    assert round_trip(array.array("d", [1.5]), Any) == array.array("d", [1.5])


@pytest.mark.parametrize(
    ("encode", "message"),
    [
        (lambda _: 1 / 0, "raised ZeroDivisionError"),
        (lambda value: value, "must encode the object as a value of another type"),
        (lambda _: {"a": threading.Lock()}, r"returned an invalid value at \$\['a'\]: .*lock"),
    ],
)
def test_a_faulty_encode_function_is_named(encode, message):
    """The error has the path of the object, also in a union."""
    cls = new_class()
    fa.register_converter(cls, encode=encode, decode=lambda _: cls())
    with pytest.raises(fa.UnencodableValue, match=rf"\$\[0\]: the converter of .*Fresh {message}"):
        round_trip([cls()], list[int | cls])


def test_a_decode_function_must_return_its_class():
    """A wrong type is never handed to the program."""
    cls = new_class()
    fa.register_converter(cls, encode=lambda _: 1, decode=lambda stored: stored)
    with pytest.raises(fa.InvalidInput, match="must return an object of that class"):
        round_trip(cls(), cls)


def test_a_subclass_keeps_its_type_or_is_refused():
    """It can use the converter of its base only if that converter restores it."""
    base = new_class()
    known, unknown = type("Known", (base,), {}), type("Unknown", (base,), {})
    fa.register_converter(
        base, encode=lambda x: type(x) is known, decode=lambda x: known() if x else base()
    )
    assert {type(round_trip(known(), hint)) for hint in (base, known, Any)} == {known}
    with pytest.raises(fa.UnencodableValue, match="register a converter for the subclass"):
        round_trip(unknown(), base)
    with pytest.raises(fa.InvalidInput, match=r"expected .*Known, got"):
        round_trip(base(), base, known)


def test_a_dataclass_can_get_a_converter_later():
    """Values that were recorded before stay readable."""

    @dataclass
    class Account:
        name: str
        lock: Any = field(default=None, compare=False)

    before = payloads.encode_payload(Account("ann"), Account, "value")
    fa.register_converter(Account, encode=lambda account: account.name, decode=Account)
    assert round_trip(Account("ann", threading.Lock()), Account | int) == Account("ann")
    assert payloads.decode_payload(before, Account, "value") == from_json("ann", Account)


def test_a_process_without_the_converter_says_so():
    """It can still show the value. A type hint finds a class that has moved to another module."""

    def written_by(name):
        converter = Converter(type("Money", (), {"__module__": name}), str, str)
        return payloads._write(converter.wrap(["10.50", "EUR"]), "value")

    with pytest.raises(fa.InvalidInput, match=r"bank\.Money was stored with a converter that this"):
        payloads.decode_payload(written_by("bank"), Any, "value")
    assert payloads.decode_untyped(written_by("bank")) == {**SHOWN, "$type": "bank.Money"}
    assert payloads.decode_payload(written_by("bank"), Money, "value") == TEN


@pytest.mark.parametrize("cls", [str, dict, Decimal, dt.datetime, Path, enum.IntEnum, Pair])
def test_built_in_formats_cannot_be_replaced(cls):
    """One library cannot change how the values of another one are stored."""
    with pytest.raises(fa.ConfigurationError, match="already stores this class"):
        fa.register_converter(cls, encode=str, decode=cls)


def test_a_class_has_one_converter():
    """The same code may register it again, as a notebook cell does."""
    cls = new_class()
    for _ in range(2):
        fa.register_converter(cls, encode=lambda _: 1, decode=lambda _: cls())
    with pytest.raises(fa.ConfigurationError, match="already has a different converter"):
        fa.register_converter(cls, encode=lambda _: 2, decode=lambda _: cls())


def test_invalid_arguments_are_refused():
    """The error names the argument."""

    async def later(value):
        return value

    with pytest.raises(fa.ConfigurationError, match="must be a concrete class, not list"):
        fa.register_converter(list[int], encode=str, decode=str)
    with pytest.raises(fa.ConfigurationError, match="decode must be a plain function"):
        fa.register_converter(new_class(), encode=str, decode=later)
