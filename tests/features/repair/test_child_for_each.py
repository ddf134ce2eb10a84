"""Retrying a parent with a child for each item, as the guide to repairs recommends."""

from collections import Counter

import pytest

import flowactor as fa
from tests.cluster.harness import cluster
from tests.features.repair.retrying import settled

pytestmark = pytest.mark.long

ORDERS = range(12)
BROKEN = set()
DONE = Counter()


@fa.step(retry=fa.FAIL_ON_ERROR)
async def perform(action: str, order: int) -> None:
    if action == "ship" and order in BROKEN:
        raise ConnectionError
    DONE[action, order] += 1


@fa.workflow
async def fulfill(order: int) -> None:
    await perform("charge", order)
    await perform("ship", order)


@fa.workflow
async def fulfill_all(starts_together: bool) -> None:
    starts = (fa.start_child(fulfill, order, id=f"order-{order}") for order in ORDERS)
    children = await fa.gather(*starts) if starts_together else [await each for each in starts]
    errors = []
    for child in children:
        try:
            await child.result()
        except fa.WorkflowFailed as error:
            errors.append(error)
    if errors:
        raise ExceptionGroup("some orders failed", errors)


@pytest.mark.parametrize("starts_together", [True, False])
async def test_every_order_is_fulfilled_once(tmp_path, autojump_clock, starts_together):
    """A child that starts after another has failed might undo its work, so the user must decide."""
    broken = [0, 5, 11]
    DONE.clear()
    BROKEN.update(broken)
    async with cluster(tmp_path, fa.App([fulfill_all, fulfill]), 1) as c:
        run = await c.client(1).start(fulfill_all, starts_together)
        assert await settled(run) is fa.RunStatus.FAILED
        BROKEN.clear()
        if not starts_together:
            with pytest.raises(fa.InvalidInput, match="Retry the child first"):
                await run.fork()
            for order in broken:
                await c.client(1).get_handle(f"order-{order}").fork()
        assert await settled(await run.fork()) is fa.RunStatus.COMPLETED
    assert Counter((action, order) for action in ("charge", "ship") for order in ORDERS) == DONE
