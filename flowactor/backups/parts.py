"""Splits the data of a backup into parts, and reads them back. Each fits into memory and has its
own digest, so nothing is used before it has been checked.

Parts also avoid multipart uploads, whose remains are invisible in a bucket after a crash.
"""

import hashlib
import struct
from collections.abc import Iterator
from typing import Final

from flowactor.backups.manifest import Part
from flowactor.errors import NotFound, StorageCorrupt
from flowactor.raft import Entry, EntryKind
from flowactor.stores import Store, read_object

PART_BYTES: Final = 8 * 1024 * 1024
"""A part is written once it has this size. It bounds the memory of a backup and of a restore."""

_ENTRY_HEAD: Final = struct.Struct(">QQBI")
"""The term, index, kind and size of an entry. Its data follows."""


def write_part(store: Store, name: str, key: str, data: bytes) -> Part:
    """Store a part of the backup ``name``."""
    store.put(f"{name}/{key}", data)
    return Part(key, len(data), hashlib.sha256(data).hexdigest())


def read_part(store: Store, name: str, part: Part) -> bytes:
    """Return a part of the backup ``name``.

    Raises:
        StorageCorrupt: it is missing or damaged.
    """
    key = f"{name}/{part.key}"
    try:
        data = read_object(store, key)
    except NotFound:
        raise StorageCorrupt(f"{store.where}/{key} is missing: use another backup") from None
    if hashlib.sha256(data).hexdigest() != part.sha256:
        raise StorageCorrupt(
            f"{store.where}/{key} is damaged, because its digest differs from the manifest: use"
            " another backup"
        )
    return data


def encode_entry(entry: Entry) -> bytes:
    """Encode an entry for a part. A part holds only whole entries."""
    return _ENTRY_HEAD.pack(entry.term, entry.index, entry.kind, len(entry.data)) + entry.data


def decode_entries(data: bytes) -> Iterator[Entry]:
    """Yield the entries in a part."""
    offset = 0
    while offset < len(data):
        term, index, kind, size_bytes = _ENTRY_HEAD.unpack_from(data, offset)
        offset += _ENTRY_HEAD.size + size_bytes
        yield Entry(term, index, EntryKind(kind), data[offset - size_bytes : offset])
