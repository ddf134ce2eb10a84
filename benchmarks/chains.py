"""A workflow of trivial steps, which several benchmarks use as their load."""

from typing import Any

from common import Member, spread
from member import timed_loop

import flowactor as fa


@fa.step
async def add_one(number: int) -> int:
    return number + 1


@fa.workflow
class Chain:
    """So many steps, one after another."""

    async def run(self, steps: int) -> int:
        number = 0
        for _ in range(steps):
            number = await add_one(number)
        return number


async def run_chains(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    """Keep ``load`` runs going for ``seconds``."""

    async def one_run(_: int) -> None:
        assert await node.client.execute(Chain.run, order["steps"]) == order["steps"]

    return await timed_loop(order["load"], order["seconds"], one_run)


def drive(
    cluster: list[Member], leader: Member, steps: int, load: int, seconds: float
) -> dict[str, Any]:
    """One client at the leader, or many spread evenly over all nodes."""
    drivers = [leader] if load < len(cluster) else cluster
    return spread(drivers, load, order="run", steps=steps, seconds=seconds)
