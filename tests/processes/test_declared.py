"""Flows and graphs on three processes, whose nodes are killed all the time."""

from itertools import count, cycle

import pytest
import trio

import flowactor as fa
from tests.library.flowraft import Checked, Inventory, Notified, Order, Shop
from tests.library.floxide import Branches
from tests.library.floxide_logs import LOGS
from tests.processes.outside import moment

pytestmark = [pytest.mark.processes, pytest.mark.long]

APP = "tests.processes.declared:app"
AT_ONCE = 16
BETWEEN_KILLS_SECONDS = 3.0
"""Longer than an owner's lease, so that runs go on between two kills."""


async def result(client, workflow, argument, workflow_id):
    """The result of a run, asked for again whenever a node is lost."""
    while True:
        try:
            return await client.execute(workflow.run, argument, id=workflow_id)
        except (fa.Unavailable, fa.DeadlineExceeded):
            await moment()


async def kill_one_after_another(cluster, kills):
    """Kill a node, start it again, wait a little, and go on with the next one."""
    for number in cycle(cluster.nodes):
        await trio.sleep(BETWEEN_KILLS_SECONDS)
        cluster.nodes[number].kill()
        await trio.to_thread.run_sync(cluster.start, number)
        kills.append(number)


async def under_kills(cluster, runs, check, kills_min):
    """Check so many runs, 16 at once, while nodes are killed."""
    kills, numbers = [], count()
    cluster.start(app=APP)
    async with cluster.client() as client, trio.open_nursery() as killing:
        killing.start_soon(kill_one_after_another, cluster, kills)

        async def work():
            while (number := next(numbers)) < runs or len(kills) < kills_min:
                await check(client, number)

        async with trio.open_nursery() as nursery:
            for _ in range(AT_ONCE):
                nursery.start_soon(work)
        killing.cancel_scope.cancel()
    assert len(kills) >= kills_min


async def test_branches_under_kill_9(new_cluster):
    """In 1,000 runs the counter is 27 and the log has the declared order."""

    async def check(client, number):
        outcome = await result(client, Branches, 0, f"branches-{number}")
        assert (outcome.context["counter"], outcome.context["logs"]) == (27, LOGS)
        assert outcome.outputs == ["branch_a_success", "branch_b_success"]

    await under_kills(new_cluster, 1000, check, kills_min=4)


async def test_a_shop_under_kill_9(new_cluster):
    """Each order checks two inventories, is shipped once, and sends two messages."""

    async def check(client, number):
        express = number % 2 == 0
        order = Order(f"order_{number}", 99.99, express)
        sale = await result(client, Shop, order, order.order_id)
        assert sale.inventory == Inventory(True, [Checked("north", True), Checked("south", True)])
        assert sale.shipping == (
            f"{'express' if express else 'standard'} shipping of {order.order_id}"
        )
        assert sale.notified == Notified(["email", "sms"], True)

    await under_kills(new_cluster, 200, check, kills_min=4)
