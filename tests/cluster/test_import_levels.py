"""An import puts nothing into the log that the cluster's older nodes could not read."""

import pytest
import trio

import flowactor as fa
from flowactor.levels import KEPT_KEYS
from tests.cluster.harness import cluster

pytestmark = pytest.mark.long


@fa.step(retry=fa.RetryPolicy(maximum_attempts=1))
async def pay() -> None:
    raise ConnectionError


@fa.workflow
async def paying() -> None:
    await fa.sleep(0.1)
    await pay()


APP = fa.App([paying])


async def test_a_run_that_has_used_a_later_level_is_refused(tmp_path, autojump_clock):
    """Both runs began before the upgrade, but the retry has a field of the new level."""
    async with cluster(tmp_path / "source", APP, 1, level=KEPT_KEYS - 1) as c:
        await (await c.client(1).start(paying, id="old")).wait()
        await c.stop()
        c.members[1].level = KEPT_KEYS
        await c.start()
        await trio.sleep(3)
        old = c.client(1).get_handle("old")
        retry = await old.fork(id="retry", keys="keep")
        await retry.wait()
        old_history, new_history = await old.export(), await retry.export()
    async with cluster(tmp_path / "target", APP, 1, level=KEPT_KEYS - 1) as c:
        await c.client(1).import_run(old_history)
        with pytest.raises(fa.Refused, match=f"needs level {KEPT_KEYS}"):
            await c.client(1).import_run(new_history)
