"""The file with the marks of this data directory and, as far as known, of the other nodes'.

A mark is a version of a directory: a count that only grows, and a random word. It shows whether a
directory is an old copy (``cluster/peers/disk_marks.py``). The marks are written alternately to two
places in the file, so a torn write leaves the previous ones intact::

    marks    <checksum> <JSON>     ...     | <checksum> <JSON>     ...
             0                               PLACE_BYTES

An unreadable place may have held a mark that other nodes know, so its count is not used again.
"""

import json
from collections.abc import Mapping
from typing import Any, Final, Self
from zlib import crc32

from attrs import Factory, frozen

from flowactor.errors import StorageCorrupt
from flowactor.identity import NodeId
from flowactor.ports import Disk
from flowactor.storage.faults import KEEP

MARKS_FILE: Final = "marks"
PLACE_BYTES: Final = 1 << 15
"""Enough for 1000 nodes."""
_CHECKSUM_DIGITS: Final = 8
_END: Final = b"\n"


@frozen
class DirectoryMark:
    """A version of a data directory."""

    count: int
    word: str

    def __str__(self) -> str:
        return f"{self.count}.{self.word}"

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse the result of ``str``. Returns None if the text is not a mark."""
        count, _, word = text.partition(".")
        return cls(int(count), word) if count.isdecimal() and count.isascii() and word else None


@frozen
class Marks:
    """The content of the file.

    ``own`` is the mark of this directory, or None before the first mark. ``others`` has the
    latest known mark of each other node.
    """

    own: DirectoryMark | None = None
    others: Mapping[NodeId, DirectoryMark] = Factory(dict)


class MarksFile:
    """The open file. All methods block.

    Attributes:
        marks: the content of the file.
        next_count: the count for the next mark of this directory.

    Raises:
        StorageCorrupt: the file exists, but neither place is readable.
        StorageError: the file cannot be opened.
    """

    def __init__(self, disk: Disk) -> None:
        self._file: Final = disk.open(MARKS_FILE)
        places = [self._file.read(start, PLACE_BYTES) for start in (0, PLACE_BYTES)]
        decoded = [_decoded(place) for place in places]
        readable = [each for each in decoded if each is not None]
        # With only the first place written, a torn write is harmless: no other node knows its mark.
        if places[1] and not readable:
            self._file.close()
            raise StorageCorrupt(f"{disk.describe()}/{MARKS_FILE} is damaged: {KEEP}")
        # Each write is numbered, so the place with the higher number has the current marks.
        newest = max(readable, key=lambda each: each[0], default=(0, Marks()))
        self._writes, self.marks = newest
        written_places = [place for place in places if place]
        unreadable_count = len(written_places) - len(readable)
        self.next_count = _count(self.marks) + 1 + unreadable_count
        # The next write goes to the place (0 or 1) that does not have the current marks.
        self._next_place = 1 - decoded.index(newest) if readable else 0

    def write(self, marks: Marks) -> None:
        """Durably replace the marks.

        Raises:
            StorageFull: nothing has changed.
            StoragePoisoned: the device has failed.
        """
        data = _encoded(self._writes + 1, marks)
        if len(data) > PLACE_BYTES:
            raise AssertionError("more nodes than a cluster has")
        self._file.write(self._next_place * PLACE_BYTES, data)
        self._file.sync()
        self.marks, self.next_count = marks, max(self.next_count, _count(marks) + 1)
        self._writes, self._next_place = self._writes + 1, 1 - self._next_place

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def _count(marks: Marks) -> int:
    return 0 if marks.own is None else marks.own.count


def _encoded(number: int, marks: Marks) -> bytes:
    """Encode one place. ``number`` counts the writes to the file, and is not a mark's count."""
    others = {str(node): str(mark) for node, mark in sorted(marks.others.items())}
    data = (
        json.dumps({"number": number, "own": str(marks.own or ""), "others": others}).encode()
        + _END
    )
    return b"%08x " % crc32(data) + data


def _decoded(place: bytes) -> tuple[int, Marks] | None:
    """The number of the write and its marks, or None if the place is unreadable."""
    # The line may be followed by the remains of a longer, earlier one.
    line, end, _ = place.partition(_END)
    data = line[_CHECKSUM_DIGITS + 1 :] + end
    if line[:_CHECKSUM_DIGITS] != b"%08x" % crc32(data):
        return None
    content: dict[str, Any] = json.loads(data)
    others = {
        NodeId(int(node)): DirectoryMark.parse(mark) for node, mark in content["others"].items()
    }
    known = {node: mark for node, mark in others.items() if mark is not None}
    return int(content["number"]), Marks(DirectoryMark.parse(content["own"]), known)
