"""A workflow of trivial steps, which several benchmarks use as their load."""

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
