"""Simulates a group's stored state, and the transfer of its snapshots, at core depth.

An ``Image`` describes a snapshot by index, size and digest. The sender calls ``copy`` and
``read_chunk``. The receiver calls ``begin`` and ``write_chunk``, which answer with the offset that
it needs next, then ``finish``, and finally ``replace`` to install the rows.

Rows are never serialised. A snapshot is identified by a number in place of its digest. Its chunks
are empty, and a receiver that has all of them looks up the rows by that number. Otherwise transfers
work as in ``storage``: chunks take time, and may be lost, duplicated or resumed.

The log decides when a snapshot counts as installed: ``log.generation`` rises as soon as its record
of the snapshot is durable. The entries before the snapshot are then gone, so the rows must follow
even if the process crashes first. That is why ``CoreStates.crash`` calls ``replace``.
"""

from collections.abc import Callable
from random import Random
from typing import Any, Final
from zlib import crc32

from flowactor.errors import StorageFull, WorldError
from flowactor.simulation.core.heap import Heap
from flowactor.simulation.core.storage import CoreLog, CoreState
from flowactor.storage import Chunk, Image

ROW_BYTES: Final = 100
"""Size of a row in a snapshot."""
READ_NS: Final = 100_000


class SnapshotStore:
    """The rows of every snapshot made during a run, by simulated digest."""

    def __init__(self) -> None:
        self._copies: Final[dict[bytes, CoreState]] = {}

    def keep(self, copy: CoreState) -> bytes:
        """Store the rows and return their digest."""
        digest = len(self._copies).to_bytes(32)
        self._copies[digest] = copy
        return digest

    def find(self, digest: bytes) -> CoreState:
        """The rows of a snapshot."""
        return self._copies[digest]


class CoreCopy:
    """See ``storage_ports.StateCopy``."""

    def __init__(self, image: Image, after: Callable[..., None]) -> None:
        self.image: Final = image
        self._after: Final = after

    def read_chunk(
        self, offset: int, bytes_max: int, done: Callable[[Chunk | WorldError], None]
    ) -> None:
        """See ``Copy``."""
        data = bytes(min(bytes_max, self.image.size_bytes - offset))
        self._after(READ_NS, done, Chunk(offset, data, crc32(data)))


class CoreIncoming:
    """See ``storage_ports.Incoming``. Received chunks outlive the process.

    Attributes:
        image: the snapshot being received.
        whole: True when it is complete and durable.
    """

    def __init__(self, heap: Heap, log: CoreLog, after: Callable[..., None]) -> None:
        self.image: Image | None = None
        self.whole = False
        self._heap: Final = heap
        self._log: Final = log
        self._after: Final = after
        # How many bytes have been received, and how many of them are sure to survive a crash.
        self._offset = 0
        self._synced = 0
        # The time at which the last queued disk job finishes.
        self._busy_ns = 0

    def begin(self, image: Image, done: Callable[[int | WorldError], None]) -> None:
        """See ``Incoming``."""
        self._later(self._begin, image, done)

    def write_chunk(
        self, offset: int, data: bytes, checksum: int, done: Callable[[int | WorldError], None]
    ) -> None:
        """See ``Incoming``."""
        assert crc32(data) == checksum, "messages are never corrupted at core depth"
        self._later(self._write, offset, len(data), done)

    def finish(self, done: Callable[[WorldError | None], None]) -> None:
        """See ``Incoming``."""
        self._later(self._finish, done)

    def crash(self, rng: Random) -> None:
        """Keep a random part of the chunks that were not synced."""
        self._offset = rng.randint(self._synced, self._offset)

    def _later(self, action: Callable[..., None], *arguments: Any) -> None:
        """Queue a job; jobs are done one after another."""
        now_ns = self._heap.now_ns
        self._busy_ns = max(self._busy_ns, now_ns) + self._log.pace.job_ns()
        self._after(self._busy_ns - now_ns, action, *arguments)

    def _begin(self, image: Image, done: Callable[[int | WorldError], None]) -> None:
        if self._log.full:
            done(_no_space())
            return
        # An interrupted transfer of the same snapshot resumes at ``_offset``.
        if image != self.image:
            self.image = image
            self._offset = 0
            self._synced = 0
        self.whole = False
        done(self._offset)

    def _write(self, offset: int, size: int, done: Callable[[int | WorldError], None]) -> None:
        if self._log.full:
            done(_no_space())
            return
        # A chunk that is repeated or out of order is ignored.
        if offset == self._offset:
            self._offset += size
        done(self._offset)

    def _finish(self, done: Callable[[WorldError | None], None]) -> None:
        assert self.image is not None, "begin first"
        assert self._offset == self.image.size_bytes, "finish when everything has arrived"
        self._synced = self._offset
        self.whole = True
        done(None)


class CoreStates:
    """The group state of one machine, with outgoing and incoming snapshots.

    Args:
        heap: schedules completions.
        rng: decides what survives a crash.
        log: knows which snapshot is installed, and how fast the disk is.
        vault: the snapshots of the run.

    Attributes:
        current: the state in use.
        incoming: a snapshot being received.
        brought: called after each completion is reported to the process.
    """

    def __init__(self, heap: Heap, rng: Random, log: CoreLog, vault: SnapshotStore) -> None:
        self.current = CoreState(heap)
        self.incoming: CoreIncoming
        self.brought: Callable[[], None] = _nothing
        self._heap: Final = heap
        self._rng: Final = rng
        self._log: Final = log
        self._vault: Final = vault
        # Counts crashes. Callbacks carry this number, so a dead process's callbacks are dropped.
        self._life = 0
        # The number of the latest request for a copy. Raising it cancels a pending request.
        self._copies = 0
        # The number of snapshots installed here. ``replace`` catches up with the log's number.
        self._generation = 0
        self._expect()

    def _expect(self) -> None:
        """Prepare to receive the next snapshot."""
        self.incoming = CoreIncoming(self._heap, self._log, self._after)

    def _after(self, nanoseconds: int, action: Callable[..., None], *arguments: Any) -> None:
        """Schedule an action. It is dropped if the process dies first, and delayed while the disk
        is stalled.
        """
        self._heap.post(self._heap.now_ns + nanoseconds, self._move, self._life, action, arguments)

    def _move(self, life: int, action: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        """Run an action that is due, as soon as the disk is not stalled."""
        self._log.pace.when_moving(lambda: self._unless_dead(life, action, arguments))

    def _unless_dead(
        self, life: int, action: Callable[..., None], arguments: tuple[Any, ...]
    ) -> None:
        if life == self._life:
            action(*arguments)
            self.brought()

    def copy(self, done: Callable[[CoreCopy], None]) -> None:
        """See ``AppliedStates``."""
        self._copies += 1
        self._after(READ_NS, self._copied, self._copies, done)

    def _copied(self, number: int, done: Callable[[CoreCopy], None]) -> None:
        if number != self._copies:
            return
        rows = self.current.copy()
        size_bytes = ROW_BYTES * max(rows.size, 1)
        image = Image(rows.applied_index, size_bytes, self._vault.keep(rows))
        done(CoreCopy(image, self._after))

    def drop_copy(self) -> None:
        """See ``AppliedStates``."""
        self._copies += 1

    def replace(self) -> None:
        """See ``AppliedStates``. Installs every snapshot that the log has recorded."""
        while self._generation < self._log.generation:
            self._generation += 1
            incoming = self.incoming
            assert incoming.whole, "only complete snapshots are installed"
            assert incoming.image is not None, "only complete snapshots are installed"
            self.current = self._vault.find(incoming.image.digest).copy()
            self._expect()

    def crash(self) -> None:
        """Drop everything that was not stored."""
        self._life += 1
        self.current.crash()
        self.incoming.crash(self._rng)
        self.replace()  # the next process starts with the snapshot that the log has recorded


def _nothing() -> None:
    """Default of ``brought``: no process is running."""


def _no_space() -> StorageFull:
    return StorageFull("no space for the incoming snapshot")
