"""``pytest --groups``: the clusters of the feature tests get three execution groups.

A cluster of three nodes has three groups on all of them. A single node gets two more members, each
the only voter of a group, which start and stop with it like the processes of ``--cores 3``. Moving
slots is slow, so each shape is built once, and the tests start from copies of its files.
"""

import atexit
import shutil
import tempfile
from concurrent.futures import ThreadPoolExecutor
from functools import cache
from pathlib import Path

import trio
from trio.testing import MockClock

import flowactor as fa
from flowactor.placement.operations import ChangeSettings, CreateGroup
from tests.cluster.harness import Cluster, SeededEntropy


async def add_groups(c, *memberships):
    """Create groups, and wait until all have their shares of the slots."""
    await c.client(1).manage(ChangeSettings((("automatic", 0), ("slots_per_move", 1024))))
    for members in memberships:
        await c.client(1).manage(CreateGroup(members))

    def is_done():
        topology = c.node(1).controller.topology
        counts = topology.slot_counts()
        return len(counts) > len(memberships) and min(counts.values()) > 200 and not topology.moves

    await c.until(is_done)
    await trio.sleep(3)


async def _build(folder, size):
    app = fa.App([])
    async with trio.open_nursery() as nursery:
        c = Cluster(nursery, folder, app, size, entropy=SeededEntropy("template"))
        await c.start()
        await c.settle()
        if size == 1:
            await c.client(1).manage(ChangeSettings((("automatic", 0), ("group_size_min", 1))))
            for _ in range(2):
                await c.join(app)
                await trio.sleep(1)
        await add_groups(c, *([(2,), (3,)] if size == 1 else [(1, 2, 3)] * 2))
        await c.stop()


@cache
def template(size):
    """The folder with the data directories of a stopped cluster. Its time is before any test's."""
    folder, clock = Path(tempfile.mkdtemp(prefix="flowactor-")), MockClock(autojump_threshold=0)
    atexit.register(shutil.rmtree, folder)
    clock._virtual_base = -50.0
    with ThreadPoolExecutor(1) as thread:  # the caller's thread has an event loop already
        thread.submit(trio.run, _build, folder, size, clock=clock).result()
    return folder
