"""Receives a group's state from its leader: verifies each chunk, and resumes after a crash.

The data is written directly to the state file of the group's next generation. A *receipt* beside it
identifies the leader's copy and lists the received chunks with their checksums::

    image | chunk: offset, size, CRC-32, check | chunk ...

A resumed transfer reads the chunks back, in order, and continues after the last one that matches
the receipt. So it does not matter in which order a crash lost parts of the two files. The chunks
are also written again, because a failed sync of an earlier process may have left pages in the
kernel's cache that are not on the disk (``open_database.py``).

A power cut costs at most 8 MiB of a transfer. Another leader's copy may order its pages
differently, so its transfer starts from the beginning. No error in a transfer affects the log or
the current state.

The log says which generation is current, so the received file is not used until the log has
recorded the snapshot.
"""

from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from struct import Struct
from typing import Any, Final, TypeVar
from zlib import crc32

from flowactor.errors import MalformedDataError, StorageCorrupt, StoragePoisoned, WorldError
from flowactor.identity import GroupId
from flowactor.ports import Disk, File, Worker
from flowactor.storage.background_jobs import Slices, Work, ask
from flowactor.storage.faults import translated
from flowactor.storage.file_names import receipt_file, remove_database, state_file
from flowactor.storage.open_database import open_database
from flowactor.storage.snapshots import DIGEST_BYTES, Image, applied_index_of, digest_of

SYNC_BYTES: Final = 8 * 1024 * 1024
"""The most that a power cut can lose of a transfer. With a smaller value, most of the time would be
spent on syncs."""

_IMAGE: Final = Struct(f"<QQ{DIGEST_BYTES}s")
"""The *image* identifies the leader's copy by its log index, size and digest."""
_CHUNK: Final = Struct("<QII")
"""The offset, size and CRC-32 of a chunk's data."""
_CHECK: Final = Struct("<I")
"""The CRC-32 that follows each image and chunk record in the receipt."""
_HEADER_BYTES: Final = _IMAGE.size + _CHECK.size
_RECORD_BYTES: Final = _CHUNK.size + _CHECK.size
T = TypeVar("T")


class IncomingSnapshot:
    """A state that is being received. Call its methods on the event loop. Blocking work runs in
    ``worker``, and then ``done`` is called once, on the event loop.

    Call ``begin`` and wait for it. Then call ``write_chunk`` until all data has arrived; there is
    no need to wait between chunks. Then call ``finish`` and wait for it. After that,
    ``LogWrite.snapshot`` makes this the group's state. To start another transfer, call ``begin``
    again when no call is in progress.

    Args:
        disk: the data directory.
        group: the group.
        generation: ``LogStore.generation`` + 1.
        worker: runs blocking work.
    """

    def __init__(self, disk: Disk, group: GroupId, generation: int, worker: Worker) -> None:
        if generation <= 0:
            raise AssertionError("generation 0 began with an empty log")
        self._disk: Final = disk
        self._name: Final = state_file(group, generation)
        self._receipt_name: Final = receipt_file(group, generation)
        self._where: Final = f"{disk.describe()}/{self._name}"
        self._worker: Final = worker
        # Only the worker uses the attributes below. The first three are None before ``begin`` and
        # after ``close``.
        self._image: Image | None = None
        self._state: File | None = None
        self._receipt: File | None = None
        # How many bytes and chunks were accepted, and how many bytes since the last sync.
        self._offset = self._chunks = self._unsynced_bytes = 0
        self._poison: StoragePoisoned | None = None

    def begin(self, image: Image, done: Callable[[int | WorldError], None]) -> None:
        """Begin or resume the transfer of this copy. Data of another copy is deleted. ``done``
        receives the next offset, 0 for a new transfer.

        Errors: ``StorageFull``, ``StoragePoisoned``, ``StorageCorrupt``.
        """
        self._run(self._begin(image), done)

    def write_chunk(
        self, offset: int, data: bytes, checksum: int, done: Callable[[int | WorldError], None]
    ) -> None:
        """Store a chunk with its CRC-32. ``done`` receives the next offset.

        A chunk that is damaged or does not begin at the next offset is ignored. So the sender can
        always continue from the offset in the answer, whatever happened to its chunks.

        Errors: ``StorageFull`` (nothing has changed, and the chunk can be sent again),
        ``StoragePoisoned``.
        """
        self._ask(lambda: self._write(offset, data, checksum), done)

    def finish(self, done: Callable[[WorldError | None], None]) -> None:
        """Make the complete data durable, and verify that it is the announced state.

        Errors: ``MalformedDataError`` (it is another state, and was deleted), ``StorageFull``
        (nothing is lost: call ``begin`` again, which returns the end as the offset),
        ``StoragePoisoned``.
        """
        self._run(self._finish(), done)

    def discard(self, done: Callable[[WorldError | None], None]) -> None:
        """Delete the received data. Do not call it after ``LogWrite.snapshot`` has made this the
        group's state.
        """
        self._ask(self._discard, done)

    def close(self) -> None:
        """Close the files, and keep the data for a later ``begin``. Close the worker before."""
        for file in (self._state, self._receipt):
            if file is not None:
                file.close()
        self._state = self._receipt = self._image = None

    # -- submitting jobs, and their code in the worker --------------------------------------------

    def _run(self, work: Work[T], done: Callable[[Any], None]) -> None:
        """Run a generator in the worker. Other jobs can run whenever it yields."""

        def guarded() -> Work[T]:
            with self._guarded():
                return (yield from work)

        Slices(self._worker, guarded(), done).begin()

    def _ask(self, job: Callable[[], T], done: Callable[[Any], None]) -> None:
        def guarded() -> T:
            with self._guarded():
                return job()

        ask(self._worker, guarded, done)

    @contextmanager
    def _guarded(self) -> Iterator[None]:
        """After a failed sync, refuse all later work."""
        if self._poison is not None:
            raise StoragePoisoned(
                f"{self._where} has failed before: {self._poison}"
            ) from self._poison
        try:
            yield
        except StoragePoisoned as error:
            self._poison = error
            raise

    def _begin(self, image: Image) -> Work[int]:
        self.close()
        self._offset = self._chunks = self._unsynced_bytes = 0
        header = _checked(_IMAGE.pack(image.index, image.size_bytes, image.digest))
        receipt = self._receipt = self._disk.open(self._receipt_name)
        if receipt.read(0, _HEADER_BYTES) == header:
            state = self._state = self._disk.open(self._name)
            yield from self._resume(receipt, state)
        else:
            self._discard()
            receipt = self._receipt = self._disk.open(self._receipt_name)
            self._state = self._disk.open(self._name)
            receipt.write(0, header)
        self._image = image
        return self._offset

    def _resume(self, receipt: File, state: File) -> Work[None]:
        """Advance ``_offset`` over the intact chunks of an earlier transfer, rewriting each."""
        while True:
            record = receipt.read(_HEADER_BYTES + self._chunks * _RECORD_BYTES, _RECORD_BYTES)
            if len(record) < _RECORD_BYTES or _checked(record[: _CHUNK.size]) != record:
                return
            offset, size_bytes, checksum = _CHUNK.unpack(record[: _CHUNK.size])
            data = state.read(offset, size_bytes)
            if offset != self._offset or len(data) < size_bytes or crc32(data) != checksum:
                return
            state.write(offset, data)
            self._count(data)
            yield

    def _write(self, offset: int, data: bytes, checksum: int) -> int:
        image, receipt, state = self._begun()
        fits = offset == self._offset and 0 < len(data) <= image.size_bytes - offset
        if fits and crc32(data) == checksum:
            state.write(offset, data)
            record = _checked(_CHUNK.pack(offset, len(data), checksum))
            receipt.write(_HEADER_BYTES + self._chunks * _RECORD_BYTES, record)
            self._count(data)
            if self._unsynced_bytes >= SYNC_BYTES:
                state.sync()
                receipt.sync()
                self._unsynced_bytes = 0
        return self._offset

    def _begun(self) -> tuple[Image, File, File]:
        image = self._image
        receipt = self._receipt
        state = self._state
        assert image is not None, "begin first"
        assert receipt is not None, "begin first"
        assert state is not None, "begin first"
        return image, receipt, state

    def _count(self, data: bytes) -> None:
        self._offset += len(data)
        self._unsynced_bytes += len(data)
        self._chunks += 1

    def _finish(self) -> Work[None]:
        image, receipt, state = self._begun()
        if self._offset != image.size_bytes:
            raise AssertionError("finish was called before all data had arrived")
        state.sync()
        receipt.sync()
        try:
            yield from self._verify(image, state)
        except MalformedDataError:
            self._discard()
            raise

    def _verify(self, image: Image, state: File) -> Work[None]:
        """Raise ``MalformedDataError`` unless the file has the announced digest, size and index."""
        digest = yield from digest_of(state, image.size_bytes)
        if digest != image.digest or state.size_bytes() != image.size_bytes:
            raise MalformedDataError(f"{self._where} is not the copy that was announced")
        # Close our descriptor first, because closing it later would release SQLite's POSIX locks.
        self.close()
        index = self._read_applied_index()
        if index != image.index:
            raise MalformedDataError(
                f"{self._where} is the state at {index}, but {image.index} was announced"
            )

    def _read_applied_index(self) -> int:
        try:
            with (
                closing(open_database(self._disk, self._name)) as connection,
                translated(self._where),
            ):
                connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
                return applied_index_of(connection, self._where)
        except StorageCorrupt as error:
            raise MalformedDataError(f"{self._where} is not the state of a group") from error

    def _discard(self) -> None:
        self.close()
        self._offset = self._chunks = self._unsynced_bytes = 0
        # The receipt goes first: without it, the state file is deleted at the next start.
        self._disk.remove(self._receipt_name)
        remove_database(self._disk, self._name)


def _checked(data: bytes) -> bytes:
    """Return the data with its CRC-32 appended."""
    return data + _CHECK.pack(crc32(data))
