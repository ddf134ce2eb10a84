"""An import puts nothing into the log that the cluster's older nodes could not read."""

import pytest

import flowactor as fa
from flowactor.limits import LEVEL, OLDEST_LEVEL
from tests.cluster.harness import cluster
from tests.cluster.upgrading import upgrade

pytestmark = pytest.mark.long


@fa.step(retry=fa.FAIL_ON_ERROR)
async def pay() -> None:
    raise ConnectionError


@fa.workflow
async def paying() -> None:
    await fa.sleep(0.1)
    await pay()


APP = fa.App([paying])


async def test_a_run_of_a_later_level_is_refused(tmp_path, autojump_clock):
    """A run from before the upgrade can still be imported."""
    async with cluster(tmp_path / "source", APP, 1, level=OLDEST_LEVEL) as c:
        await (await c.client(1).start(paying, id="old")).wait()
        await upgrade(c, 1)
        await (await c.client(1).start(paying, id="new")).wait()
        old, new = [await c.client(1).get_handle(name).export() for name in ("old", "new")]
    async with cluster(tmp_path / "target", APP, 1, level=OLDEST_LEVEL) as c:
        await c.client(1).import_run(old)
        with pytest.raises(fa.Refused, match=f"began at level {LEVEL}"):
            await c.client(1).import_run(new)
