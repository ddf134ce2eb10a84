"""The JSON of every supported type fits its schema, and is accepted back."""

import collections
import dataclasses
import datetime as dt
import decimal
import json
import re
import uuid
from typing import Annotated, Any, Literal

import attrs
import jsonschema
import numpy as np
import pydantic
import pytest
from hypothesis import Phase, assume, given, settings
from pydantic import BaseModel, ConfigDict, Field

from flowactor.codec.json.api import from_api_json, to_api_json
from flowactor.codec.json.schema import Schemas
from flowactor.codec.payloads.api import encode_exact, encode_payload
from flowactor.codec.payloads.declared_classes import declare
from flowactor.errors import InvalidInput, UnencodableValue
from tests.codec import random_classes
from tests.codec.money import Money
from tests.codec.samples import TYPED, Colour, Level
from tests.codec.unusual_values import (
    LOCAL,
    UNUSUAL,
    Cat,
    Computed,
    Dog,
    Doubled,
    Open,
    Parsed,
    Wrapped,
)


class Attachment(BaseModel):
    content: bytes
    keep: dt.timedelta


class Signed(Attachment):
    signer: str


class Strict(BaseModel):
    model_config = ConfigDict(strict=True, extra="forbid")
    at: dt.datetime
    key: uuid.UUID
    size: tuple[int, int]
    colour: Colour
    keep: dt.timedelta = dt.timedelta(seconds=90)


class Mail(BaseModel):
    """An email."""

    subject: str = Field(min_length=1, max_length=20, description="The first line.")
    copies: Annotated[int, Field(gt=0)] | None = None
    kind: Literal["plain", "html"] = "plain"
    sent: pydantic.AwareDatetime
    reminders: list[pydantic.AwareDatetime]
    link: pydantic.AnyUrl
    price: decimal.Decimal
    files: list[Attachment]
    strict: Strict
    when: str | dt.date
    pet: Cat | Dog
    notes: dict[str, Any]
    by_level: dict[Level, float]
    by_place: dict[tuple[int, int], str]
    unset: int = None


@pydantic.dataclasses.dataclass
class Size:
    width: int = Field(ge=1)


class Lines(list[str]):
    pass


AT = dt.datetime(2030, 1, 1, tzinfo=dt.UTC)
MAIL = Mail(
    subject="hi",
    sent=AT,
    reminders=[AT],
    link="https://example.org/a",
    price="1.50",
    files=[Attachment(content=b"\xff", keep=90.5), Signed(content=b"ab", keep=0, signer="ann")],
    strict=Strict(at=AT, key=uuid.UUID(int=1), size=(1, 2), colour=Colour.RED),
    when=dt.date(2030, 1, 2),
    pet=Dog(),
    notes={"at": AT, "pair": (1, 2)},
    by_level={Level.LOW: 0.5},
    by_place={(1, 2): "x"},
)
EQUAL = [
    *TYPED,
    (pydantic.AnyUrl("https://example.org/a"), pydantic.AnyUrl),
    (Lines(["a"]), Lines),
    (collections.deque([1]), Any),
    (re.compile("a+"), re.Pattern),
    (dt.UTC, dt.timezone),
    (bytearray(b"\xff"), bytearray),
    ({Level.LOW: 1}, dict[Level, int]),
    ({None: 1}, dict[int | None, int]),
]


def json_of(value, hint):
    shown = to_api_json(encode_payload(value, hint, "value"), hint)
    return json.loads(json.dumps(shown, allow_nan=False))


def check_schemas(shown, hint, *, as_input=True):
    schemas = Schemas()
    for schema in (schemas.of_output(hint), schemas.of_input(hint))[: 1 + as_input]:
        whole = schema | {"$defs": schemas.definitions}
        jsonschema.Draft202012Validator(json.loads(json.dumps(whole))).validate(shown)


def read_back(value, hint):
    shown = json_of(value, hint)
    check_schemas(shown, hint)
    back = from_api_json(shown, hint, "value")
    encode_exact(back, hint, "value")
    return back


@pytest.mark.parametrize("number", range(len(EQUAL)))
def test_ordinary_values_come_back_equal(number):
    """Their JSON fits both schemas, and loses nothing."""
    value, hint = EQUAL[number]
    assert read_back(value, hint) == value


@pytest.mark.parametrize("number", range(len(UNUSUAL)))
def test_unusual_values_are_accepted_back(number):
    """JSON has no place for some of their parts, such as private attributes."""
    value, hint = UNUSUAL[number]
    if hint in (Wrapped, Parsed, Computed) or value == 10**400:  # no constructor accepts these
        check_schemas(json_of(value, hint), hint)
    elif hint in (Doubled, Open):  # a serializer hides a field, or a computed one is added
        check_schemas(json_of(value, hint), hint, as_input=False)
    else:
        assert json_of(read_back(value, hint), hint) == json_of(value, hint)


@pytest.mark.parametrize("hint", [Mail, Any])
def test_a_model_is_accepted_back(hint):
    """As in Pydantic, its JSON lacks the fields of subclasses and the types of untyped values."""
    back = read_back(MAIL, hint)
    assert json_of(back, hint) == json_of(MAIL, hint)
    assert (back.files[0], back.by_place) == (MAIL.files[0], MAIL.by_place)
    assert back.strict == MAIL.strict


def has_converters(value):
    """Whether it contains an attrs object with a converter."""
    if attrs.has(type(value)) and any(field.converter for field in attrs.fields(type(value))):
        return True
    if attrs.has(type(value)) or dataclasses.is_dataclass(value) or isinstance(value, BaseModel):
        value = [getattr(value, name) for name in dir(value) if "field_" in name[:7]]
    parts = value.values() if isinstance(value, dict) else value
    is_collection = isinstance(value, dict | list | tuple | collections.deque)
    return is_collection and any(map(has_converters, parts))


@pytest.fixture(scope="module")
def _declared_classes():
    """A caller's "$type" finds only classes that are declared, and nested in classes."""
    publish = random_classes._published

    def publish_and_declare(cls):
        space = publish(cls).__qualname__.partition(".")[0]
        setattr(random_classes, space, type(space, (), {"Thing": cls}))
        declare(cls)
        return cls

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(random_classes, "_published", publish_and_declare)
        yield


@pytest.mark.usefixtures("_declared_classes")
@settings(phases=[Phase.generate])  # shrinking would create thousands of classes
@given(random_classes.typed)
def test_values_of_random_types_fit_their_schema_and_are_accepted_back(pair):
    """Only infinity and NaN cannot come back, because they have become null."""
    hint, value = pair
    try:
        json_of(value, hint)
    except UnencodableValue as error:  # in an untyped field, Pydantic takes bytes for text
        assume("utf-8" not in str(error))
    if re.search(r"(?i)\b(inf|infinity|s?nan)(j|\b)", repr(value)):
        check_schemas(json_of(value, hint), hint, as_input=False)
    elif has_converters(value):  # they run on input, and these are not idempotent
        check_schemas(json_of(value, hint), hint)
    else:
        read_back(value, hint)


def test_converters_and_arrays_are_accepted_back():
    """Both have a JSON form with a type name."""
    money = Money(decimal.Decimal("1.50"), "EUR")
    assert read_back(money, Money) == money
    assert read_back(np.array([0.5, 1.0]), np.ndarray).tolist() == [0.5, 1.0]


def test_an_object_that_fits_no_member_of_a_union_gets_its_field_named():
    """The caller knows which of the classes it meant."""
    with pytest.raises(InvalidInput, match=r"Cat\.kind: .*; Attachment\.content: .*base64"):
        from_api_json({"kind": "file", "content": "?", "keep": "1s"}, Cat | Attachment, "value")


def test_times_and_numbers_are_plain_json():
    """No zone name follows a time, and JSON has no infinity."""
    assert json_of(LOCAL, dt.datetime) == "2027-10-31T02:30:00+01:00"
    assert json_of([float("inf"), float("nan"), 1.5], list[float]) == [None, None, 1.5]
    shown = json_of(MAIL, Mail)
    assert [shown["sent"], *shown["reminders"]] == ["2030-01-01T00:00:00Z"] * 2
    assert shown["link"] == "https://example.org/a"


def test_a_whole_number_is_an_integer():
    """JSON Schema counts 2.0 as one, and some languages write it so."""
    assert repr(from_api_json([2.0, 2.0], tuple[int, int | float], "value")) == "(2, 2.0)"
    for wrong in (2.5, 1e300):
        with pytest.raises(InvalidInput, match="expected int"):
            from_api_json(wrong, int, "value")


def test_a_model_has_its_constraints_and_descriptions():
    """Generated clients and forms can then show and check them."""
    schemas = Schemas()
    assert schemas.of_input(Mail) == {"$ref": "#/$defs/Mail"}
    mail = schemas.definitions["Mail"]
    jsonschema.Draft202012Validator.check_schema({"$defs": schemas.definitions})
    assert mail["description"] == "An email."
    assert mail["properties"]["subject"] == {
        "title": "Subject",
        "type": "string",
        "minLength": 1,
        "maxLength": 20,
        "description": "The first line.",
    }
    assert {"type": "integer", "exclusiveMinimum": 0} in mail["properties"]["copies"]["anyOf"]
    kind = {"type": "string", "enum": ["plain", "html"], "default": "plain", "title": "Kind"}
    assert mail["properties"]["kind"] == kind
    assert "kind" not in mail["required"]
    assert schemas.definitions["Strict"]["additionalProperties"] is False
    schemas.of_input(Size)
    size = schemas.definitions["Size"]
    assert (size["required"], size["properties"]["width"]["minimum"]) == (["width"], 1)
