"""An update's id names one call. Other arguments are refused, and a repetition never is."""

import secrets
from dataclasses import dataclass, field, make_dataclass

import pydantic
import pytest

import flowactor as fa
from flowactor.security.keys import KeyRing
from flowactor.workflow.engine.signatures import Signature
from flowactor.workflow.starting.same_input import values_fingerprint
from tests.cluster.harness import cluster

REFUSAL = "already used"
RING = KeyRing(b"1" * 32, {"k": b"2" * 32}, "k")


class Payment(pydantic.BaseModel):
    cents: int
    notes: dict[str, str] = pydantic.Field(default_factory=dict)
    receipt: str = pydantic.Field(default_factory=secrets.token_hex)


@dataclass
class Tip:
    cents: int
    receipt: str = field(default_factory=secrets.token_hex, compare=False)


@fa.actor
class Purse:
    cents: int = 0

    @fa.update
    def deposit(self, cents: int, note: str = "") -> int:
        self.cents += cents
        return self.cents


@fa.workflow
class Tab:
    def __init__(self) -> None:
        self.cents = 0

    async def run(self) -> None:
        await fa.wait_condition(lambda: self.cents >= 100)

    @fa.update
    def deposit(self, cents: int, note: str = "") -> int:
        self.cents += cents
        return self.cents

    @fa.update
    def pay(self, payment: Payment, tip: Tip) -> int:
        self.cents += payment.cents + tip.cents
        return self.cents


@fa.workflow
async def deposit(cents: int, note: str) -> int | str:
    try:
        return await fa.get_actor(Purse, "ann").update(Purse.deposit, cents, note, id="order")
    except fa.AlreadyExists as error:
        return str(error)


APP = fa.App([Purse, Tab, deposit])


@pytest.mark.parametrize("ring", [None, pytest.param(RING, marks=pytest.mark.long)])
async def test_clients_and_runs_share_the_ids_of_an_actor(autojump_clock, tmp_path, ring):
    """Neither the context, nor encryption or compression makes two calls differ."""
    note = "x" * 5000
    async with cluster(tmp_path, APP, 1, ring=ring, compress=True) as c:
        client = c.client(1)
        purse = client.get_actor(Purse, "ann")
        assert await client.execute(deposit, 100, note) == 100
        with fa.context({"request": "2"}):
            assert await purse.update(Purse.deposit, 100, note, id="order") == 100
            assert await client.execute(deposit, 100, note) == 100
        with pytest.raises(fa.AlreadyExists, match=REFUSAL):
            await purse.update(Purse.deposit, 350, note, id="order")
        assert REFUSAL in await client.execute(deposit, 350, note)
        assert await purse.update(Purse.deposit, 350, id="next") == 450


@pytest.mark.long
async def test_a_run_compares_json_and_values_even_after_its_end(autojump_clock, tmp_path):
    """Here the request goes to a node that lacks the code."""
    async with cluster(tmp_path, {1: APP, 2: fa.App([Purse]), 3: APP}) as c:
        await c.settle()
        tab = c.client(2).get_handle("tab")
        assert await tab.update(Tab.deposit, 100, id="order", start=fa.call(Tab.run)) == 100
        await tab.result()
        assert await tab.update(Tab.deposit, 100, "", id="order") == 100
        assert await tab.update(Tab.deposit, 100, id="order", start=fa.call(Tab.run)) == 100
        assert await tab.update_json("deposit", "[100]", id="order") == 100
        for other in (
            lambda: tab.update(Tab.deposit, 100, "late", id="order"),
            lambda: tab.update(Tab.deposit, 350, id="order", start=fa.call(Tab.run)),
            lambda: tab.update_json("deposit", "[350]", id="order"),
        ):
            with pytest.raises(fa.AlreadyExists, match=REFUSAL):
                await other()


async def test_defaults_and_the_order_of_a_dict_do_not_count(autojump_clock, tmp_path):
    """A webhook's handler builds new objects for each delivery."""
    async with cluster(tmp_path, APP, 1) as c:
        tab = await c.client(1).start(Tab.run)
        for notes in ({"a": "1", "b": "2"}, {"b": "2", "a": "1"}):
            assert await tab.update(Tab.pay, Payment(cents=5, notes=notes), Tip(1), id="one") == 6
        for _ in range(2):
            assert await tab.update_json("pay", '[{"cents": 2}, {"cents": 2}]', id="two") == 10
        for payment, tip in ((Payment(cents=5), Tip(1)), (Payment(cents=5, notes=notes), Tip(2))):
            with pytest.raises(fa.AlreadyExists, match=REFUSAL):
                await tab.update(Tab.pay, payment, tip, id="one")


def test_a_new_field_with_a_default_does_not_count():
    """A deploy may come between two deliveries."""

    def fingerprint(fields, *values):
        cls = make_dataclass("Order", fields)

        def handler(order): ...

        handler.__annotations__["order"] = cls
        signature = Signature(handler, "arguments")
        return values_fingerprint(signature, signature.encode((cls(*values),), {}))

    old, new = [("cents", int)], [("cents", int), ("gift", bool, False)]
    assert fingerprint(old, 5) == fingerprint(new, 5) != fingerprint(new, 5, True)
