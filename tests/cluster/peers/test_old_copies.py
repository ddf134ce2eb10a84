"""A node with an old copy of its data directory is refused, as the copy lacks votes and
acknowledgements.
"""

import shutil
from contextlib import closing, suppress
from itertools import count

import pytest
import trio

import flowactor as fa
from flowactor.cluster.peers.directory_versions import VersionTracker
from flowactor.errors import Refused
from flowactor.limits import DIRECTORY_VERSION_SECONDS
from flowactor.storage import DirectoryVersion, KnownVersions, VersionsFile
from tests.cluster.harness import InlineDisk, cluster


async def work(c, seconds=2 * DIRECTORY_VERSION_SECONDS):
    """Let the cluster acknowledge a write every second."""
    for number in range(round(seconds)):
        await c.client(c.running[0]).variable("x", int).set(number)
        await trio.sleep(1)


def copy(c, number, name):
    """Copy the files of a running node, as a backup does."""
    return shutil.copytree(c.members[number].data, c.members[number].folder / f"{name}-{number}")


async def put_back(c, *copies):
    """Kill nodes and start them with these copies: (number, folder)."""
    numbers = [number for number, _ in copies]
    c.kill(*numbers)
    await c.dead(*numbers)
    for number, folder in copies:
        data = c.members[number].data
        data.rename(data.with_name(f"own-{number}"))
        shutil.copytree(folder, data)
    await c.start(*numbers)


@pytest.mark.long
@pytest.mark.parametrize("number", [1, 3])
async def test_old_copy_is_refused(tmp_path, autojump_clock, number):
    """The node stops with the reason, whether it connects to the others or they connect to it, and
    also at later starts. With its latest directory it is accepted again.
    """
    async with cluster(tmp_path, fa.App([]), 3) as c:
        await c.settle()
        backup = copy(c, number, "backup")
        await work(c)
        await put_back(c, (number, backup))
        for _ in range(2):
            await c.until(lambda: c.members[number].node is None, "it ends")
            assert isinstance(c.members[number].failure, Refused)
            assert "is an old copy of the data directory" in str(c.members[number].failure)
            await c.start(number)
        shutil.rmtree(c.members[number].data)
        c.members[number].data.with_name(f"own-{number}").rename(c.members[number].data)
        await c.start(number)
        await work(c, 1)
        await c.converge()
        assert len(c.running) == 3


@pytest.mark.long
async def test_copies_elect_no_leader(tmp_path, autojump_clock):
    """Two of five nodes come back with old copies, while the only other running node missed an
    acknowledged write. The three are a majority, and none of them has that write.
    """
    async with cluster(tmp_path, fa.App([]), 5) as c:
        await c.settle()
        backups = [(number, copy(c, number, "backup")) for number in (2, 3)]
        await work(c)
        c.kill(4)
        await c.dead(4)
        await c.client(1).variable("x", int).set(77)
        c.kill(1, 5)
        await c.dead(1, 5)
        await put_back(c, *backups)
        await c.start(4)
        await trio.sleep(60)
        assert c.running == [4]
        await c.start(1, 5)
        assert await c.client(1).variable("x", int).get() == 77


@pytest.mark.long
async def test_copies_of_one_moment_are_accepted(tmp_path, autojump_clock):
    """A cluster starts from snapshots of all its machines that were taken at the same time."""
    async with cluster(tmp_path, fa.App([]), 3) as c:
        await c.settle()
        await work(c, 3)
        backups = [(number, copy(c, number, "backup")) for number in (1, 2, 3)]
        await work(c)
        await put_back(c, *backups)
        await c.settle()
        assert await c.client(1).variable("x", int).get() == 2


@pytest.mark.long
async def test_restart_is_not_taken_for_a_copy(tmp_path, autojump_clock):
    """A node is accepted however often it starts, with marks that its peers do not know yet."""
    async with cluster(tmp_path, fa.App([]), 3) as c:
        for _ in range(3):
            await c.settle()
            await work(c, 15)
            c.isolate(2)
            await trio.sleep(2 * DIRECTORY_VERSION_SECONDS)
            c.kill(1, 2, 3)
            await c.dead(1, 2, 3)
            c.heal()
            await c.start(1, 2, 3)
        await c.settle()
        assert len(c.running) == 3


@pytest.mark.long
@pytest.mark.parametrize("number", [1, 3])
async def test_a_late_hello_accuses_nobody(tmp_path, autojump_clock, monkeypatch, number):
    """A healthy node's hellos arrive after its later marks, whichever side connects."""
    async with cluster(tmp_path, fa.App([]), 3) as c:
        await c.settle()
        stale, current = {}, VersionTracker.own.fget
        own = property(lambda marks: stale.get(marks._node) or current(marks))
        monkeypatch.setattr(VersionTracker, "own", own)
        stale[number] = c.node(number)._assembly.membership.directory_versions.own
        await work(c)
        c.isolate(number, silent=False)
        c.heal()
        await trio.sleep(10)
        stale.clear()
        await work(c, 5)
        await c.converge()
        assert len(c.running) == 3
    said = str(c.events)
    assert "from before its disk mark" in said
    assert "old copy" not in said
    assert "taken out" not in said


def pad_versions(folder):
    """Fill the file with departed nodes, so that no further node fits."""
    with closing(InlineDisk(folder)) as disk, closing(VersionsFile(disk)) as file:
        others = dict(file.versions.others)
        with suppress(AssertionError):
            for node in count(1000):
                others[node] = DirectoryVersion(1, "abcdef")
                if len(others) > 1500:
                    file.write(KnownVersions(file.versions.own, dict(others)))
        return len(file.versions.others)


def stored_versions(folder):
    with closing(InlineDisk(folder)) as disk, closing(VersionsFile(disk)) as file:
        return set(file.versions.others)


@pytest.mark.long
async def test_only_departed_nodes_lose_their_versions(tmp_path, autojump_clock):
    """A cluster whose files are full of departed nodes starts and accepts new ones. The version of
    a node that leaves is dropped, and the version of a silent member stays.
    """
    app = fa.App([])
    async with cluster(tmp_path, app, 3) as c:
        await c.stop()
        assert all(pad_versions(member.data) > 1500 for member in c.members.values())
        await c.start()
        await c.settle()
        await c.stop(3)
        for _ in range(2):
            await c.join(app)
        await c.client(1).cluster.remove(5)
        await c.members[5].ended.wait()
        await work(c)
        await c.stop()
        assert stored_versions(c.members[1].data) == {2, 3, 4}
