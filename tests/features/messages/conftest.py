"""One node, three nodes, and three nodes with two groups."""

from collections import Counter
from contextlib import asynccontextmanager

import pytest
import trio

from flowactor.placement.operations import ChangeSettings, CreateGroup
from tests.cluster.conftest import _fresh_world
from tests.cluster.harness import TEMPLATES, cluster
from tests.features.messages.family import APP

__all__ = ["_fresh_world"]


async def add_group(c, *, apart=False):
    """Create a second group, if ``apart`` on node 3 and two new ones. Returns once it has half
    of the slots.
    """
    if TEMPLATES:
        pytest.skip("the test creates its own groups")
    await c.client(1).manage(ChangeSettings((("automatic", 0), ("slots_per_move", 128))))
    members = (3, await c.join(APP), await c.join(APP)) if apart else tuple(c.running)
    await trio.sleep(apart)
    await c.client(1).manage(CreateGroup(members))
    controller = c.node(1).controller
    await c.until(
        lambda: Counter(controller.topology.slots)[2] == 512 and not controller.topology.moves
    )


@pytest.fixture
def nodes(tmp_path):
    @asynccontextmanager
    async def start(size=1, groups=1, app=APP, **options):
        async with cluster(tmp_path, app, size, **options) as c:
            if groups > 1:
                await add_group(c)
            yield c

    return start
