"""A repeated start is recognized although its payload differs, for example in a default."""

import dataclasses
import datetime as dt
import uuid
from typing import Any

import attrs
import pydantic
import pytest
import trio

import flowactor as fa
from flowactor.workflow import Signature, definition_of
from flowactor.workflow.starting.same_input import is_same_input
from tests.cluster.harness import cluster


def dataclass(name, required, optional):
    fields = [(key, type(value), value) for key, value in optional.items()]
    return dataclasses.make_dataclass(name, [*required.items(), *fields])


def attrs_class(name, required, optional):
    fields = {key: attrs.field(type=hint) for key, hint in required.items()}
    fields |= {key: attrs.field(type=type(value), default=value) for key, value in optional.items()}
    return attrs.make_class(name, fields)


def model(name, required, optional):
    fields = {key: (hint, ...) for key, hint in required.items()}
    fields |= {key: (type(value), value) for key, value in optional.items()}
    return pydantic.create_model(name, **fields)


class Release:
    """The classes and the workflow of one deployment. Both classes have the ``added`` fields."""

    def __init__(self, make, **added):
        self.line = line = make("Line", {"sku": str}, added)
        self.order_class = order_class = make("Order", {"lines": list[line]}, added)

        @fa.workflow(name="Ship")
        class Ship:
            async def run(self, order: order_class, laps: int = 0) -> str:
                if laps:
                    fa.continue_as_new(self.run, order_class(lines=[]), laps - 1)
                await fa.sleep(100)
                return "shipped"

        self.run, self.app = Ship.run, fa.App([Ship])
        self.signature = Signature(Ship.run, "arguments", skip_self=True)

    def order(self, sku="tea", **fields: Any):
        return self.order_class(lines=[self.line(sku=sku, **fields)])

    def input(self, *args, **fields):
        return self.signature.encode((self.order(*args, **fields),), {})


@pytest.mark.parametrize("make", [dataclass, attrs_class, model])
def test_inputs_are_compared_with_the_defaults_of_today(make):
    """Any other difference counts, also one in a field that this node's class lacks."""
    old, new = Release(make), Release(make, note="", gift=False)
    assert old.input() != new.input()
    assert is_same_input(new.signature, old.input(), new.input())
    assert is_same_input(new.signature, new.input(), old.input())
    assert not is_same_input(new.signature, old.input(), new.input("milk"))
    assert not is_same_input(new.signature, old.input(), new.input(note="urgent"))
    assert not is_same_input(old.signature, new.input(note="urgent"), old.input())
    assert not is_same_input(old.signature, new.input(note="a"), new.input(note="b"))
    assert not is_same_input(new.signature, b"\xff", new.input())


@pytest.mark.parametrize("make", [dataclass, pytest.param(model, marks=pytest.mark.long)])
async def test_a_repeated_start_returns_the_same_run(autojump_clock, tmp_path, make):
    """The run may be open or closed, and may have continued as new with other arguments."""
    old, new = Release(make), Release(make, note="")
    async with cluster(tmp_path, old.app, 1) as c:
        ids = [
            (await c.client(1).start(old.run, old.order(), laps, id=f"order-{laps}")).run_id
            for laps in range(3)
        ]
        await trio.sleep(1)
        await c.client(1).get_handle("order-1").terminate()
        await c.stop(1)
        await c.start(1, app=new.app)
        client = c.client(1)
        for laps, run_id in enumerate(ids):
            name = f"order-{laps}"
            assert (await client.start(new.run, new.order(), laps, id=name)).run_id == run_id
            for other in (new.order("milk"), new.order(note="urgent")):
                with pytest.raises(fa.AlreadyExists, match="another input"):
                    await client.start(new.run, other, laps, id=name)
        with pytest.raises(fa.AlreadyExists):
            await client.start(new.run, new.order_class(lines=[]), 0, id="order-2")
        with pytest.raises(fa.AlreadyExists):
            await client.start(new.run, new.order(), 0, id="order-0", if_running="refuse")
        assert await client.execute(new.run, new.order(), 0, id="order-0") == "shipped"


def test_a_new_field_may_be_given_with_its_default():
    """A model that was built from a dump has all its fields set, also in nested models."""
    old, new = Release(model), Release(model, note="")
    dumped = new.signature.encode((new.order_class(**new.order().model_dump()),), {})
    assert is_same_input(new.signature, old.input(), dumped)
    assert is_same_input(new.signature, dumped, old.input())
    assert is_same_input(new.signature, old.input(), new.input(note=""))


def test_setting_a_field_that_both_inputs_have_is_another_input():
    """``exclude_unset`` tells them apart: one clears the note, and the other leaves it alone."""
    old, new = Release(model, note=""), Release(model, note="", gift=False)
    assert not is_same_input(old.signature, old.input(), old.input(note=""))
    assert not is_same_input(new.signature, old.input(), new.input(note="", gift=False))
    assert not is_same_input(new.signature, old.input(note=""), new.input(gift=False))


def payments(**added):
    """The signature of a workflow that takes unions of models inside a dictionary."""
    card = pydantic.create_model("Card", number=(str, ...), **added)
    bank = pydantic.create_model("Bank", number=(str, ...), **added)

    def run(payments: dict[str, list[card | bank | None]]) -> None: ...

    signature = Signature(run, "arguments")
    return signature, card, bank, lambda *items: signature.encode(({"ann": [*items, None]},), {})


def test_unions_and_default_factories():
    """A factory's value counts as the default, unless it was changed afterwards."""
    _, old_card, _, old_input = payments()
    recorded = old_input(old_card(number="1"))
    signature, card, bank, given = payments(tags=(list[str], pydantic.Field(default_factory=list)))
    assert is_same_input(signature, recorded, given(card(number="1")))
    assert is_same_input(signature, recorded, given(card(number="1", tags=[])))
    assert not is_same_input(signature, recorded, given(bank(number="1")))
    assert not is_same_input(signature, recorded, given(card(number="1"), card(number="1")))
    changed = card(number="1")
    changed.tags.append("urgent")
    assert not is_same_input(signature, recorded, given(changed))
    signature, card, _, given = payments(id=(uuid.UUID, pydantic.Field(default_factory=uuid.uuid4)))
    assert is_same_input(signature, recorded, given(card(number="1")))
    assert not is_same_input(signature, recorded, given(card(number="1", id=uuid.uuid4())))


@dataclasses.dataclass
class Stamp:
    at: dt.datetime = dataclasses.field(default_factory=dt.datetime.now)
    count: int = 0


@dataclasses.dataclass
class Letter:
    text: str
    id: uuid.UUID = dataclasses.field(default_factory=uuid.uuid4, compare=False)


@attrs.define
class Box:
    stamp: Stamp
    id: uuid.UUID = attrs.field(factory=uuid.uuid4, eq=False)


class Parcel(pydantic.BaseModel):
    items: dict[str, Any] = {}
    id: uuid.UUID = pydantic.Field(default_factory=uuid.uuid4)
    stamp: Stamp = pydantic.Field(default_factory=Stamp)
    inner: "list[Parcel]" = []


@fa.workflow
async def send(what: Parcel | Letter | Box, seconds: float = 0, note: str = "") -> None: ...


def counted():
    parcel = Parcel()
    parcel.stamp.count += 1
    return parcel


STAMP, ID = Stamp(), uuid.uuid4()
SAME = {
    "defaults that were not sent": ([Parcel(inner=[Parcel()])], [Parcel(inner=[Parcel()])]),
    "order of a dict": ([Parcel(items={"a": 1, "b": 2})], [Parcel(items={"b": 2, "a": 1})]),
    "default of a parameter": ([Parcel()], [Parcel(), 0, ""]),
    "compare=False": ([Letter("a")], [Letter("a")]),
    "eq=False": ([Box(STAMP)], [Box(STAMP)]),
    "NaN": ([Parcel(), float("nan")], [Parcel(), float("nan")]),
}
DIFFERENT = {
    "sent values": ([Parcel(id=ID)], [Parcel(id=uuid.uuid4())]),
    "sent once": ([Parcel(id=ID)], [Parcel()]),
    "nested": ([Parcel(inner=[Parcel(id=ID)])], [Parcel(inner=[Parcel()])]),
    "changed default": ([Parcel()], [counted()]),
    "types": ([Parcel(items={"a": 1})], [Parcel(items={"a": True})]),
    "order of a list": ([Parcel(items={"a": [1, 2]})], [Parcel(items={"a": [2, 1]})]),
    "sets": ([Parcel(items={"a": {1}})], [Parcel(items={"a": {2}})]),
    "parameter": ([Parcel()], [Parcel(), 0, "urgent"]),
    "other field": ([Letter("a")], [Letter("b")]),
    "a dataclass counts as sent": ([Box(STAMP)], [Box(Stamp(STAMP.at - dt.timedelta(1)))]),
}


@pytest.mark.parametrize("case", SAME | DIFFERENT)
def test_only_what_the_caller_sent_counts(case):
    """The comparison is symmetric, and any value that was sent makes a difference."""
    signature = definition_of(send).run
    a, b = (signature.encode(tuple(each), {}) for each in (SAME | DIFFERENT)[case])
    assert is_same_input(signature, a, b) == is_same_input(signature, b, a) == (case in SAME)


async def test_json_is_recognized_although_a_dataclass_fills_in_the_time(autojump_clock, tmp_path):
    """The run remembers the JSON that started it, so a time that was sent still counts."""
    async with cluster(tmp_path, fa.App([send]), 1) as c:
        start = c.client(1).start_json
        first = await start("send", '{"stamp": {}}', id="a")
        assert (await start("send", '[{"stamp":{}}]', id="a")).run_id == first.run_id
        await start("send", '{"stamp": {"at": "2030-01-01T00:00:00"}}', id="b")
        with pytest.raises(fa.AlreadyExists):
            await start("send", '{"stamp": {}}', id="b")
