"""A caller may pass a dict for a class, with its keys in any order."""

from dataclasses import dataclass
from itertools import permutations
from typing import Any

import pydantic
import pytest

import flowactor as fa
from flowactor.codec.payloads.api import decode_arguments, encode_arguments
from flowactor.levels import DICTS_IN_ANY_ORDER
from flowactor.machine.events import SignalReceived
from flowactor.protocol.validation import checked_payload
from tests.workflow.driver import Driver


@dataclass
class Item:
    name: str
    id: int
    sizes: dict[str, int]


class Model(pydantic.BaseModel):
    name: str
    id: int
    sizes: dict[str, int]


@dataclass
class Order:
    items: list[Item]
    by: Model | None


FIELDS = {"name": "tea", "id": 1, "sizes": {"large": 2, "s": 1}}


def untyped(value: Any) -> bytes:
    return encode_arguments([value], {"value": Any}, "call")


@fa.workflow
class Cart:
    def __init__(self) -> None:
        self.items: list[Item] = []
        self.token = ""

    async def run(self, first: Item | None = None) -> list[Item]:
        last = fa.promise(Item)
        self.token = last.token
        item = await last
        return [*([first] if first else []), *self.items, item]

    @fa.signal
    def add(self, item: Item) -> None:
        self.items.append(item)

    @fa.query
    def waits_for(self) -> str:
        return self.token

    @fa.query
    def added(self) -> list[Item]:
        return self.items


@pytest.fixture
def flowactor_app():
    return fa.App([Cart])


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("keys", [*permutations(FIELDS)])
def test_the_order_of_keys_does_not_matter(keys, strict):
    """Dicts inside the object keep their own order, and a union still prefers its mapping."""
    fields = {key: FIELDS[key] for key in keys}

    def read(value, hint):
        return decode_arguments(untyped(value), {"value": hint}, 1, "call", strict=strict)[0]

    order = read({"items": [fields], "by": fields}, Order)
    assert order == Order([Item(**FIELDS)], Model(**FIELDS))
    assert [*order.items[0].sizes] == [*order.by.sizes] == ["large", "s"]
    assert read(fields, Item | Any) == read(fields, Item | dict[str, Any]) == fields


@pytest.mark.simulated(nodes=1)
async def test_starts_signals_and_promises_take_such_a_dict(simulated_cluster):
    """The run can return them as objects. A caller without the types gets dicts back."""
    client = simulated_cluster.client
    run = await client.start("Cart", FIELDS)
    await run.signal("add", FIELDS)
    await client.resolve(await run.query("waits_for"), FIELDS)
    assert await run.result() == [FIELDS] * 3


@pytest.mark.parametrize("level", [DICTS_IN_ANY_ORDER - 1, DICTS_IN_ANY_ORDER])
def test_an_older_run_replays_as_before_and_reads_what_a_node_accepts(level):
    """It still drops a dict that another run has sent, so the node stores the object instead."""
    driver = Driver(Cart, level=level)
    driver.activate(SignalReceived("add", untyped(FIELDS)))
    before = [Item(**FIELDS)] if level >= DICTS_IN_ANY_ORDER else []
    assert driver.query(Cart.added) == before
    stored = checked_payload(untyped(FIELDS), driver.definition.signal_named("add").signature)
    driver.activate(SignalReceived("add", stored))
    assert driver.query(Cart.added) == [*before, Item(**FIELDS)]
