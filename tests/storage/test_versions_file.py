"""The versions of data directories, and failures of the disk."""

import pytest

from flowactor.errors import StorageCorrupt, StorageFull
from flowactor.identity import NodeId
from flowactor.storage import DirectoryVersion, KnownVersions, VersionsFile

BLOCKS = (0, 1 << 15)


def marked(count, *others):
    return KnownVersions(
        DirectoryVersion(count, "ab"),
        {NodeId(node): DirectoryVersion(node, "cd") for node in others},
    )


def reopened(disk):
    file = VersionsFile(disk)
    file.close()
    return file


def damage(disk, block):
    file = disk.open("marks")
    file.write(block + 12, b"\xff")
    file.close()


def test_versions_are_kept(disk):
    """The latest versions are found again, even if only those of other nodes have changed."""
    file = VersionsFile(disk)
    assert (file.versions, file.next_count) == (KnownVersions(), 1)
    for versions in (marked(1), marked(2), marked(2, 5), marked(2, 5, 6)):
        file.write(versions)
        assert reopened(disk).versions == versions
        assert reopened(disk).next_count == versions.own.count + 1
    file.close()


@pytest.mark.parametrize("block", BLOCKS)
def test_no_version_is_used_twice(disk, block):
    """If one of the two blocks is unreadable, it may have held a mark that others know. So the next
    count is higher.
    """
    file = VersionsFile(disk)
    for count in (1, 2, 3, 4):
        file.write(marked(count))
    file.close()
    damage(disk, block)
    assert reopened(disk).next_count > 4


def test_damage_is_reported(disk):
    """Without any mark the node would be taken for an old copy of itself."""
    file = VersionsFile(disk)
    for count in (1, 2):
        file.write(marked(count))
    file.close()
    for block in BLOCKS:
        damage(disk, block)
    with pytest.raises(StorageCorrupt, match="marks is damaged"):
        VersionsFile(disk)


def test_torn_first_write_is_ignored(disk):
    """No other node knows a mark that was never synced."""
    file = disk.open("marks")
    file.write(0, b"1234")
    file.close()
    assert reopened(disk).versions == KnownVersions()


def test_full_disk_keeps_the_versions(faulty):
    """Versions that found no space are written later. Until then the previous ones stay."""
    device, disk = faulty
    file = VersionsFile(disk)
    file.write(marked(1))
    device.full = "marks"
    with pytest.raises(StorageFull):
        file.write(marked(2))
    assert file.versions == reopened(disk).versions == marked(1)
    device.full = ""
    file.write(marked(2))
    assert reopened(disk).versions == marked(2)
    file.close()
