"""During a rolling deploy, a node with an older class does not execute a run without a field."""

import dataclasses
from types import SimpleNamespace

import pytest
import trio

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.machine.notices import RunParked
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long

RUNS = 40
CHARGES = []
ATTEMPTS = []


def release(*, has_field):
    """Return the app and the definitions of one version of the code."""
    fields = [("cents", int), *[("dry_run", bool, False)] * has_field]
    Order = dataclasses.make_dataclass("Order", fields)  # noqa: N806
    Order.__module__ = __name__

    def order():
        return Order(1, *[True] * has_field)

    @fa.step(name="charge")
    async def charge(order: Order, seconds: int) -> bool:
        ATTEMPTS.append(fa.step_info().attempt)
        await trio.sleep(seconds)
        CHARGES.append(getattr(order, "dry_run", False))
        return CHARGES[-1]

    @fa.workflow(name="pay")
    async def pay(order: Order, seconds: int) -> bool:
        return await charge(order, seconds)

    @fa.workflow(name="pay_last")
    async def pay_last(order: Order) -> None:
        try:
            await fa.sleep(3600)
        finally:
            await charge(order, 0)

    @fa.workflow(name="pay_all")
    async def pay_all() -> None:
        await fa.gather(*(fa.execute_child(pay, order(), 0) for _ in range(RUNS)))

    @fa.workflow(name="Cart")
    class Cart:
        order = None

        async def run(self) -> bool:
            await fa.wait_condition(lambda: self.order is not None)
            return await charge(self.order, 0)

        @fa.signal
        def submit(self, order: Order) -> None:
            self.order = order

    @fa.actor(name="Till")
    class Till:
        @fa.update
        async def pay(self, order: Order) -> bool:
            return await charge(order, 0)

        @fa.signal
        async def pay_slowly(self, order: Order) -> None:
            await charge(order, 5)

    CHARGES.clear()
    ATTEMPTS.clear()
    app = fa.App([pay, pay_last, Cart, Till, *[pay_all] * has_field])
    return SimpleNamespace(app=app, order=order, pay=pay, pay_last=pay_last, Cart=Cart, Till=Till)


async def deploy(c, number, app):
    await c.stop(number)
    await c.start(number, app=app)
    await c.settle()
    await trio.sleep(2)


async def test_children_keep_a_new_field(tmp_path, autojump_clock):
    """A burst of children is spread over all nodes."""
    async with cluster(tmp_path, release(has_field=False).app) as c:
        await deploy(c, 1, release(has_field=True).app)
        await c.client(1).execute("pay_all")
    assert CHARGES == [True] * RUNS


async def test_the_restart_of_an_old_node_loses_no_field(tmp_path, autojump_clock):
    """Its process is then the latest, but its code is not."""
    old = release(has_field=False)
    async with cluster(tmp_path, old.app) as c:
        await deploy(c, 1, release(has_field=True).app)
        await deploy(c, 2, old.app)
        await c.client(1).execute("pay_all")
    assert CHARGES == [True] * RUNS


@pytest.mark.parametrize("is_rolled_back", [False, True])
async def test_a_group_without_a_new_node_waits_for_one(tmp_path, autojump_clock, is_rolled_back):
    """Its children continue once the deploy reaches the group, or no node has the field."""
    old, new = release(has_field=False), release(has_field=True)
    async with cluster(tmp_path, old.app, seconds=400) as c:
        await c.client(1).cluster.configure(failures=1, new_group_after_seconds=0)
        for _ in range(2):
            await c.join(old.app)
        topology = c.node(1).controller.topology
        await c.until(lambda: len({*topology.slots}) == 2 and not topology.moves)
        await trio.sleep(10)
        ours = topology.groups[topology.slots[slot_of("all")]]
        (theirs,) = (each for each in topology.groups.values() if each is not ours)
        sender = min({*ours.members} - {*theirs.members})
        await c.stop(sender)
        await c.start(sender, app=new.app)
        await trio.sleep(5)
        await c.client(sender).start("pay_all", id="all")
        await trio.sleep(10)
        early = len(CHARGES)
        assert 0 < early < RUNS
        number = sender if is_rolled_back else min(theirs.members)
        await c.stop(number)
        await c.start(number, app=old.app if is_rolled_back else new.app)
        await c.until(lambda: len(CHARGES) == RUNS)
    assert [True] * early + [not is_rolled_back] * (RUNS - early) == CHARGES


async def test_messages_keep_a_new_field(tmp_path, autojump_clock):
    """The new node accepts them, but old nodes own the run and the actor."""
    old, new = release(has_field=False), release(has_field=True)
    async with cluster(tmp_path, old.app) as c:
        cart = await c.client(2).start("Cart")
        await c.client(2).get_actor(old.Till, "a").update(old.Till.pay, old.order())
        await deploy(c, 1, new.app)
        assert c.owner(cart) != 1
        await c.client(1).get_handle(cart.id).signal(new.Cart.submit, new.order())
        await cart.result()
        await c.client(1).get_actor(new.Till, "a").update(new.Till.pay, new.order())
    assert CHARGES == [False, True, True]


async def test_a_crash_does_not_hand_a_new_field_to_old_code(tmp_path, autojump_clock):
    """The run waits for the node that has the field, and only the crash ends an attempt."""
    new = release(has_field=True)
    async with cluster(tmp_path, release(has_field=False).app) as c:
        await deploy(c, 1, new.app)
        run = await c.client(1).start(new.pay, new.order(), 5)
        await trio.sleep(1)
        c.kill(1)
        await c.dead(1)
        await trio.sleep(30)
        view = await c.client(2).get_handle(run.id).describe()
        assert view.status is fa.RunStatus.PARKED
        assert "has no field 'dry_run'" in view.reason
        await c.start(1)
        await c.client(2).get_handle(run.id).result()
    assert CHARGES == [True]
    assert ATTEMPTS == [1, 2]


@pytest.mark.parametrize("outage_seconds", [40, 200])
async def test_a_run_that_waits_for_a_field_cleans_up(tmp_path, autojump_clock, outage_seconds):
    """Its timeout passes while the only node with the field is restarting."""
    new = release(has_field=True)
    async with cluster(tmp_path, release(has_field=False).app, seconds=400) as c:
        await deploy(c, 1, new.app)
        await c.client(1).start(new.pay_last, new.order(), id="late", timeout=30)
        await trio.sleep(1)
        await c.stop(1)
        await trio.sleep(outage_seconds)
        assert c.seen(RunParked)
        await c.start(1, app=new.app)
        assert (await c.client(2).get_handle("late").wait()).status is fa.RunStatus.TIMED_OUT
    assert CHARGES == [True]


def ledger(*, has_field, concurrency):
    """Return an app whose queue takes numbered entries, the class of an entry, and two ways to
    book one.
    """
    Entry = dataclasses.make_dataclass("Entry", [("number", int), *[("memo", str, "")] * has_field])  # noqa: N806
    Entry.__module__ = __name__

    @fa.step(name="book")
    async def book(entry: Entry) -> None:
        await trio.sleep(1)
        CHARGES.append(entry.number)

    @fa.workflow(name="post")
    async def post(entry: Entry) -> None:
        await book(entry)

    CHARGES.clear()
    app = fa.App([book, post], queues=[fa.Queue("ledger", concurrency=concurrency)])
    return app, Entry, {"job": book.run, "workflow": post}


@pytest.mark.parametrize("kind", ["job", "workflow"])
async def test_a_serial_queue_keeps_its_order(tmp_path, autojump_clock, kind):
    """A run that waits for the node with the field keeps its slot."""
    app, entry, starts = ledger(has_field=True, concurrency=1)
    async with cluster(tmp_path, ledger(has_field=False, concurrency=1)[0]) as c:
        await deploy(c, 1, app)
        for number in range(8):
            await c.client(1).start(starts[kind], entry(number), queue="ledger")
        await c.client(2).start("post", {"number": 8}, queue="ledger")
        await deploy(c, 1, app)
        await c.until(lambda: len(CHARGES) == 9)
        assert c.seen(RunParked)
    assert list(range(9)) == CHARGES


async def test_other_queues_continue_without_the_new_node(tmp_path, autojump_clock):
    """The jobs that wait for it give their slots back."""
    app, entry, starts = ledger(has_field=True, concurrency=2)
    async with cluster(tmp_path, ledger(has_field=False, concurrency=2)[0]) as c:
        await deploy(c, 1, app)
        for number in range(8):
            await c.client(1).start(starts["job"], entry(number), queue="ledger")
        await c.stop(1)
        await c.client(2).execute("post", {"number": 8}, queue="ledger")
    assert 7 not in CHARGES


async def test_a_message_in_progress_keeps_a_new_field(tmp_path, autojump_clock):
    """An actor's handler does not continue on an old node either."""
    new = release(has_field=True)
    async with cluster(tmp_path, release(has_field=False).app) as c:
        await deploy(c, 1, new.app)
        await c.client(1).get_actor(new.Till, "a").signal(new.Till.pay_slowly, new.order())
        await trio.sleep(1)
        await c.stop(1)
        await trio.sleep(30)
        await c.start(1)
        await c.until(lambda: CHARGES)
    assert CHARGES == [True]


@pytest.mark.parametrize("is_removed", [True, False], ids=["removed", "rolled back"])
async def test_a_run_continues_once_no_node_has_the_field(tmp_path, autojump_clock, is_removed):
    """The field then counts as removed."""
    old, new = release(has_field=False), release(has_field=True)
    async with cluster(tmp_path, old.app, seconds=300) as c:
        await deploy(c, 1, new.app)
        run = await c.client(1).start(new.pay, new.order(), 5)
        node = c.node(1).node_id
        await c.stop(1)
        await trio.sleep(30)
        assert not CHARGES
        if is_removed:
            await c.client(2).cluster.remove(node)
        else:
            await c.start(1, app=old.app)
        await c.client(2).get_handle(run.id).result()
    assert CHARGES == [False]


async def test_removing_a_field_needs_no_declaration(tmp_path, autojump_clock):
    """The last old node keeps starting runs with the field, and none of them is parked."""
    old, new = release(has_field=True), release(has_field=False)
    async with cluster(tmp_path, old.app, seconds=200) as c:
        runs = []
        for number in (1, 2, 3):
            runs += [await c.client(3).start(old.pay, old.order(), 1, delay=n) for n in range(20)]
            await c.client(3).execute("pay_all")
            await deploy(c, number, new.app)
        for run in runs:
            await c.client(1).get_handle(run.id).result()
        assert not c.seen(RunParked)
    assert len(CHARGES) == len(runs) + 3 * RUNS
