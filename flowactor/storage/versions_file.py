"""Stores the version of this data directory, and the latest known versions of the other nodes.

They show whether a directory is an old copy (``cluster/peers/directory_versions.py``). The versions
are written alternately to two blocks in the file, so a torn write leaves the previous ones intact::

    marks    <checksum> <JSON>     ...     | <checksum> <JSON>     ...
             0                               PLACE_BYTES

An unreadable block may have held a version that other nodes know, so its count is not used again.
"""

import json
from collections.abc import Mapping
from typing import Any, Final, Self
from zlib import crc32

from attrs import Factory

from flowactor._support.lazy_classes import frozen
from flowactor.errors import StorageCorrupt
from flowactor.identity import NodeId
from flowactor.ports import Disk
from flowactor.storage.faults import KEEP

VERSIONS_FILE: Final = "marks"
BLOCK_BYTES: Final = 1 << 15
"""Enough for 1000 nodes at a time. Departed nodes are dropped."""
_CHECKSUM_DIGITS: Final = 8
_END: Final = b"\n"


@frozen
class DirectoryVersion:
    """A version of a data directory."""

    count: int
    word: str

    def __str__(self) -> str:
        return f"{self.count}.{self.word}"

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parse the result of ``str``. Returns None if the text is not a version."""
        count, _, word = text.partition(".")
        return cls(int(count), word) if count.isdecimal() and count.isascii() and word else None


@frozen
class KnownVersions:
    """The content of the file.

    ``own`` is the version of this directory, or None before the first version. ``others`` has the
    latest known version of each other node.
    """

    own: DirectoryVersion | None = None
    others: Mapping[NodeId, DirectoryVersion] = Factory(dict)


class VersionsFile:
    """The open file. All methods block.

    Attributes:
        versions: the content of the file.
        next_count: the count for the next version of this directory.

    Raises:
        StorageCorrupt: the file exists, but neither block is readable.
        StorageError: the file cannot be opened.
    """

    def __init__(self, disk: Disk) -> None:
        self._file: Final = disk.open(VERSIONS_FILE)
        blocks = [self._file.read(start, BLOCK_BYTES) for start in (0, BLOCK_BYTES)]
        decoded = [_decoded(block) for block in blocks]
        readable = [each for each in decoded if each is not None]
        # With only the first block written, a torn write is harmless: no other node knows its
        # version.
        if blocks[1] and not readable:
            self._file.close()
            raise StorageCorrupt(f"{disk.describe()}/{VERSIONS_FILE} is damaged: {KEEP}")
        # Each write is numbered, so the block with the higher number has the current versions.
        newest = max(readable, key=lambda each: each[0], default=(0, KnownVersions()))
        self._writes, self.versions = newest
        written_blocks = [block for block in blocks if block]
        unreadable_count = len(written_blocks) - len(readable)
        self.next_count = _count(self.versions) + 1 + unreadable_count
        # The next write goes to the block (0 or 1) that does not have the current versions.
        self._next_block = 1 - decoded.index(newest) if readable else 0

    def write(self, versions: KnownVersions) -> None:
        """Durably replace the versions.

        Raises:
            StorageFull: nothing has changed.
            StoragePoisoned: the device has failed.
        """
        data = _encoded(self._writes + 1, versions)
        if len(data) > BLOCK_BYTES:
            raise AssertionError("more nodes than a cluster has")
        self._file.write(self._next_block * BLOCK_BYTES, data)
        self._file.sync()
        self.versions, self.next_count = versions, max(self.next_count, _count(versions) + 1)
        self._writes, self._next_block = self._writes + 1, 1 - self._next_block

    def close(self) -> None:
        """Close the file."""
        self._file.close()


def _count(versions: KnownVersions) -> int:
    return 0 if versions.own is None else versions.own.count


def _encoded(number: int, versions: KnownVersions) -> bytes:
    """Encode one block. ``number`` counts the writes to the file, and is not a version's count."""
    others = {str(node): str(version) for node, version in sorted(versions.others.items())}
    data = (
        json.dumps({"number": number, "own": str(versions.own or ""), "others": others}).encode()
        + _END
    )
    return b"%08x " % crc32(data) + data


def _decoded(block: bytes) -> tuple[int, KnownVersions] | None:
    """The number of the write and its versions, or None if the block is unreadable."""
    # The line may be followed by the remains of a longer, earlier one.
    line, end, _ = block.partition(_END)
    data = line[_CHECKSUM_DIGITS + 1 :] + end
    if line[:_CHECKSUM_DIGITS] != b"%08x" % crc32(data):
        return None
    content: dict[str, Any] = json.loads(data)
    others = {
        NodeId(int(node)): DirectoryVersion.parse(version)
        for node, version in content["others"].items()
    }
    known = {node: version for node, version in others.items() if version is not None}
    return int(content["number"]), KnownVersions(DirectoryVersion.parse(content["own"]), known)
