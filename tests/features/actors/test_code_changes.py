"""Between messages the code of an actor may change freely."""

import datetime as dt
import sys
from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE, cluster
from tests.features.actors.deploying import deploy
from tests.features.actors.shop import TEA, Cart, Item, app


@fa.actor(name="Cart")
@fa.changed(removed=["customer", "notes", "orders"])
@dataclass
class NewCart:
    """Has a new attribute, lacks some, keeps its items in a Log, and buys in another way."""

    items: fa.Log[Item] = field(default_factory=fa.Log)
    discount: int = 1

    @fa.update
    async def buy(self) -> str:
        await fa.sleep(1)
        return f"billed {sum(item.price for item in self.items) - self.discount}"


@fa.actor(name="Cart")
class UnfitCart:
    items: int = 0

    @fa.signal
    def note(self, text: str) -> None:
        self.items += 1


@pytest.mark.long
async def test_attributes_come_and_go(autojump_clock, tmp_path):
    """New ones get their default. Those that the code lacks are there again after a roll-back."""
    async with cluster(tmp_path, app, 1) as c:
        cart = c.client(1).get_actor(Cart, "ann")
        await cart.signal(Cart.note, "kept")
        await cart.update(Cart.add, TEA)
        cart = await deploy(c, fa.App([NewCart]))
        assert await cart.update("buy") == "billed 2"
        cart = await deploy(c, app)
        assert await cart.query("noted") == ["kept"]
        with pytest.raises(fa.UpdateFailed, match="has tea already"):
            await cart.update(Cart.add, TEA)
        OUTSIDE.open("charge")
        assert await cart.update("buy") == "paid 3"


@pytest.mark.long
@pytest.mark.parametrize("repair", ["revert", "skip", "skip without parking"])
async def test_a_change_within_a_message_parks(autojump_clock, tmp_path, repair):
    """The old code can end the message, or an operator skips it."""
    async with cluster(tmp_path, app, 1) as c:
        cart = c.client(1).get_actor(Cart, "ann")
        await cart.update(Cart.add, TEA)
        assert not await cart.skip()
        with pytest.raises(fa.DeadlineExceeded):
            await cart.update(Cart.buy, id="one", timeout=1)
        if repair != "skip without parking":
            cart = await deploy(c, fa.App([NewCart]))
            view = await cart.describe()
            assert view.status is fa.RunStatus.PARKED
            assert "recorded: step 2/charge" in view.reason
            assert "flowactor skip Cart/ann" in view.reason
        if repair == "revert":
            cart = await deploy(c, app)
            OUTSIDE.open("charge")
            assert await cart.update("buy", id="one") == "paid 3"
        else:
            assert await cart.skip("stuck")
            OUTSIDE.open("charge")
            with pytest.raises(fa.UpdateFailed, match="skipped the message: stuck"):
                await cart.update("buy", id="one")
            assert await cart.update("buy") == ("billed 2" if repair == "skip" else "paid 3")


@pytest.mark.long
async def test_state_that_does_not_fit_parks(autojump_clock, tmp_path):
    """No message is lost to a faulty deployment, unless it is skipped."""
    async with cluster(tmp_path, app, 1) as c:
        await c.client(1).get_actor(Cart, "ann").update(Cart.add, TEA)
        cart = await deploy(c, fa.App([UnfitCart]))
        await cart.signal("note", "skipped")
        await cart.signal("note", "kept")
        await trio.sleep(10)
        assert "does not fit this code: Cart.items" in (await cart.describe()).reason
        assert await cart.skip()
        cart = await deploy(c, app)
        assert await cart.query("noted") == ["kept"]


def meter(fault):
    """An app whose actor cannot be constructed in one of several ways, or else works."""

    def no_tariff():
        if fault == "default":
            raise KeyError("TARIFF")
        return 0

    @fa.actor(name="Meter")
    @dataclass
    class Meter:
        total: int = field(default_factory=no_tariff)
        if fault == "map":
            days: fa.Map[dt.date, int] = field(default_factory=fa.Map)
        else:
            days: dict[dt.date, int] = field(default_factory=dict)

        def __post_init__(self) -> None:
            if fault == "init":
                raise KeyError("TARIFF")
            if fault == "exit":
                sys.exit("TARIFF")

        @fa.signal
        def count(self) -> None:
            self.days[dt.date(2024, 3, 1)] = self.total = self.total + 1

        @fa.update
        def later(self) -> None:
            fa.remind(self.count, after=60)

        @fa.update
        def read(self) -> int:
            return self.total

        @read.validator
        def _(self) -> None: ...

    return fa.App([Meter])


@pytest.mark.long
@pytest.mark.parametrize(
    ("fault", "first", "cause"),
    [
        ("init", "reminder", "Meter.__init__ raises KeyError: 'TARIFF'"),
        ("default", "update", "Meter.__init__ raises KeyError: 'TARIFF'"),
        ("exit", "signal", "Meter.__init__ raises SystemExit: TARIFF"),
        ("map", "signal", "loading Meter.days raises"),
    ],
)
async def test_an_object_that_cannot_be_constructed_parks(
    autojump_clock, tmp_path, fault, first, cause
):
    """Signals, reminders and updates with a validator all wait for the rollback."""
    async with cluster(tmp_path, meter(""), 1) as c:
        actor = c.client(1).get_actor("Meter", "m")
        await actor.signal("count")
        await actor.update("later")
        await deploy(c, meter(fault))
        actor = c.client(1).get_actor("Meter", "m")
        await trio.sleep(60 * (first == "reminder"))
        if first == "signal":
            await actor.signal("count")
        with pytest.raises(fa.DeadlineExceeded):
            await actor.update("read", id="waits", timeout=1)
        view = await actor.describe()
        assert (view.status, cause in view.reason) == (fa.RunStatus.PARKED, True)
        await deploy(c, meter(""))
        actor = c.client(1).get_actor("Meter", "m")
        assert await actor.update("read", id="waits") == (1 if first == "update" else 2)


@pytest.mark.long
async def test_a_new_actor_waits_for_working_code(autojump_clock, tmp_path):
    """Its very first signal is not lost either."""
    async with cluster(tmp_path, meter("init"), 1) as c:
        await c.client(1).get_actor("Meter", "m").signal("count")
        await trio.sleep(1)
        await deploy(c, meter(""))
        actor = c.client(1).get_actor("Meter", "m")
        assert await actor.update("read") == 1


@fa.actor(name="Cart")
@dataclass
class UnfitOrders:
    orders: fa.Map[int, str] = field(default_factory=fa.Map)
    notes: fa.Log[str] = field(default_factory=fa.Log)

    @fa.signal
    def note(self, text: str) -> None:
        self.notes.append(text or self.orders[0])


@pytest.mark.long
async def test_an_actor_is_parked_at_the_message_that_cannot_read(autojump_clock, tmp_path):
    """The messages before it in the same activation count, so a skip does not hit one of them."""
    async with cluster(tmp_path, app, 1) as c:
        await c.client(1).get_actor(Cart, "ann").update(Cart.fill, 1)
        cart, run = await deploy(c, fa.App([UnfitOrders])), c.client(1).get_handle("Cart/ann")
        await run.pause()
        for text in ("before", "", "after"):
            await cart.signal("note", text)
        await run.resume()
        await trio.sleep(1)
        assert await cart.skip()
        cart = await deploy(c, app)
        assert await cart.query("noted") == ["before", "after"]


@fa.workflow
class Quote:
    async def run(self) -> Item:
        return TEA


@fa.actor
class Account:
    def __init__(self, key: str) -> None:
        self.number = int(key)

    @fa.signal
    def touch(self) -> None:
        self.number += 1

    @fa.update
    async def price(self) -> int:
        return (await fa.execute_child(fa.call(Quote.run)))["price"]


async def test_the_result_of_a_call_stays_untyped(autojump_clock, tmp_path):
    """Actors have no versions, so handlers that were written for this must keep working."""
    async with cluster(tmp_path, fa.App([Account, Quote]), 1) as c:
        assert await c.client(1).get_actor(Account, "1").update(Account.price) == TEA.price


async def test_an_actor_with_a_bad_key_can_be_removed(autojump_clock, tmp_path):
    """No code can ever construct it, so the operator skips its messages and deletes it."""
    async with cluster(tmp_path, fa.App([Account]), 1) as c:
        account = c.client(1).get_actor(Account, "typo")
        for _ in range(3):
            await account.signal(Account.touch)
        for _ in range(3):
            await trio.sleep(1)
            assert await account.skip()
        await account.delete()
        assert await c.client(1).select(type="Account").count() == 0


@fa.actor(name="Cart")
@dataclass
class EmptyCart:
    best: Item = None
    count: int | str = None
    prices: fa.Map[str, int] = None
    total: int = 0

    @fa.update
    def choose(self, item: Item | None) -> None:
        self.best, self.count, self.prices = item, item and 1, item and fa.Map({"tea": 3})

    @fa.update
    def clear_total(self) -> None:
        self.total = None

    @fa.query
    def content(self) -> tuple[Item | None, int | None, int | None]:
        return self.best, self.count, self.prices and self.prices["tea"]


async def test_an_attribute_whose_default_is_none_accepts_none(autojump_clock, tmp_path):
    """It can be set and cleared again. An attribute with another default still refuses None."""
    async with cluster(tmp_path, fa.App([EmptyCart]), 1) as c:
        cart = c.client(1).get_actor(EmptyCart, "ann")
        for item in (None, TEA, None):
            await cart.update(EmptyCart.choose, item)
            assert await cart.query(EmptyCart.content) == (item, item and 1, item and 3)
        with pytest.raises(fa.UpdateFailed, match="total"):
            await cart.update(EmptyCart.clear_total)
