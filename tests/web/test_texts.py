"""Times and values as people read them."""

import json
from dataclasses import dataclass
from typing import Annotated, Any

import cbor2
import pytest
from pydantic import BaseModel

import flowactor as fa
from flowactor.cli.run_tables import shortened
from flowactor.client.views.values import brief, without_declared_types
from flowactor.codec.blob_ids import HIDDEN_KEY
from flowactor.codec.json.excerpts import Excerpt
from flowactor.codec.payloads.api import encode_payload, payload_to_json
from flowactor.web.http_api.problems import readable_json
from flowactor.web.texts import ago, duration, pretty, preview, shown, with_visible_controls

SECOND, HOUR, DAY = 1_000_000_000, 3600, 86_400


@pytest.mark.parametrize(
    ("seconds", "text"),
    [
        (3 * DAY - 60, "3 d"),
        (3 * DAY - 2 * HOUR, "2 d 22 h"),
        (DAY - 10, "1 d"),
        (DAY - 600, "23 h 50 min"),
        (2 * HOUR - 60, "1 h 59 min"),
        (HOUR - 5, "1 h"),
        (119, "2 min"),
        (59, "59 s"),
    ],
)
def test_relative_times_are_rounded(seconds, text):
    """A time never reads almost a whole unit too short, in the future or in the past."""
    assert ago(seconds * SECOND, 0) == f"in {text}"
    assert ago(0, seconds * SECOND) == f"{text} ago"


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(3 * DAY - 1, "3 d"), (2 * HOUR - 1, "2 h"), (HOUR - 1, "59 min 59 s"), (59.97, "1 min")],
)
def test_durations_are_rounded(seconds, text):
    """The second unit is rounded, and carries over into the first."""
    assert duration(seconds * SECOND) == text


class Card(BaseModel):
    last: int


class GoldCard(Card):
    pass


class Cash(BaseModel):
    cents: int


class Basket(BaseModel):
    cards: list[Card]
    paid: Card | Cash


@dataclass
class Wallet:
    card: Card | None


CARD = Card(last=1)
BASKET = Basket(cards=[CARD], paid=Cash(cents=2))
CASH = {"$type": f"{__name__}.Cash", "cents": 2}


@pytest.mark.parametrize(
    ("value", "hint", "expected"),
    [
        (BASKET, Basket, {"cards": [{"last": 1}], "paid": CASH}),
        (Wallet(CARD), Wallet, {"card": {"last": 1}}),
        ({"a": (1, CARD)}, dict[str, tuple[int, Annotated[Card, 1]]], {"a": [1, {"last": 1}]}),
        (Cash(cents=2), Any, CASH),
        (GoldCard(last=1), Card, {"$type": f"{__name__}.GoldCard", "last": 1}),
    ],
    ids=["model", "dataclass", "containers", "any", "subclass"],
)
def test_only_declared_types_are_left_out(value, hint, expected):
    """The name of a class stays wherever the hint does not tell it."""
    assert json.loads(shown(encode_payload(value, hint, "test"), hint).text) == expected


class Sheet:
    pass


def test_a_converted_value_keeps_its_type():
    """Its bytes alone would say nothing, whether or not the hint is known."""
    fa.register_converter(Sheet, encode=lambda _: b"PAR1", decode=lambda _: Sheet())
    for value, hint in ((Sheet(), Sheet), ([Sheet()], list[Sheet]), (Sheet(), Sheet | None)):
        for known in (hint, None):
            assert ".Sheet" in pretty(encode_payload(value, hint, "test"), known)


def test_controls_are_escaped_only_in_the_text_of_a_page():
    """A form must still send the exact value."""
    fields = '<input value="\u202e"><textarea>\u202e</textarea>'
    assert with_visible_controls(f"{fields}a\u202e\r\n") == f"{fields}a\\u202e\n"


def test_a_blob_is_shown_with_its_size():
    """Its hidden key and its class would only be noise."""
    name = "fablob_" + "0" * 32
    blob = {"$type": "Blob", "id": name, "key": HIDDEN_KEY, "size": 67_108_864}
    assert without_declared_types([blob], Any) == [f"Blob of 67 MB, {name}"]
    assert brief(blob) == f"<Blob of 67 MB, {name}>"


def test_without_a_hint_the_class_is_a_caption():
    """Nothing is lost, the command line writes it like Python, and JSON output keeps it."""
    data = encode_payload([CARD, CARD], list[Card], "test")
    text, caption = shown(data)
    assert (json.loads(text), caption) == ([{"last": 1}] * 2, f"list of {__name__}.Card")
    assert shortened(data) == "[Card(last=1), Card(last=1)]"
    assert payload_to_json(data)[0] == {"$type": f"{__name__}.Card", "last": 1}


def test_a_value_that_cannot_be_read_is_replaced_by_the_reason():
    """The rest of a page or of a stream is still useful."""
    for data in (b"\xff", b'"text"', cbor2.dumps(10**5000)):
        assert "$error" in pretty(data)
        assert list(readable_json(data)) == ["$error"]


@dataclass
class Shipment:
    parcels: list[Card]
    carrier: str


LARGE_VALUES = {
    "models in an object": (Shipment([Card(last=n) for n in range(20_000)], "post"), Shipment),
    "a dict with unsorted keys": ({f"key {n}": n for n in range(12_000, 0, -1)}, dict[str, int]),
    "a short dict of long lists": ({"zebra": ["z" * 50] * 3000, "a": ["a" * 50] * 3000}, Any),
}


@pytest.mark.parametrize("name", LARGE_VALUES)
def test_only_the_beginning_of_a_large_value_is_converted(name):
    """A page shows the same text as if the whole value had been converted, with a note."""
    value, hint = LARGE_VALUES[name]
    data = encode_payload(value, hint, "value")
    whole = without_declared_types(payload_to_json(data), hint)
    text, _, note = pretty(data, hint).rpartition("\n")
    assert text == json.dumps(whole, indent=2)[:100_000]
    assert note == "… the rest is not shown"
    assert preview(data, hint) == f"{json.dumps(whole)[:89]}…"
    assert len(json.dumps(payload_to_json(data, Excerpt(90)))) < 5000


def test_a_value_that_fits_is_shown_whole():
    """Long lists are not shortened while there is room for them."""
    data = encode_payload(numbers := list(range(5000)), list[int], "value")
    assert json.loads(pretty(data, list[int])) == numbers
    assert preview(encode_payload([1, 2], list[int], "value")) == "[1, 2]"
