"""One node, three nodes, and three nodes with two groups."""

from collections import Counter
from contextlib import asynccontextmanager

import pytest

from flowactor.placement.operations import CreateGroup
from tests.cluster.conftest import _fresh_world, tmp_path
from tests.cluster.harness import cluster
from tests.messages.family import APP

__all__ = ["_fresh_world", "tmp_path"]


async def add_group(c, *members):
    """Create a second group. Returns once it has half of the slots."""
    await c.client(1).manage(CreateGroup(members or tuple(c.running)))
    steward = c.node(1).steward
    await c.until(lambda: Counter(steward.topology.slots)[2] == 512 and not steward.topology.moves)


@pytest.fixture
def nodes(tmp_path):
    @asynccontextmanager
    async def start(size=1, groups=1, app=APP, **options):
        async with cluster(tmp_path, app, size, **options) as c:
            if groups > 1:
                await add_group(c)
            yield c

    return start
