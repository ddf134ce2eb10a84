"""``"$type"`` selects a type only if it names one, and the hint has room for that type."""

import datetime as dt
import json
from dataclasses import dataclass
from typing import Any, Literal, NamedTuple, TypedDict

import pydantic
import pytest

import flowactor as fa
from tests.codec.json.readers import from_command_line, from_http


@dataclass
class Card:
    number: str


@dataclass
class GoldCard(Card):
    perks: dict[str, Any]


class Pair(NamedTuple):
    card: Card
    event: dict[str, Any]


class Envelope(pydantic.BaseModel):
    event: dict[str, Any] = {}
    anything: Any = None


class Cat(pydantic.BaseModel):
    kind: Literal["Cat"] = pydantic.Field(alias="$type")


class Dog(pydantic.BaseModel):
    kind: Literal["Dog"] = pydantic.Field(alias="$type")


class Home(pydantic.BaseModel):
    pet: Cat | Dog = pydantic.Field(discriminator="kind")


Record = TypedDict("Record", {"$type": str, "number": str})
CARD = {"$type": f"{__name__}.Card", "number": "4111"}
DAY = {"$type": "date", "$value": "2030-01-01"}
DOG = Dog.model_validate({"$type": "Dog"})
FOREIGN = [
    {"lines": [{"count": 2, "$type": "line"}], "$type": "com.example.order.placed"},
    {"$type": "Shop.Events.Paid, Shop", "$value": 450},
    {"$type": "com.example.Envelope"},
    {"$type": "range", "from": 1},
    {"$type": f"{__name__}.Card.number"},
    {"$type": "json.loads"},
    {"$type": 5},
    {"$type": None},
    {"$type": {"$type": "nested"}},
]


@pytest.fixture(params=[from_command_line, from_http])
def read(request):
    return request.param


@pytest.mark.parametrize("event", FOREIGN)
def test_the_key_of_another_system_arrives_unchanged(read, event):
    """It also keeps its place among the other keys."""
    for hint in (Any, dict, dict[str, Any], Card | dict[str, Any] | None):
        assert json.dumps(read(event, hint)) == json.dumps(event)
    both = {"event": event, "anything": event}
    assert read(both, Envelope) == Envelope(**both)


@pytest.mark.parametrize(
    ("given", "hint", "meant"),
    [
        (CARD, dict[str, str], CARD),
        (CARD, Record, CARD),
        ([DAY], list[dict[str, Any] | None], [DAY]),
        ([CARD, CARD], Pair, Pair(Card("4111"), CARD)),
        ({"event": CARD}, Envelope, Envelope(event=CARD)),
        ({"$type": "Dog"}, Cat | Dog, DOG),
        ({"pet": {"$type": "Dog"}}, Home, Home(pet=DOG)),
        ({"$type": "Shop.Envelope, Shop"}, Envelope, Envelope()),
        (
            {"$type": f"{__name__}.GoldCard", "number": "1", "perks": DAY},
            dict[str, Any] | Card,
            GoldCard("1", DAY),
        ),
        (CARD, Any, Card("4111")),
        ({"day": DAY}, dict[str, Any], {"day": dt.date(2030, 1, 1)}),
        ({"$type": "Card", "number": "1"}, dict[str, Any] | Card, Card("1")),
    ],
)
def test_the_hint_decides_what_the_name_of_a_type_means(read, given, hint, meant):
    """A mapping or a field of that name takes it as data. Elsewhere it selects the type."""
    assert read(given, hint) == meant


def test_a_class_refuses_the_key_like_any_unknown_field(read):
    """A mistyped subclass is not read as its base."""
    with pytest.raises(fa.InvalidInput, match=r"Card has no field '\$type'"):
        read({"$type": "shop.GoldCrad", "number": "1"}, Card)
