"""The storage interface of a group: its log, and the rows of its applied state.

``flowactor.storage`` implements it with SQLite. Simulations that run only the core of a node use
models instead.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from flowactor.errors import StorageError, WorldError
from flowactor.identity import GroupId
from flowactor.ports import RowReader, RowWrite
from flowactor.raft import Entry, LoadEntries, LogWrite, Snapshot
from flowactor.storage import Chunk, Image, LogSize

Defer = Callable[[Callable[[], None]], None]
"""Runs an action in the group's next turn."""


class DurableLog(Protocol):
    """The durable log of all groups. Callbacks run on the event loop."""

    def submit(self, group: GroupId, write: LogWrite, done: Callable[[], None]) -> None:
        """Make ``write`` durable, then call ``done``. Writes of one group keep their order."""

    def load(
        self,
        group: GroupId,
        request: LoadEntries,
        done: Callable[[tuple[int, tuple[Entry, ...]] | StorageError], None],
    ) -> None:
        """Read entries, then call ``done`` with (previous term, entries)."""

    def snapshot_at(
        self, group: GroupId, index: int, done: Callable[[Snapshot | StorageError | None], None]
    ) -> None:
        """Call ``done`` with the Raft snapshot that describes the state at ``index``, or None if
        the log is already compacted beyond it.
        """

    def compact(self, group: GroupId, index: int) -> None:
        """Delete the entries up to ``index``, in the background."""

    def size(self, group: GroupId) -> LogSize:
        """The size of a group's log."""


class AppliedState(RowReader, Protocol):
    """The stored state of one group. It lags behind the log."""

    @property
    def applied_index(self) -> int:
        """The log index of the stored rows."""

    @property
    def durable_index(self) -> int:
        """The index that survives a power failure. The log is needed above it."""

    def write(self, rows: Sequence[RowWrite], applied_index: int) -> None:
        """Take the rows changed up to ``applied_index``. Reads see them at once."""

    def flush(self, done: Callable[[], None]) -> None:
        """Store all rows passed to ``write`` so far, then call ``done``."""

    def checkpoint(self) -> None:
        """Make the stored rows durable in the background, which advances ``durable_index``."""


class StateCopy(Protocol):
    """A complete copy of a state, ready to be sent."""

    @property
    def image(self) -> Image:
        """The index, size and digest of the copy."""

    def read_chunk(
        self, offset: int, bytes_max: int, done: Callable[[Chunk | WorldError], None]
    ) -> None:
        """Read up to ``bytes_max`` bytes at ``offset``, then call ``done`` on the event loop."""


class Incoming(Protocol):
    """A snapshot being received; see ``storage.IncomingSnapshot``."""

    def begin(self, image: Image, done: Callable[[int | WorldError], None]) -> None:
        """Begin or resume this snapshot. ``done`` gets the offset to continue from."""

    def write_chunk(
        self, offset: int, data: bytes, checksum: int, done: Callable[[int | WorldError], None]
    ) -> None:
        """Write a chunk. ``done`` gets the offset of the next one."""

    def finish(self, done: Callable[[WorldError | None], None]) -> None:
        """Verify the complete snapshot and make it durable."""


class AppliedStates(Protocol):
    """The state files of one group: the current state, copies to send, and an incoming snapshot."""

    @property
    def current(self) -> AppliedState:
        """The state in use."""

    def copy(self, done: Callable[[StateCopy | WorldError], None]) -> None:
        """Copy the stored state, then call ``done`` on the event loop. One copy at a time."""

    def drop_copy(self) -> None:
        """Discard the copy, finished or not."""

    def incoming(self) -> Incoming:
        """The file for an incoming snapshot."""

    def replace(self) -> AppliedState:
        """Open the received snapshot as the current state and discard the old one. The caller has
        already made ``LogWrite.snapshot`` durable, which commits this node to it.
        """
