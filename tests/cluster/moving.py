"""Moves half of the slots to a second group, and provides a workflow to run meanwhile."""

from collections import Counter

import trio

import flowactor as fa
from flowactor.placement.operations import (
    ChangeSettings,
    CreateGroup,
)

BODIES: Counter[tuple[str, int]] = Counter()


@fa.step
async def add(number: int, name: str) -> int:
    """Returns the next number, so the result shows how many steps were executed."""
    BODIES[name, number] += 1
    await trio.sleep(0.05)
    return number + 1


@fa.workflow
class Counts:
    """Executes steps, sleeps, executes another step, and adds the signalled numbers."""

    def __init__(self) -> None:
        self.extra = 0

    async def run(self, steps: int, name: str) -> int:
        number = 0
        for _ in range(steps):
            number = await add(number, name)
        await fa.sleep(1.0)
        return await add(number, name) + self.extra

    @fa.signal
    def tell(self, extra: int) -> None:
        self.extra += extra

    @fa.query
    def told(self) -> int:
        return self.extra


APP = fa.App([Counts])


def topology(c):
    return c.node(c.running[0]).controller.topology


async def two_groups(c):
    """Create a second group on all three nodes. Returns once it has half of the slots."""
    await c.client(1).manage(CreateGroup((1, 2, 3)))
    await c.until(lambda: Counter(topology(c).slots) == {1: 512, 2: 512} and not topology(c).moves)


async def add_empty_group(c):
    """Create a second group on node 1, which gets slots only when the test moves them."""
    await c.client(1).manage(ChangeSettings((("automatic", 0), ("balanced", 0))))
    await c.client(1).manage(CreateGroup((1,)))
    await c.until(lambda: 2 in c.node(1).controller.topology.reports)
