"""A worker gets the idempotency key that a retry has kept."""

import pytest

from tests.features.repair.payment_jobs import APP, choices_seen, failed, payments, two_time_out

__all__ = ["two_time_out"]


@pytest.mark.long
async def test_a_worker_executes_the_step_again_under_its_key(autojump_clock, sites):
    """It does not take the retry for the attempt that it has already executed."""
    async with sites(app=APP) as site:
        await site.start("w", APP)
        run = await failed(site.client.start(payments, "remote"))
        for keys in ("keep", "new", "keep"):
            run = await failed(run.fork(keys=keys))
    assert choices_seen() == ("keep", "new", "keep")
