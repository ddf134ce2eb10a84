"""Between messages the code of an actor may change freely."""

from dataclasses import dataclass, field

import pytest
import trio

import flowactor as fa
from tests.cluster.harness import OUTSIDE, cluster
from tests.keyed.shop import TEA, Cart, Item, app


@fa.actor(name="Cart")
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


async def deploy(c, new):
    c.kill(1)
    await c.dead(1)
    await c.start(app=new)
    await c.settle()
    await trio.sleep(1)
    return c.client(1).get_actor("Cart", "ann")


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


@pytest.mark.parametrize("repair", ["resume", "skip", "skip without parking"])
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
        if repair == "resume":
            cart = await deploy(c, app)
            OUTSIDE.open("charge")
            assert await cart.resume()
            assert await cart.update("buy", id="one") == "paid 3"
        else:
            assert await cart.skip("stuck")
            OUTSIDE.open("charge")
            with pytest.raises(fa.UpdateFailed, match="skipped the message: stuck"):
                await cart.update("buy", id="one")
            assert await cart.update("buy") == ("billed 2" if repair == "skip" else "paid 3")


async def test_state_that_does_not_fit_parks(autojump_clock, tmp_path):
    """No message is lost to a faulty deployment, unless it is skipped."""
    async with cluster(tmp_path, app, 1) as c:
        await c.client(1).get_actor(Cart, "ann").update(Cart.add, TEA)
        cart = await deploy(c, fa.App([UnfitCart]))
        await cart.signal("note", "skipped")
        await cart.signal("note", "kept")
        await trio.sleep(10)
        assert "does not fit this code: Cart.items" in (await cart.describe()).reason
        cart = await deploy(c, app)
        assert await cart.skip()
        assert await cart.query("noted") == ["kept"]
