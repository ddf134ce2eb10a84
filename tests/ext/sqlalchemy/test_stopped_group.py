"""The outbox in a cluster whose groups have no replicas."""

import shutil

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


@pytest.mark.parametrize("has_counter", [False, True])
async def test_a_stopped_group_holds_up_only_its_own_rows(small_shop, tmp_path, has_counter):
    """The other rows are delivered meanwhile, and the remaining ones when the group is back."""
    shop, names = small_shop, [f"order-{number}" for number in range(450)]
    app = fa.App([ship, shop.db.relay], schedules=[shop.db.schedule])
    shutil.copytree(template(1), tmp_path, dirs_exist_ok=True)
    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, tmp_path, app, 1)
        c.members |= {number: Member(number, app, tmp_path, seed="memory:1") for number in (2, 3)}
        for member in c.members.values():
            member.clock = SystemClock()  # the relay waits for a real database
        await c.start()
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
        await c.stop()
