"""Shared by the tests of dormant runs."""

import trio

import flowactor as fa

DAY = 86_400


@fa.workflow(standby="hot")
async def hot() -> None:
    await fa.sleep(DAY)


def machines(c):
    return [group.machine for n in c.running for group in c.node(n).groups.values()]


async def until_dormant(c):
    await trio.sleep(0.5)
    await c.until(lambda: not any(run.version for x in machines(c) for run in x.runs.values()))
