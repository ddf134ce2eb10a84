"""Objects of undeclared classes in forks, imports and cluster variables."""

from dataclasses import dataclass
from typing import Any

import attrs
import cbor2
import pytest
from cbor2 import CBORTag

import flowactor as fa
from flowactor.client.forks.planning import fork_request
from flowactor.cluster.service.fork_values import refusals_in
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads import declared_classes
from flowactor.machine.events import RunStarted
from flowactor.machine.failures import Failure
from flowactor.machine.history import Arrived
from flowactor.machine.requests import WriteVariable
from tests.cluster.harness import cluster
from tests.codec import undeclared as u
from tests.codec.undeclared import RAN, name_of
from tests.features.messages.conftest import add_group

NAMED = CBORTag(27, (name_of(u.PostInit), {"x": 1}))


@fa.step
async def quote():
    return u.Computes(21)


@fa.step
async def book() -> None: ...


@fa.workflow
class Trip:
    async def run(self):
        offer = await quote()
        await book()
        return offer.double


APP = fa.App([Trip])


@pytest.fixture(autouse=True)
def another_process():
    declared_classes._SENT.clear()
    RAN.clear()


def with_input(history, value: Any):
    def changed(row):
        if not (isinstance(row, Arrived) and isinstance(row.event, RunStarted)):
            return row
        return attrs.evolve(row, event=attrs.evolve(row.event, arguments=cbor2.dumps([value])))

    return attrs.evolve(history, rows=tuple(map(changed, history.rows)))


@fa.workflow
class Plain:
    async def run(self, value):
        self.value = value
        await book()
        await book()

    @fa.query
    def attributes(self):
        return [attributes_of(each) for each in self.value]


def attributes_of(value: Any) -> tuple[str, int, int | None]:
    [item] = value if isinstance(value, set) else [value]
    return type(item).__name__, item.x, getattr(item, "double", None)


def first_form(cls: type, x: int = 1) -> CBORTag:
    return CBORTag(27, (name_of(cls), {"x": x}))


RELEASED = [
    # Both released versions write these forms.
    (first_form(u.Validated), ("Validated", 1, None)),
    (first_form(u.Sets), ("Sets", 1, None)),
    (first_form(u.New), ("New", 1, None)),
    (CBORTag(27, ("set", [first_form(u.Hashed)])), ("Hashed", 1, None)),
    # 0.1.0
    (first_form(u.PostInit), ("PostInit", 1, None)),
    (first_form(u.Computes, 21), ("Computes", 21, 42)),
    # 0.2.0
    (
        CBORTag(27, (name_of(u.Computes), first_form(u.Computes, 21), [{}, True])),
        ("Computes", 21, 42),
    ),
]
"""Objects that were stored without a type hint, each with its class name and attributes."""
STORED, EXPECTED = map(list, zip(*RELEASED, strict=True))


async def test_objects_of_released_versions_are_imported(tmp_path, autojump_clock):
    """The import runs none of their code, and a query then finds all their attributes."""
    async with cluster(tmp_path, fa.App([Plain]), 1) as c:
        client = c.client(1)
        run = await client.start(Plain.run, 0)
        await run.result()
        history = with_input(await run.export(), STORED)
        await run.delete()
        imported = await client.import_run(history)
        assert not RAN
        assert await imported.query(Plain.attributes) == EXPECTED


async def test_variables_of_released_versions_are_read(tmp_path, autojump_clock):
    """Reading and watching need no declaration, even if only the constructor can rebuild them."""
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await client._sender.change(WriteVariable("old", cbor2.dumps(STORED)))
        variable = client.variable("old", list)
        assert list(map(attributes_of, await variable.get())) == EXPECTED
        async for seen in variable.watch():
            assert list(map(attributes_of, seen.value)) == EXPECTED
            break


async def test_a_changed_history_is_not_forked(tmp_path, autojump_clock):
    """Its replay would call the constructor."""
    async with cluster(tmp_path, fa.App([Plain]), 1) as c:
        client = c.client(1)
        run = await client.start(Plain.run, 0)
        await run.result()
        history = with_input(await run.export(), NAMED)
        with pytest.raises(fa.InvalidInput, match=r"origin lacks.*does not declare"):
            await client._sender.change(fork_request(history, "book", "fork", "f" * 32, 0))
    assert not RAN


@pytest.mark.long
async def test_a_fork_keeps_the_untyped_results_of_its_origin(tmp_path, autojump_clock):
    """Also in another group than the origin."""
    async with cluster(tmp_path, APP, 1) as c:
        await add_group(c)
        run = await c.client(1).start(Trip.run, id="trip")
        await run.result()
        assert refusals_in((await run.export()).rows), "only the origin permits this value"
        for number in range(3):
            assert await (await run.fork(book, id=f"fork-{number}")).result() == 42


@pytest.mark.parametrize(
    "plain",
    [
        [cbor2.undefined, {"dropped": NAMED}],
        [CBORTag(27, (name_of(u.Hashed), {"x": 1}))],
        [records.encode(Failure("builtins.ValueError", "", cbor2.dumps({"x": NAMED})))],
    ],
    ids=["behind an unreadable part", "element of a set", "field of an exception"],
)
def test_an_object_is_found_where_only_a_type_hint_leads(plain: Any):
    """The check does not know the hints with which a replay reads the payload."""
    assert refusals_in(RunStarted(cbor2.dumps(plain)))
    assert not RAN


def test_objects_that_a_replay_rebuilds_without_their_code_pass():
    """A fork may have them even if its origin does not."""
    value = [u.PostInit(1), u.Holder(u.PostInit(1)), u.Model(x=1), {u.Plain(1)}, u.Color.RED]
    assert not refusals_in(RunStarted(payloads.encode_payload(value, None, "input")))


@dataclass
class Settings:
    limit: int

    def __post_init__(self) -> None:
        self.allows = lambda amount: amount <= self.limit


async def test_a_new_variable_needs_no_undeclared_code(tmp_path, autojump_clock):
    """Its type declares a class, and objects of other classes are rebuilt without their code."""
    async with cluster(tmp_path, APP, 1) as c:
        client = c.client(1)
        await client.variable("settings", Settings).set(Settings(5))
        untyped = client.variable("offers", dict)
        await untyped.set({"best": u.Computes(21)})
        declared_classes._SENT.clear()
        RAN.clear()
        assert (await client.variable("settings", Settings).get()).allows(5)
        assert (await untyped.get())["best"].double == 42
    assert not RAN
