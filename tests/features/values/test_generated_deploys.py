"""Generated deploys add a field, remove it and are rolled back, while nodes restart and crash.

After each change of a node, values with the field travel between runs in every way. A ledger has
what each step has received. To run more seeds::

    python -m tests.features.values.test_generated_deploys 0 200
"""

import dataclasses
import logging
import random
import sys
import tempfile
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio
import trio.testing

import flowactor as fa
from flowactor.machine.notices import RunParked
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long

NODES = (1, 2, 3)
CHANGES = 8
WAYS = ("input", "signal", "result", "step", "update", "query", "closed query", "state")


def holders(Order, charge):  # noqa: N803
    """Return an actor and a workflow that keep an order, and show it to queries."""

    @fa.actor(name="Basket", idle=1)
    class Basket:
        order: Order | None = None

        @fa.update
        def put(self, order: Order) -> None:
            self.order = order

        @fa.query
        def content(self) -> Order:
            return self.order

    @fa.workflow(name="Cart")
    class Cart:
        order = None

        async def run(self) -> None:
            await fa.wait_condition(lambda: self.order is not None)
            await charge(self.order)
            await fa.sleep(3)

        @fa.signal
        def submit(self, order: Order) -> None:
            self.order = order

        @fa.query
        def content(self) -> Order:
            return self.order

    return Basket, Cart


def release(ledger, *, has_field):
    """Return one version of the code. Only the version with the field can make an order."""
    fields = [("label", str), *[("dry_run", bool, False)] * has_field]
    Order = dataclasses.make_dataclass("Order", fields)  # noqa: N806
    Order.__module__ = __name__

    @fa.step(name="charge")
    async def charge(order: Order) -> None:
        ledger.append((order.label, getattr(order, "dry_run", False)))

    @fa.step(name="load")
    async def load(label: str) -> Order:
        # What old code makes has never had the field, so it is not charged.
        return Order(label, True) if has_field else Order("")

    @fa.workflow(name="pay")
    async def pay(order: Order) -> None:
        await charge(order)

    @fa.workflow(name="quote")
    async def quote(label: str) -> Order:
        return Order(label, True)

    @fa.actor(name="Desk")
    class Desk:
        @fa.update
        def quote(self, label: str) -> Order:
            return Order(label, True)

    Basket, Cart = holders(Order, charge)  # noqa: N806

    @fa.workflow(name="buy")
    async def buy(way: str, label: str) -> None:
        if way == "result":
            order = await fa.execute_child(quote, label)
        elif way == "update":
            order = await fa.get_actor(Desk, label).update(Desk.quote, label)
        elif way == "step":
            order = await load(label)
        else:
            order = await fa.get_handle(label).query(Cart.content)
        await fa.sleep(1)  # so that the run may move
        if order.label:
            await charge(order)

    @fa.workflow(name="send")
    async def send(way: str, label: str) -> None:
        order = Order(label, True)
        if way == "input":
            await fa.execute_child(pay, order)
        else:
            await fa.get_handle(label).signal(Cart.submit, order)

    app = fa.App([pay, buy, Cart, Basket, *[quote, Desk, send] * has_field])
    return SimpleNamespace(app=app, Order=Order, Basket=Basket)


class Deploys:
    """A cluster, and a model of when its field must survive."""

    def __init__(self, c, releases, ledger, chance, *, has_field):
        self.c, self.releases, self.ledger, self.chance = c, releases, ledger, chance
        self.with_field = set(NODES) if has_field else set()
        self.adding = set()  # the nodes that have gained the field since all nodes last had it
        self.story = [f"the nodes {sorted(self.with_field)} have the field"]

    @property
    def is_being_removed(self):
        """True if the field is only left over from the time when all nodes had it."""
        return not self.adding and len(self.with_field) < len(NODES)

    async def change_a_node(self):
        """Stop or kill a node, and start it with the same code or with the other."""
        number = self.chance.choice(NODES)
        had_field = number in self.with_field
        has_field = had_field if self.chance.random() < 0.4 else not had_field
        if not has_field:
            self.with_field.discard(number)
            self.adding.discard(number)
        elif not had_field:
            self.with_field.add(number)
            self.adding.add(number)
        if len(self.with_field) == len(NODES):
            self.adding.clear()
        self.story.append(f"{number} restarts, and {sorted(self.with_field)} have it")
        if self.chance.random() < 0.3:
            self.c.kill(number)
            await self.c.dead(number)
        else:
            await self.c.stop(number)
        await self.c.start(number, app=self.releases[has_field].app)
        await self.c.settle()
        await trio.sleep(2)

    async def check(self, turn):
        """Send the field in every way. It must arrive, unless it is being removed."""
        if not self.with_field:
            return
        self.ledger.clear()
        parked_before = len(self.c.seen(RunParked))
        # Code with the field cannot replay a run that has ended without it.
        ways = [way for way in WAYS if not (self.is_being_removed and way == "closed query")]
        async with trio.open_nursery() as nursery:
            for way in ways:
                sender = self.chance.choice(sorted(self.with_field))
                receiver = self.chance.choice(NODES)
                nursery.start_soon(self._travel, way, f"{way} {turn}", sender, receiver)
        charged = {label.rpartition(" ")[0] for label, _ in self.ledger}
        assert charged >= set(ways) - {"step"}, self.story
        if self.is_being_removed:
            parked = self.c.seen(RunParked)[parked_before:]
            assert not [each for each in parked if "has no field" in each.reason], self.story
        else:
            assert not [label for label, dry_run in self.ledger if not dry_run], self.story

    async def _travel(self, way, label, sender, receiver):
        sending, receiving = self.c.client(sender), self.c.client(receiver)
        if way == "input":
            await sending.execute("send", way, label)
        elif way in ("result", "update", "step"):
            await receiving.execute("buy", way, label)
        elif way == "state":
            new = self.releases[True]
            await sending.get_actor(new.Basket, label).update(
                new.Basket.put, new.Order(label, True)
            )
            order = await receiving.get_actor(new.Basket, label).query(new.Basket.content)
            self.ledger.append((label, order.dry_run))
        else:
            cart = await receiving.start("Cart", id=label)
            await sending.execute("send", way, label)
            if way != "query":
                await cart.result()
            if way != "signal":
                await trio.sleep(1)
                await receiving.execute("buy", way, label)
            await cart.result()


async def check_deploys(folder, seed):
    chance, ledger = random.Random(seed), []
    releases = {each: release(ledger, has_field=each) for each in (False, True)}
    has_field = chance.random() < 0.5
    async with cluster(folder, releases[has_field].app, seconds=600, seed=seed + 1) as c:
        await trio.sleep(2)
        deploys = Deploys(c, releases, ledger, chance, has_field=has_field)
        for turn in range(CHANGES):
            await deploys.change_a_node()
            await deploys.check(turn)


# With seed 2, nodes restart while a field is added. With seed 3, a removal is rolled back.
@pytest.mark.parametrize("seed", [2, 3])
async def test_no_field_is_lost_in_a_deploy(tmp_path, autojump_clock, seed):
    """A field that a node has gained arrives everywhere, and no run waits for a removed field."""
    await check_deploys(tmp_path, seed)


if __name__ == "__main__":
    logging.disable(logging.WARNING)
    for number in range(int(sys.argv[1]), int(sys.argv[2])):
        sys.stdout.write(f"seed {number}\n")
        with tempfile.TemporaryDirectory() as name:
            clock = trio.testing.MockClock(autojump_threshold=0)
            trio.run(check_deploys, Path(name), number, clock=clock)
