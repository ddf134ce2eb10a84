"""What an entry of a log does has not changed since it was written: ``README.md``."""

import tarfile
from contextlib import suppress

import pytest
import trio

import flowactor as fa
from tests.released.applying import check_rows
from tests.released.opening import DATA, unpack
from tests.released.recordings import recording
from tests.released.releases import LATEST_FORMAT
from tests.released.workflows_killed import Ledger, Seating
from tests.released.workflows_v4 import Cart


@pytest.mark.long
@pytest.mark.parametrize(
    "cluster", ["one", *(f"{number}/one" for number in range(2, LATEST_FORMAT + 1))]
)
@pytest.mark.parametrize("group", [0, 1, 2])
def test_the_same_log_leaves_the_same_rows(tmp_path, group, cluster):
    """A whole log, applied from its first entry on by the machine of this version, leaves the very
    rows that were stored then, history and remembered replies included.
    """
    check_rows(unpack(f"{cluster}.tar.xz", tmp_path).directory(1), group, tmp_path / "new")


LINE = fa.Queue("line", concurrency=1)


@recording(fa.App([Cart]), level=4)
async def actor_without_its_code(c):
    await c.client(1).get_actor(Cart, "ann").signal(Cart.think)
    await c.stop()
    await c.start(app=fa.App([]))
    await trio.sleep(30)


@recording(fa.App([Ledger, Seating], queues=[LINE]), level=9)
async def parked_run_that_gets_a_slot(c):
    await c.client(1).start(Ledger.run, id="holder", queue=LINE)
    await c.client(1).start(Seating.run, 1, id="parked", queue=LINE)
    await c.stop()
    await c.start(app=fa.App([Ledger], queues=[LINE]))
    await trio.sleep(30)
    await c.client(1).get_handle("holder").terminate()
    await trio.sleep(3)


@recording(fa.App([]), level=2, size=3)
async def move_to_a_group_without_a_leader(c):
    await c.stop(3)
    with trio.move_on_after(1), suppress(fa.FlowactorError):
        await c.client(1).cluster.create([3])
    with pytest.raises(fa.InvalidInput, match="has no leader"):
        await c.client(1).cluster.move([0], 2)


@pytest.mark.long
@pytest.mark.parametrize("name", sorted(path.name for path in (DATA / "recordings").iterdir()))
def test_the_log_of_a_recording_leaves_the_same_rows(tmp_path, name):
    """The recordings have rare events, such as those above, under the rules of old levels."""
    with tarfile.open(DATA / "recordings" / name) as archive:
        archive.extractall(tmp_path, filter="data")
    for group in (0, 1):
        check_rows(tmp_path / "node-1-life-0", group, tmp_path / "new", entries_min=1)
