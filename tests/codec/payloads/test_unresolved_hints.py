"""A type hint that exists only for type checkers never fails work that has already run."""

import datetime as dt
from decimal import Decimal

import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_payload, encode_payload, payload_from_json
from flowactor.ext.once import Once
from flowactor.levels import UNRESOLVED_HINTS
from tests.cluster.harness import cluster
from tests.codec.edited_classes import deployed
from tests.workflow.driver import Driver

IMPORTS = """
import dataclasses, datetime, os
from typing import Annotated, Any, ClassVar, Generic, Literal, NamedTuple, NotRequired, Optional
from typing import TypedDict, TypeVar, Union
import attrs
import flowactor as fa
T = TypeVar("T")
"""
HEADS = {
    "dataclass": "@dataclasses.dataclass\nclass Receipt:",
    "attrs": "@attrs.frozen\nclass Receipt:",
    "generic": "@dataclasses.dataclass\nclass Receipt(Generic[T]):",
    "with code": "@dataclasses.dataclass\nclass Receipt:\n    def __post_init__(self): pass",
    "typed dict": "class Receipt(TypedDict):",
    "named tuple": "class Receipt(NamedTuple):",
}
TOTALS = {
    '"Decimal"': Decimal("4.50"),
    'Optional["money.Amount"]': Decimal(2),
    '"os.Missing"': Decimal(3),
    '"int[str]"': 4,
}
DAY = dt.date(2030, 1, 2)
PARTLY_RESOLVED = {
    'list["Decimal"]': [Decimal(1)],
    'tuple["Decimal", ...]': (Decimal(1),),
    'dict[datetime.date, "Decimal"]': {DAY: Decimal(1)},
    'list["Decimal"] | None': [Decimal(1)],
    'Annotated[list[set["Decimal"]], "prices"]': [{Decimal(1)}],
    'dict[Literal["net"], "Decimal"]': {"net": Decimal(1)},
    'Union[datetime.date, "Decimal"]': DAY,
}
SHOP = """
@dataclasses.dataclass
class Receipt:
    total: "Decimal"

CHARGES = []

@fa.step(retry=fa.FAIL_ON_ERROR)
async def charge():
    import decimal
    CHARGES.append(1)
    return Receipt(decimal.Decimal("4.50"))

@fa.step(retry=fa.FAIL_ON_ERROR)
async def refund() -> "Decimal":
    CHARGES.append(-1)

@fa.workflow
async def archive(receipt: Receipt) -> Receipt:
    return receipt

@fa.workflow
async def checkout() -> Receipt:
    return await fa.execute_child(archive, await charge())

@fa.workflow
async def cancel() -> None:
    await refund()

@fa.step
async def file(receipt: Receipt) -> None: ...

@fa.workflow
async def filing() -> str:
    try:
        await file(Receipt(1))
    except fa.InvalidInput as error:
        return str(error)
    return ""
"""
FORWARDING = """
@fa.step
async def file(receipt: Receipt) -> None: ...

@fa.workflow
async def forward(receipt: Receipt) -> None:
    await file(receipt)
"""


@pytest.fixture
def load(monkeypatch):
    return lambda source, first="": deployed(first + IMPORTS + source, monkeypatch)


@pytest.mark.parametrize("first", ["", "from __future__ import annotations"])
@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
def test_the_field_is_stored_with_its_type(load, head, first):
    """The other fields keep their hints. A caller's input cannot be converted, so it is refused."""
    for hint, total in TOTALS.items():
        cls = load(f"{head}\n    total: {hint}\n    day: 'datetime.date'", first).Receipt
        value = cls(total=total, day=DAY)
        data = encode_payload(value, cls, "result")
        assert decode_payload(data, cls, "result") == value
        with pytest.raises(fa.InvalidInput, match=r"expected .*date"):
            encode_payload(cls(total=total, day=1), cls, "result")
        with pytest.raises(fa.InvalidInput, match=r"field 'total' .* when the program runs"):
            decode_payload(data, cls, "input", is_from_caller=True)


@pytest.mark.parametrize("head", HEADS.values(), ids=HEADS)
def test_a_hint_keeps_its_parts_that_can_be_resolved(load, head):
    """Callers can fill such a field, and older runs can pass it to a step."""
    for hint, total in PARTLY_RESOLVED.items():
        shop = load(f"{head}\n    total: {hint}\n{FORWARDING}")
        value = shop.Receipt(total=total)
        data = encode_payload(value, shop.Receipt, "input")
        assert decode_payload(data, shop.Receipt, "input", is_from_caller=True) == value
        assert Driver(shop.forward, value, level=UNRESOLVED_HINTS - 1).pending == ["file"]


def test_json_is_converted_by_the_parts_that_can_be_resolved(load):
    """The keys become dates, although the type of the values is unknown."""
    cls = load(f"{HEADS['dataclass']}\n    total: dict[datetime.date, 'Name']").Receipt
    data = payload_from_json({"total": {"2030-01-02": "ann"}}, {"receipt": cls}, "input")
    assert decode_payload(data, tuple[cls], "input") == (cls({DAY: "ann"}),)


def test_input_that_does_not_use_the_hint_is_accepted(load):
    """The field is empty, and a class variable is not stored."""
    fields = 'total: Optional["Decimal"]\n    number: int\n    kind: ClassVar["Kind"] = 1'
    cls = load(f"{HEADS['dataclass']}\n    {fields}").Receipt
    assert payload_from_json({"total": None, "number": 1}, {"receipt": cls}, "input")


def test_an_optional_key_stays_optional(load):
    """Python itself takes it for a required key if its hint is a string."""
    cls = load(f"{HEADS['typed dict']}\n    total: 'NotRequired[money.Amount]'").Receipt
    assert decode_payload(encode_payload({}, cls, "result"), cls, "result") == {}


def test_a_stored_value_keeps_its_type_when_the_import_is_removed(load):
    """The description of the value still has the type."""
    source = f"{HEADS['dataclass']}\n    total: 'Decimal'"
    before = load(f"from decimal import Decimal\n{source}").Receipt
    data = encode_payload(before(Decimal(5)), before, "result")
    after = load(source).Receipt
    assert decode_payload(data, after, "result", keeps_type=True) == after(Decimal(5))


def test_once_needs_only_the_hint_of_the_result(load):
    """If that cannot be resolved either, the result is stored with the name of its type."""
    shop = load(
        "def typed(context: 'int[str]', user: 'User') -> 'datetime.date': ...\n"
        "def untyped() -> 'shop.Receipt': ..."
    )
    assert Once(shop.typed).result_type is dt.date
    assert Once(shop.untyped).result_type is shop.Any


async def test_a_step_either_completes_or_does_not_begin(load, tmp_path, autojump_clock):
    """The app lists neither step, so it cannot check their hints."""
    shop = load(SHOP)
    async with cluster(tmp_path, fa.App([shop.checkout, shop.archive, shop.cancel]), 1) as c:
        assert await c.client(1).execute(shop.checkout) == shop.Receipt(Decimal("4.50"))
        with pytest.raises(fa.WorkflowFailed, match="'Decimal' is not defined"):
            await c.client(1).execute(shop.cancel)
    assert shop.CHARGES == [1]


def test_an_older_run_still_gets_the_error(load):
    """Its history has no call of the step."""
    filing = load(SHOP).filing
    assert Driver(filing, level=UNRESOLVED_HINTS).pending == ["file"]
    assert "names 'Decimal'" in Driver(filing, level=UNRESOLVED_HINTS - 1).result()
