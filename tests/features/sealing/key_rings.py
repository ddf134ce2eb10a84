"""Gives key rings to nodes, and waits for a run to be parked."""

import trio

import flowactor as fa


def give(c, ring, *numbers):
    for number in numbers or c.members:
        c.members[number].keys.ring = ring


async def parked(run) -> str:
    with trio.fail_after(60):
        while (view := await run.describe()).status is not fa.RunStatus.PARKED:  # noqa: ASYNC110
            await trio.sleep(0.5)
    return view.reason
