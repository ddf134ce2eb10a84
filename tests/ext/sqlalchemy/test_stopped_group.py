"""The outbox in a cluster whose groups have no replicas."""

import shutil
from contextlib import asynccontextmanager

import pytest
import trio
from sqlalchemy.orm import Session

import flowactor as fa
from flowactor.cluster.system_clock import SystemClock
from flowactor.identity import slot_of
from tests.cluster.harness import Cluster, Member
from tests.cluster.many_groups import template

pytestmark = [pytest.mark.long, pytest.mark.processes]


@fa.workflow
async def ship() -> None:
    pass


@asynccontextmanager
async def separate_groups(folder, app):
    """Three nodes, each of which is the only member of the group with its number."""
    shutil.copytree(template(1), folder, dirs_exist_ok=True)
    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, folder, app, 1)
        c.members |= {number: Member(number, app, folder, seed="memory:1") for number in (2, 3)}
        for member in c.members.values():
            member.clock = SystemClock()  # the relay waits for a real database
        await c.start()
        yield c
        await c.stop()


@pytest.mark.parametrize("has_counter", [False, True])
async def test_a_stopped_group_holds_up_only_its_own_rows(small_shop, tmp_path, has_counter):
    """The other rows are delivered meanwhile, and the remaining ones when the group is back."""
    shop, names = small_shop, [f"order-{number}" for number in range(450)]
    app = fa.App([ship, shop.db.relay], schedules=[shop.db.schedule])
    async with separate_groups(tmp_path, app) as c:
        slots = c.node(1).controller.topology.slots
        with_state = slots[slot_of(f"flowactor.outbox/{shop.db.schedule.name}")]
        stopped = 3 if with_state == 2 else 2  # the number of a group and of its only member
        stopped = with_state if has_counter else stopped
        c.kill(stopped)
        with Session(shop.engine) as session:
            for name in names:
                shop.db.start(session, fa.call(ship), id=name)
            session.commit()
        held = {name for name in names if slots[slot_of(name)] == stopped}
        await c.until(lambda: set(shop.column(shop.db.starts.c.id)) == held)
        await c.start()
        await c.until(lambda: not shop.column(shop.db.starts.c.id))
        assert await c.client(1).select(type=ship).count() == len(names)


async def test_starts_keep_their_order_across_groups(small_shop, tmp_path):
    """Those with a key do, and so do all in a queue that runs one at a time."""
    shop, queues = small_shop, [fa.Queue("keyed", per_key=1), fa.Queue("serial", concurrency=1)]
    booked = {"keyed": [], "serial": []}

    @fa.step(name="book")
    async def book(queue: str, number: int) -> None:
        booked[queue].append(number)

    with shop.engine.begin() as connection:
        for number in range(12):
            for queue, key in (("keyed", "ann"), ("serial", None)):
                shop.db.start(connection, fa.call(book.run, queue, number, queue=queue, key=key))
    app = fa.App([book, shop.db.relay], queues=queues, schedules=[shop.db.schedule])
    async with separate_groups(tmp_path, app) as c:
        await c.client(1).execute(shop.db.relay.run)
        await c.until(lambda: all(len(each) == 12 for each in booked.values()))
    assert booked["keyed"] == booked["serial"] == list(range(12))


async def test_a_failing_relay_keeps_the_numbers_of_another_node(small_shop, tmp_path, monkeypatch):
    """The last report is in a group that the relay's node does not have."""
    shop = small_shop
    with Session(shop.engine) as session, session.begin():
        shop.db.start(session, fa.call(ship), id="order")
    async with separate_groups(tmp_path, fa.App([ship, shop.db.relay])) as c:
        slots, client = c.node(1).controller.topology.slots, c.client(1)
        with_reports = slots[slot_of("flowactor.outboxes")]
        names = (f"relay-{number}" for number in range(100))
        elsewhere = (name for name in names if slots[slot_of(name)] != with_reports)
        for broken in ("update", "has"):
            monkeypatch.setattr(f"flowactor.ext.sqlalchemy.tables.Tables.{broken}", None)
            await (await client.start(shop.db.relay.run, id=next(elsewhere))).wait()
            (outbox,) = (await client.status()).outboxes
            assert (outbox.waiting, "its relay fails" in outbox.trouble) == (1, True)
