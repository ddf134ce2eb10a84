"""A JSON number reaches a ``Decimal`` with all its digits, and stays a float everywhere else."""

import dataclasses
import enum
import json
from decimal import Decimal
from typing import Annotated, Any

import httpx
import numpy as np
import pydantic
import pytest
import trio

import flowactor as fa
from flowactor.codec.json.api import from_api_json
from flowactor.codec.json.numbers import exact_json
from flowactor.codec.payloads import api as payloads
from tests.cluster.harness import cluster

DIGITS = "12345678901234567.890"


@dataclasses.dataclass
class Line:
    price: Decimal


class Model(pydantic.BaseModel):
    price: Annotated[Decimal, pydantic.Field(gt=0)] | None


class Strict(pydantic.BaseModel, strict=True):
    price: Decimal


class Aliased(pydantic.BaseModel, extra="allow"):
    amount: Decimal = pydantic.Field(alias="price")


class Outer(pydantic.BaseModel):
    price: list[Line | Model]


class Loose(pydantic.BaseModel, extra="allow"):
    number: float
    either: Decimal | float
    anything: tuple[Any, dict[str, Any]]


class Rate(enum.Enum):
    HALF = 0.5


def by_command_line(text, hint):
    hints = {"value": hint}
    data = payloads.payload_from_json(f"[{text}]", hints, "arguments")
    return payloads.decode_arguments(data, hints, 1, "arguments")[0]


def by_api(text, hint):
    return from_api_json(payloads.parse_json(text, "body"), hint, "arguments")


both = pytest.mark.parametrize("convert", [by_command_line, by_api])


@both
@pytest.mark.parametrize("number", [DIGITS, "19.90", "2.00000000000000000001", "0.1", "7"])
def test_a_decimal_gets_every_digit(convert, number):
    """This includes trailing zeros, wherever the decimal is declared."""
    wanted, priced = repr(Decimal(number)), f'{{"price": {number}}}'
    cases = [(Decimal, number), (str | Decimal | None, number), (list[Decimal], f"[{number}]")]
    cases += [(hint, priced) for hint in (Line, Model, Aliased, dict[str, Decimal], Line | str)]
    cases += [
        (Outer, f'{{"price": [{priced}]}}'),
        (Any, f'{{"$type": "Decimal", "$value": {number}}}'),
    ]
    cases += [(Strict | Model, priced)] * (convert is by_api)
    cases += [(int | Decimal, number)] * ("." in number)
    for hint, text in cases:
        assert wanted in repr(convert(text, hint)), hint


@both
def test_other_types_get_plain_floats(convert):
    """In a union, a decimal takes a number only if no other member does."""
    for hint in (float, Any, Decimal | float):
        assert (type(found := convert("0.50", hint)), found) == (float, 0.5)
    assert repr(convert("[1, 0.50]", list[Decimal] | list[float])) == "[1.0, 0.5]"
    assert convert("0.50", Rate) is Rate.HALF
    assert convert("[0.50, 1e0]", complex) == 0.5 + 1j
    assert convert("[0.50]", np.ndarray).tolist() == [0.5]
    text = '{"number": 0.50, "either": 0.50, "anything": [0.50, {"a": [0.50]}], "more": 0.50}'
    assert repr(convert(text, Loose)) == repr(Loose(**json.loads(text)))
    for hint, wrong in [(Decimal, "true"), (int, "0.50"), (str, "0.50")]:
        with pytest.raises(fa.InvalidInput) as refusal:
            convert(wrong, hint)
        assert "JsonNumber" not in str(refusal.value)


def test_json_is_written_again_with_its_digits():
    """The dashboard's forms parse parts of a call, and then send it as one text."""
    text = f'{{"a": [{DIGITS}, {{"ä": "x\\ny"}}, []], "b": {{}}}}'
    assert exact_json(payloads.parse_json(text, "form")) == text.replace("ä", "\\u00e4")
    plain = json.loads(text)
    assert exact_json(plain, indent="  ") == json.dumps(plain, indent=2, ensure_ascii=False)


@fa.workflow
async def haggle(offer: Model) -> str:
    answer = fa.promise(Line)
    return f"{offer.price} {(await answer).price}"


async def test_a_start_and_a_webhook_keep_the_digits(autojump_clock, tmp_path):
    """The HTTP API converts the one, and the run's own code the other."""
    app, body = fa.App([haggle]), f'{{"price": {DIGITS}}}'
    async with cluster(tmp_path, app, 1) as group:
        transport = httpx.ASGITransport(fa.web.api(group.client(1), app, allow=lambda _: True))
        options = {"base_url": "http://shop.test", "headers": {"Content-Type": "application/json"}}
        async with httpx.AsyncClient(transport=transport, **options) as http:
            await http.post("/workflows/haggle/start?id=h", content=f'{{"offer": {body}}}')
            await trio.sleep(1)
            (promise,) = (await http.get("/run?id=h")).json()["promises"]
            await http.post(f"/promises/{promise['token']}", content=body)
        assert await group.client(1).get_handle("h").result() == f"{DIGITS} {DIGITS}"
