"""Children and messages on whole nodes."""

import pytest

from tests.messages import scenarios


async def drained(c):
    """Wait until no group has a row in its outbox."""

    def is_empty():
        groups = [each.group for n in c.running for each in c.node(n)._executions.values()]
        return not any(group.machine.outbox.lanes for group in groups)

    await c.until(is_empty, "all messages are acknowledged")


@pytest.mark.parametrize("scenario", scenarios.ALL)
async def test_each_scenario_holds_on_one_node(nodes, autojump_clock, scenario):
    async with nodes() as c:
        await scenario(c.client(1))


@pytest.mark.parametrize("groups", [1, 2])
async def test_all_scenarios_hold_on_three_nodes(nodes, autojump_clock, groups):
    async with nodes(3, groups) as c:
        for scenario in scenarios.ALL:
            await scenario(c.client(2))
        await drained(c)
        await c.converge()
