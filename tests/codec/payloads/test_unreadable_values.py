"""Nothing is recorded that could not be read back as it was."""

import dataclasses
import random
import threading
import uuid
from decimal import Decimal
from typing import Any, Generic, Literal, TypeVar

import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload, encode_arguments, encode_payload

T = TypeVar("T")


class Cents:
    def __get__(self, price, cls):
        return 0 if price is None else price._cents

    def __set__(self, price, euros):
        price._cents = round(euros * 100)


class Positive(Cents):
    def __set__(self, price, cents):
        assert cents > 0
        price._cents = cents


@dataclasses.dataclass
class Price:
    amount: int = Cents()


@dataclasses.dataclass
class CheckedPrice:
    amount: int = Positive()


class User(pydantic.BaseModel):
    name: str


class Page(pydantic.BaseModel, Generic[T]):
    items: list[T]


@dataclasses.dataclass
class Opener:
    path: dataclasses.InitVar[str]

    def __post_init__(self, path):
        self.open = lambda: path


@dataclasses.dataclass
class Ticket:
    sku: str

    def __post_init__(self):
        self.token, self.lock = uuid.uuid4(), threading.Lock()


@dataclasses.dataclass
class Tree:
    children: list["Tree"]

    def __post_init__(self):
        self.parent = None
        for child in self.children:
            child.parent = self


def page() -> Any:
    return Page[User](items=[User(name="ann")])


REFUSED = {
    "descriptor": (lambda: Price(2), Price, "field 'amount' of .*Price is a descriptor"),
    "parametrized model": (page, Page, r"cannot find the class .*Page\[User\]"),
    "incomplete model": (User.model_construct, User, "no value for its field 'name'"),
    "attribute from an InitVar": (lambda: Opener("a"), Opener, "attribute 'open' of .*Opener"),
}


@pytest.mark.parametrize("name", REFUSED)
def test_a_value_that_would_not_come_back_is_refused(name):
    """With and without a hint, as a result and as an argument."""
    make, cls, text = REFUSED[name]
    for value, hint in ((make(), cls), ([make()], list[cls]), ({"a": make()}, Any)):
        with pytest.raises(fa.UnencodableValue, match=text):
            encode_payload(value, hint, "result")
        with pytest.raises(fa.UnencodableValue, match=text):
            encode_arguments([value], {"given": hint}, "arguments")


@pytest.mark.parametrize("hint", [Literal["new", "paid"], Literal["new", b"paid"]])
def test_a_literal_is_checked_when_it_is_written(hint):
    """The reader would refuse it."""
    with pytest.raises(fa.InvalidInput, match="got 'lost'"):
        encode_payload("lost", hint, "result")
    assert encode_payload("lost", hint, "result", level=6) == b"dlost"


def round_trip(value: Any, hint: Any) -> Any:
    return decode_payload(encode_payload(value, hint, "result"), hint, "result")


def test_similar_values_that_come_back_are_accepted():
    """A descriptor that only validates, and a parametrized model that the hint names."""
    assert round_trip(CheckedPrice(2), CheckedPrice) == CheckedPrice(2)
    assert round_trip(page(), type(page())) == page()


@pytest.mark.parametrize("hint", [Ticket, Any])
def test_a_random_attribute_is_kept_and_a_lock_is_made_again(hint):
    """The constructor still runs for what cannot be stored."""
    ticket = Ticket("tea")
    found = round_trip(ticket, hint)
    assert found.token == ticket.token
    assert found.lock.acquire(blocking=False)


def test_an_attribute_may_refer_to_its_owner():
    """The constructor sets it again."""
    found = round_trip(Tree([Tree([]) for _ in range(20)]), Tree)
    assert [child.parent for child in found.children] == [found] * 20


@dataclasses.dataclass
class Cart:
    lines: list[list[int]]

    def __post_init__(self):
        self.first, self.key = self.lines[0], "a secret"


@dataclasses.dataclass
class Coin:
    def __post_init__(self):
        self.side = random.choice(["heads", "tails"])


def test_an_attribute_that_the_constructor_recreates_is_not_stored():
    """So it still refers to the fields, and stays out of the history."""
    assert b"secret" not in encode_payload(Cart([[1]]), Cart, "result")
    found = round_trip(Cart([[1]]), Cart)
    assert found.first is found.lines[0]


def test_a_random_attribute_does_not_depend_on_luck():
    """A second call of the constructor often gives the same value."""
    coins = [Coin() for _ in range(60)]
    assert [coin.side for coin in round_trip(coins, list[Coin])] == [coin.side for coin in coins]


@pytest.mark.parametrize("has_hint", [True, False])
def test_a_mapped_dataclass_comes_back_or_is_refused(has_hint):
    """Which of the two happens depends on the version of SQLAlchemy."""
    from tests.codec.payloads.mapped_row import Row

    row = Row(1, Decimal(2))
    try:
        outcome = round_trip(row, Row if has_hint else Any)
    except fa.UnencodableValue as error:
        outcome = str(error)
    assert outcome == row or f"field 'id' of {Row.__module__}.Row is a descriptor" in outcome
