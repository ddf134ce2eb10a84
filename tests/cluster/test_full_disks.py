"""A group stops growing before a majority of its disks is full, and can still be cleaned up."""

import re
from pathlib import Path

import pytest
import trio

import flowactor as fa
from flowactor.cluster.runs.pending_proposals import PendingProposals
from flowactor.errors import StorageFull
from flowactor.stores.directory import DirectoryStore
from tests.cluster.harness import InlineDisk, cluster
from tests.features.problems import found, restart

GIB = 2**30
BEGUN: list[int] = []


@fa.step
async def write_line(number: int) -> None:
    BEGUN.append(number)
    await trio.sleep(1)


@fa.workflow
async def write_lines(count: int) -> None:
    for number in range(count):
        await write_line(number)


@fa.step
async def write_file() -> None:
    BEGUN.append(0)
    if len(BEGUN) == 1:
        await trio.sleep(5)
        raise OSError("no space left")


@fa.workflow
async def fail_once() -> None:
    await write_file()


@pytest.fixture
def free(monkeypatch):
    """The free bytes of each node's disk."""
    sizes = dict.fromkeys((1, 2, 3), 50 * GIB)

    def space(disk):
        node = re.search(r"\d", Path(disk.describe()).name)[0]
        return sizes[int(node)], 100 * GIB

    monkeypatch.setattr(InlineDisk, "space", space)
    BEGUN.clear()
    return sizes


async def test_a_node_warns_stops_and_continues(tmp_path, autojump_clock, free):
    """An open run waits without repeating a step, and finished runs can be deleted meanwhile."""
    async with cluster(tmp_path, fa.App([write_lines]), 1, seconds=1000) as c:
        client, free[1] = c.client(1), 4 * GIB
        assert await found(client) == [("disk_low", "1", 1)]
        await client.execute(write_lines, 0)
        await client.start(write_lines, 3, id="open")
        await c.until(lambda: BEGUN)
        free[1] = GIB // 10
        assert await found(client) == [("disk_low", "1", 1), ("disk_full", "", 1)]
        with pytest.raises(fa.Overloaded, match="disk is nearly full on node 1"):
            await client.start(write_lines, 0)
        assert await client.search("status=completed").delete() == 1
        await restart(c, fa.App([write_lines]))
        await trio.sleep(5)
        assert BEGUN == [0]
        client, free[1] = c.client(1), 50 * GIB
        await client.get_handle("open").result()
        assert (BEGUN, await found(client)) == ([0, 1, 2], [])


async def test_a_recorded_failure_is_not_proposed_again(
    tmp_path, autojump_clock, free, monkeypatch
):
    """Each repetition would be appended to the log, and use up the reserve."""
    async with cluster(tmp_path, fa.App([fail_once]), 1, seconds=1000) as c:
        run = await c.client(1).start(fail_once)
        await c.until(lambda: BEGUN)
        free[1], repeated = GIB // 10, []
        await trio.sleep(10)
        with monkeypatch.context() as patch:
            patch.setattr(PendingProposals, "_send", repeated.append)
            await trio.sleep(10)
        assert (BEGUN, len(repeated)) == ([0], 0)
        free[1] = 50 * GIB
        await run.result()


@pytest.mark.long
@pytest.mark.parametrize("second", ["is full", "is lost"])
async def test_a_majority_with_space_keeps_working(tmp_path, autojump_clock, free, second):
    """Without that majority, even a node with space refuses new work."""
    async with cluster(tmp_path, fa.App([write_lines]), 3, seconds=1000) as c:
        free[1] = GIB // 10
        await c.client(1).execute(write_lines, 3)
        assert await found(c.client(3)) == [("disk_low", "1", 1)]
        if second == "is full":
            free[2] = GIB // 10
        else:
            c.kill(2)
        await trio.sleep(10)
        with pytest.raises(fa.Overloaded, match="disk is nearly full"):
            await c.client(3).variable("count", int).set(1)
        free[1] = 50 * GIB
        await c.client(3).execute(write_lines, 1)


@pytest.mark.long
async def test_a_backup_leaves_the_reserve_free(tmp_path, autojump_clock, free, monkeypatch):
    """That applies to the node's temporary copy, and to the backup's own directory."""
    almost_full = GIB // 4 + 1000
    monkeypatch.setattr(DirectoryStore, "blocks", False)  # simulated time would overtake a thread
    async with cluster(tmp_path, fa.App([write_lines]), 1, seconds=1000) as c:
        free[1] = almost_full
        with pytest.raises(StorageFull, match="256 MiB must stay free"):
            await c.client(1).backup(tmp_path / "backups")
        free[1] = GIB
        await c.client(1).backup(tmp_path / "backups")
        monkeypatch.setattr(DirectoryStore, "space", lambda _: (almost_full, 100 * GIB))
        with pytest.raises(StorageFull, match="backups, but that disk"):
            await c.client(1).backup(tmp_path / "backups")
