"""The checker ``secrecy``: with encryption keys, no marked value is ever stored in plain text.

A workload marks a value by putting ``marker(kind)`` into it. This checker searches raw bytes on
their way to storage. It knows nothing about records or envelopes, so it also finds a value in a
field that the engine has forgotten to encrypt.

It also searches the contents of zlib streams. It sees each log entry when it is appended, each row
at core depth, each write to a file at node depth, and each backup. With ``Sealing(encrypt=False)``
it only counts the markers, which shows that the workload reaches all those media.
"""

import re
import zlib
from collections.abc import Iterable, Iterator
from typing import Final

from flowactor.ports import RowWrite
from flowactor.raft import Entry
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.failure import CheckFailed
from flowactor.stores.store import Store

_MARKER: Final = re.compile(rb"MARKED:([a-z ]+);")
_ZLIB_HEADER: Final = re.compile(rb"\x78[\x01\x5e\x9c\xda]")
_INFLATE_STEP_BYTES: Final = 64
_FILES: Final = {"log": "the log", "state-": "a row", "copy-": "a snapshot"}
"""The contents of each kind of file, by the prefix of its name."""


def marker(kind: str) -> str:
    """The string that marks a value. ``kind`` consists of lower-case letters and spaces."""
    return f"MARKED:{kind};"


def marked_kinds(data: bytes) -> Iterator[str]:
    """The kinds of all markers in ``data``, including those inside zlib streams."""
    for found in _MARKER.finditer(data):
        yield found[1].decode()
    for header in _ZLIB_HEADER.finditer(data):
        yield from marked_kinds(_inflated(data, header.start()))


def _inflated(data: bytes, start: int) -> bytes:
    """Decompress as much as possible, because a page of a file may hold only part of a stream."""
    inflater = zlib.decompressobj()
    parts = []
    for offset in range(start, len(data), _INFLATE_STEP_BYTES):
        try:
            parts.append(inflater.decompress(data[offset : offset + _INFLATE_STEP_BYTES]))
        except zlib.error:
            break
        if inflater.eof:
            break
    return b"".join(parts)


class SecrecyChecker:
    """Searches everything that is stored.

    Args:
        coverage: counts the markers that are found without encryption, as ``KIND in MEDIUM``.
        is_encrypted: whether the nodes have keys. Only then is a marker a violation.
    """

    def __init__(self, coverage: Coverage, *, is_encrypted: bool) -> None:
        self._coverage: Final = coverage
        self._is_encrypted: Final = is_encrypted
        self._searched: Final[set[str]] = set()

    def search(self, data: bytes, medium: str, where: str) -> None:
        """Search bytes that are written to ``medium``, such as ``"the log"``.

        Raises:
            CheckFailed: names the kind of value, the medium, and the details in ``where``.
        """
        for kind in marked_kinds(data):
            if self._is_encrypted:
                raise CheckFailed("secrecy", f"the {kind} is in plain text in {medium} ({where})")
            self._coverage[f"{kind} in {medium}"] += 1

    def search_entries(self, entries: Iterable[Entry], group: int, node: int) -> None:
        """Search entries when they are appended, which includes those that are never committed.
        Raises like ``search``.
        """
        for entry in entries:
            where = f"entry {entry.index} of group {group} on node {node}"
            self.search(entry.data, "the log", where)

    def search_write(self, machine: int, file: str, data: bytes) -> None:
        """Search data that is written to a file. Raises like ``search``."""
        media = (medium for prefix, medium in _FILES.items() if file.startswith(prefix))
        self.search(data, next(media, "a file"), f"{file} on machine {machine}")

    def search_backups(self, store: Store) -> None:
        """Search all objects, even in unfinished backups. Raises like ``search``."""
        for stored in store.list():
            if stored.key not in self._searched:
                self._searched.add(stored.key)
                self.search(b"".join(store.get(stored.key)), "a backup", stored.key)

    def search_rows(self, rows: Iterable[RowWrite], node: int) -> None:
        """Search the keys and values of rows. Raises like ``search``."""
        for row in rows:
            for cell in (*row.key, *(row.values or ())):
                if isinstance(cell, bytes | str):
                    data = cell if isinstance(cell, bytes) else cell.encode()
                    self.search(data, "a row", f"table {row.table} of node {node}")
