"""The marks of data directories, and failures of the disk."""

import pytest

from flowactor.errors import StorageCorrupt, StorageFull
from flowactor.identity import NodeId
from flowactor.storage import DirectoryMark, Marks, MarksFile

PLACES = (0, 1 << 15)


def marked(count, *others):
    return Marks(
        DirectoryMark(count, "ab"), {NodeId(node): DirectoryMark(node, "cd") for node in others}
    )


def reopened(disk):
    file = MarksFile(disk)
    file.close()
    return file


def damage(disk, place):
    file = disk.open("marks")
    file.write(place + 12, b"\xff")
    file.close()


def test_marks_are_kept(disk):
    """The latest marks are found again, even if only those of other nodes have changed."""
    file = MarksFile(disk)
    assert (file.marks, file.next_count) == (Marks(), 1)
    for marks in (marked(1), marked(2), marked(2, 5), marked(2, 5, 6)):
        file.write(marks)
        assert reopened(disk).marks == marks
        assert reopened(disk).next_count == marks.own.count + 1
    file.close()


@pytest.mark.parametrize("place", PLACES)
def test_no_mark_is_used_twice(disk, place):
    """If one of the two places is unreadable, it may have held a mark that others know. So the next
    count is higher.
    """
    file = MarksFile(disk)
    for count in (1, 2, 3, 4):
        file.write(marked(count))
    file.close()
    damage(disk, place)
    assert reopened(disk).next_count > 4


def test_damage_is_reported(disk):
    """Without any mark the node would be taken for an old copy of itself."""
    file = MarksFile(disk)
    for count in (1, 2):
        file.write(marked(count))
    file.close()
    for place in PLACES:
        damage(disk, place)
    with pytest.raises(StorageCorrupt, match="marks is damaged"):
        MarksFile(disk)


def test_torn_first_write_is_ignored(disk):
    """No other node knows a mark that was never synced."""
    file = disk.open("marks")
    file.write(0, b"1234")
    file.close()
    assert reopened(disk).marks == Marks()


def test_full_disk_keeps_the_marks(faulty):
    """Marks that found no space are written later. Until then the previous ones stay."""
    device, disk = faulty
    file = MarksFile(disk)
    file.write(marked(1))
    device.full = "marks"
    with pytest.raises(StorageFull):
        file.write(marked(2))
    assert file.marks == reopened(disk).marks == marked(1)
    device.full = ""
    file.write(marked(2))
    assert reopened(disk).marks == marked(2)
    file.close()
