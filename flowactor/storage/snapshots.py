"""Copies a group's state while it is in use, so that other nodes can read it in chunks.

SQLite's online backup copies some pages at a time, on the connection that also writes the state. A
flush between two steps also updates the pages that are copied already. So the complete copy is the
state as of the last flush, at exactly one log index.

``VACUUM INTO`` and a backup by a reader affect the latency of commits about equally
(``benchmarks/bench_storage.py``). But they hold a long read transaction, which stalls checkpoints
and compaction, and they need shared memory, which the simulated disk lacks.

A copy is useless after a crash, but it is still written and deleted in synced slices. Otherwise the
kernel would write or discard hundreds of megabytes at once, and syncs of the log would wait for
that: half a second with a state of 1 GB.

A ``Work`` is a generator that runs in the same worker, and lets flushes run whenever it yields.
"""

from collections.abc import Callable
from hashlib import blake2b
from itertools import count
from typing import Any, Final
from zlib import crc32

import apsw

from flowactor._support.disk_reserve import check_reserve
from flowactor._support.lazy_classes import frozen
from flowactor.errors import StorageCorrupt, WorldError
from flowactor.ports import Disk, File, Worker
from flowactor.storage.background_jobs import Slices, Work, ask
from flowactor.storage.faults import KEEP, translated
from flowactor.storage.file_names import remove_database

STEP_PAGES: Final = 256
"""The pages copied in one step (1 MiB). It takes about 1 ms, during which no flush can begin."""
SLICE_BYTES: Final = 1024 * 1024
"""The bytes read in one step, for the same reason."""
STEPS_PER_SYNC: Final = 8
DIGEST_BYTES: Final = 32


@frozen
class Image:
    """Identifies a copy of a state. Copies with equal images have the same bytes.

    Attributes:
        index: the applied index of the state.
        size_bytes: the size of the file.
        digest: the BLAKE2b digest of the file, with ``DIGEST_BYTES``.
    """

    index: int
    size_bytes: int
    digest: bytes


@frozen
class Chunk:
    """Data of a file from ``offset`` on, with its CRC-32. It is empty at the end of the file."""

    offset: int
    data: bytes
    checksum: int


class SnapshotFile:
    """A complete copy. Any number of receivers can read it, each at its own speed, and nothing is
    kept in memory. After a restart ``remove_leftovers`` deletes it.

    Attributes:
        name: the name of the file.
        image: identifies the copy.
    """

    def __init__(self, disk: Disk, name: str, image: Image, file: File, worker: Worker) -> None:
        self.name: Final = name
        self.image: Final = image
        self._disk: Final = disk
        self._file: Final = file
        self._worker: Final = worker
        self._discarded = False

    def read_chunk(
        self, offset: int, bytes_max: int, done: Callable[[Chunk | WorldError], None]
    ) -> None:
        """Read at most ``bytes_max`` from ``offset`` on, then call ``done`` on the event loop."""
        if self._discarded:
            raise AssertionError(f"{self.name} was discarded")
        ask(self._worker, lambda: self._read(offset, bytes_max), done)

    def discard(self) -> None:
        """Delete the copy after all pending reads. Call it before the worker is closed. Repeating
        it has no effect.
        """
        if not self._discarded:
            self._discarded = True
            Slices(self._worker, self._delete(), _ignore).begin()

    def _read(self, offset: int, bytes_max: int) -> Chunk:
        data = self._file.read(offset, bytes_max)
        return Chunk(offset, data, crc32(data))

    def _delete(self) -> Work[None]:
        step_bytes = STEPS_PER_SYNC * SLICE_BYTES
        try:
            for size_bytes in range(self.image.size_bytes - step_bytes, 0, -step_bytes):
                self._file.truncate(size_bytes)
                self._file.sync()
                yield
        finally:
            self._file.close()
            self._disk.remove(self.name)


def copy_state(
    disk: Disk, name: str, source: apsw.Connection, worker: Worker, *, keeps_reserve: bool
) -> Work[SnapshotFile]:
    """Copy the state from the connection that writes it, ``source``, to a new file ``name``. The
    file is deleted after an error. With ``keeps_reserve``, it must not use the disk's reserve.

    Raises:
        StorageFull: there is no space for a copy.
        StorageCorrupt: the state cannot be read.
        StoragePoisoned: the copy cannot be written. The state itself is not affected.
    """
    remove_database(disk, name)
    where = f"{disk.describe()}/{name}"
    file: File | None = None
    try:
        target: apsw.Connection = disk.connect(name)
        try:
            with translated(where, target):
                # The copy need not survive a crash, so SQLite needs no journal and no syncs.
                for pragma in ("locking_mode = EXCLUSIVE", "journal_mode = OFF", "synchronous = 0"):
                    target.execute(f"PRAGMA {pragma}").fetchall()
                with target.backup("main", source, "main") as backup:
                    steps = count(1)
                    page_bytes = source.pragma("page_size")
                    if keeps_reserve:
                        check_reserve(where, disk.space(), source.pragma("page_count") * page_bytes)
                    while not backup.step(STEP_PAGES):
                        if keeps_reserve:  # the node and other copies use up space too
                            check_reserve(where, disk.space(), backup.remaining * page_bytes)
                        if next(steps) % STEPS_PER_SYNC == 0:
                            file = file or disk.open(name)
                            file.sync()
                        yield
                index = applied_index_of(target, where)
        finally:
            target.close()
        file = file or disk.open(name)
        size_bytes = file.size_bytes()
        digest = yield from digest_of(file, size_bytes)
    except BaseException:
        if file is not None:
            file.close()
        remove_database(disk, name)
        raise
    return SnapshotFile(disk, name, Image(index, size_bytes, digest), file, worker)


def digest_of(file: File, size_bytes: int) -> Work[bytes]:
    """The digest of the first ``size_bytes`` of a file."""
    digest = blake2b(digest_size=DIGEST_BYTES)
    for offset in range(0, size_bytes, SLICE_BYTES):
        yield
        digest.update(file.read(offset, min(SLICE_BYTES, size_bytes - offset)))
    return digest.digest()


def applied_index_of(connection: apsw.Connection, where: str) -> int:
    """The applied index of a state file.

    Raises:
        StorageCorrupt: the file does not have one.
    """
    rows: list[Any] = connection.execute("SELECT idx FROM applied_index").fetchall()
    match rows:
        case [(int(index),)]:
            return index
    raise StorageCorrupt(f"{where} does not have an applied index: {KEEP}")


def _ignore(_outcome: object) -> None:
    """Ignore an error: the next start deletes the file."""
