"""Forks, imports and cluster variables run no code of undeclared classes either."""

from dataclasses import dataclass
from typing import Any

import attrs
import cbor2
import pytest
from cbor2 import CBORTag

import flowactor as fa
from flowactor.client.forks import fork_request
from flowactor.cluster.runs.copied_values import refusals_in
from flowactor.codec import declared_classes, payloads, records
from flowactor.machine.events import Failure, RunStarted
from flowactor.machine.history import Arrived
from flowactor.machine.requests import WriteVariable
from tests.cluster.harness import cluster
from tests.codec import undeclared as u
from tests.codec.undeclared import RAN, name_of
from tests.messages.conftest import add_group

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
        await book()
        await book()


async def test_a_changed_history_is_neither_forked_nor_imported(tmp_path, autojump_clock):
    """Its replay, for the fork or for a query, would call the constructor."""
    async with cluster(tmp_path, fa.App([Plain]), 1) as c:
        client = c.client(1)
        run = await client.start(Plain.run, 0)
        await run.result()
        history = with_input(await run.export(), NAMED)
        with pytest.raises(fa.InvalidInput, match=r"origin lacks.*does not declare"):
            await client._sender.change(fork_request(history, "book", "fork", "f" * 32, 0))
        await run.delete()
        with pytest.raises(fa.InvalidInput, match=r"cannot be imported.*does not declare"):
            await client.import_run(history)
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
    """A run of a program without type hints can be imported as before."""
    value = [u.PostInit(1), u.Holder(u.PostInit(1)), u.Model(x=1), {u.Plain(1)}, u.Color.RED]
    assert not refusals_in(RunStarted(payloads.encode_payload(value, None, "input")))


@dataclass
class Settings:
    limit: int

    def __post_init__(self) -> None:
        self.allows = lambda amount: amount <= self.limit


async def test_the_reader_of_a_variable_runs_only_declared_code(tmp_path, autojump_clock):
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
        await client._sender.change(WriteVariable("offers", cbor2.dumps({"best": NAMED})))
        with pytest.raises(fa.InvalidInput, match="does not declare"):
            await untyped.get()
    assert not RAN
