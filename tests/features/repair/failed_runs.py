"""Produces a failed run for a test to fork."""

import flowactor as fa
from tests.features.repair.workflows import BROKEN


async def failed(client, broken, *call, **options):
    BROKEN.add(broken)
    run = await client.start(*call, **options)
    assert (await run.wait()).status is fa.RunStatus.FAILED
    BROKEN.remove(broken)
    return run
