"""Interfaces to the outside world: clock, randomness, disk, network and background work.

The packages below never use the system's clock, randomness, files or sockets directly; the
composition root passes these objects in. ``system.py`` in each layer implements them for real,
``flowactor.simulation`` for simulations.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Protocol, TypeVar

import attrs

from flowactor._support.fast_frozen import fast_frozen

T = TypeVar("T")


class Clock(Protocol):
    """Time, in integer nanoseconds."""

    def now_ns(self) -> int:
        """Return the wall clock since the epoch, for timestamps. It may jump."""

    def monotonic_ns(self) -> int:
        """Return a time that never goes back, from an arbitrary zero, for measuring durations."""

    async def sleep(self, seconds: float) -> None:
        """Sleep like ``trio.sleep``, at a lower cost in a simulation. For loops that run as long as
        the node.
        """


class Entropy(Protocol):
    """The only source of randomness."""

    def token_hex(self, size_bytes: int) -> str:
        """Return a new random identifier of ``2 * size_bytes`` hexadecimal digits."""

    def seed(self) -> int:
        """Return 64 random bits to seed a generator."""


class Worker(Protocol):
    """One background thread (none in a simulation). It runs jobs one after another, in order."""

    def submit(self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Run ``job`` outside the event loop, then call ``done`` on the event loop with its result
        or with the exception that it raised. Never blocks.

        ``done`` gets a copy of the context variables with which the worker was created. So a task
        that it starts belongs to the worker's node, whoever has submitted the job.
        """

    def close(self) -> None:
        """Finish all submitted jobs, then stop. Blocks until then."""


class File(Protocol):
    """The raw bytes of one file. All methods block."""

    def read(self, offset: int, size_bytes: int) -> bytes:
        """Return the bytes at ``offset``; fewer than ``size_bytes`` at the end of the file.

        Raises:
            StorageCorrupt: they cannot be read.
        """

    def write(self, offset: int, data: bytes) -> None:
        """Overwrite or append. The data is durable after the next ``sync``, possibly earlier.

        Raises:
            StorageFull: no space is left. Part of the data may have been written.
            StoragePoisoned: the device has failed.
        """

    def sync(self) -> None:
        """Make the written data and the existence of the file durable.

        Raises:
            StoragePoisoned: the device has failed. A later sync cannot make up for it.
        """

    def truncate(self, size_bytes: int) -> None:
        """Shorten the file. Raises like ``write``."""

    def size_bytes(self) -> int: ...

    def close(self) -> None: ...


class Disk(Protocol):
    """The data directory of one node."""

    def connect(self, name: str, *, readonly: bool = False) -> Any:
        """Open or create the SQLite file ``name`` in the directory, as an ``apsw.Connection``."""

    def open(self, name: str) -> File:
        """Open or create the file ``name`` for raw access. If SQLite has it open too, only
        ``sync`` is allowed, and the file must be closed after the connection.
        """

    def exists(self, name: str) -> bool: ...

    def names(self) -> list[str]:
        """Return the names of all files in the directory, sorted."""

    def map(self, name: str, size_bytes: int) -> memoryview:
        """Return the first ``size_bytes`` of the file ``name`` as memory. Changes outlive the
        process, but maybe not the machine. Nothing else may use the file.

        Raises:
            StorageError: this disk cannot do that now.
        """

    def remove(self, name: str) -> None:
        """Delete the file ``name`` if it exists. After a power failure it may exist again.

        Raises:
            StorageError: it cannot be deleted.
        """

    def space(self) -> tuple[int, int]:
        """Return the free and the total bytes of the disk, or zeros if they are unknown."""

    def exclusive(self) -> bool:
        """Return True if a file can have only one connection, as in the simulator, whose VFS has no
        shared memory.
        """

    def worker(self, name: str) -> Worker:
        """Return a new worker for blocking jobs on this disk."""

    def describe(self) -> str:
        """Return the location, for error messages."""

    def close(self) -> None:
        """Release the directory for other processes. All its files must be closed."""


class Connection(Protocol):
    """A connection to one peer. It delivers whole frames in order, or raises."""

    async def send(self, frame: bytes) -> None:
        """Send one frame.

        Raises:
            WorldError: the connection is lost.
        """

    async def receive(self) -> bytes:
        """Wait for the next frame. Raises like ``send``."""

    async def aclose(self, reason: str = "") -> None:
        """Close the connection. The other side is shown ``reason`` (at most 120 bytes)."""

    @property
    def remote(self) -> str:
        """The address of the other side, for people."""


class Transport(Protocol):
    """The network between nodes."""

    async def dial(self, address: str) -> Connection:
        """Connect to ``HOST:PORT``. Raises ``Unavailable`` or ``Refused``."""

    async def serve(
        self,
        address: str,
        handler: Callable[[Connection], Awaitable[None]],
        *,
        task_status: Any,
    ) -> None:
        """Accept connections forever and handle each in its own task. A failing handler affects
        only its own connection.

        ``task_status.started(address)`` reports the bound address (port 0 picks a free one).
        """


@attrs.frozen
class DerivedTable:
    """A local table that SQL derives from the rows of a ``Table``, in order to index computed
    values or columns of other tables. It is not replicated state. If it changes, rename it.

    A row is derived whenever its source row is written. So it may use other tables only for values
    that are written earlier and never change.

    Attributes:
        columns: the first one is the key, and is also a column of the source.
        query: a ``SELECT`` without ``WHERE`` for these columns.
        when: a column of the source and the rest of a condition for it, such as ``a IS NOT NULL``.
            It chooses the source rows, and must stay true for a row until that is deleted.
        indexes: as for a ``Table``.
    """

    name: str
    columns: tuple[tuple[str, str], ...]
    query: str
    when: str
    indexes: tuple[tuple[str, ...], ...]


@attrs.frozen
class Table:
    """A table of replicated state. The state machine declares it, a store persists it.

    ``key`` and ``columns`` map column names to SQLite types (``INTEGER``, ``TEXT``, ``BLOB``).
    ``indexes`` lists the column tuples to index. For each tuple in ``tallies`` the store keeps the
    number of rows with equal values in these columns (``storage.table_sql``). ``rare`` has names
    and SQL conditions that few rows meet, and the store indexes the keys of those rows as
    ``TABLE_with_NAME``. ``large`` names a column whose values often have kilobytes or more; the
    store chooses a layout that suits such rows.
    """

    name: str
    key: tuple[tuple[str, str], ...]
    columns: tuple[tuple[str, str], ...]
    indexes: tuple[tuple[str, ...], ...] = ()
    tallies: tuple[tuple[str, ...], ...] = ()
    rare: tuple[tuple[str, str], ...] = ()
    large: str = ""
    derived: tuple[DerivedTable, ...] = ()


@fast_frozen
class RowWrite:
    """One changed row of replicated state. ``values`` replaces the value columns; ``None`` deletes
    the row.
    """

    table: str
    key: tuple[Any, ...]
    values: tuple[Any, ...] | None


class RowReader(Protocol):
    """Rows of replicated state as of the last applied entry, whether or not they are on disk
    yet.
    """

    def get(self, table: str, key: Sequence[Any]) -> tuple[Any, ...] | None:
        """Return the value columns of one row."""

    def scan(self, table: str, prefix: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        """Return all rows (key columns, then value columns) whose key starts with ``prefix``, in
        key order.
        """

    def page(
        self, table: str, prefix: Sequence[Any], start: Any, limit: int
    ) -> list[tuple[Any, ...]]:
        """Like ``scan``, but return the first ``limit`` rows whose key column after ``prefix`` is
        ``start`` or higher.
        """

    def candidates(self, prefixes: Mapping[str, tuple[Any, ...]]) -> set[str]:
        """Return the tables that may have a row whose key starts with their prefix. The
        others have none. It costs about as much as one ``scan``.
        """


def merged_page(
    older: Callable[[int], list[tuple[Any, ...]]],
    newer: Iterable[tuple[tuple[Any, ...], tuple[Any, ...] | None]],
    lowest: tuple[Any, ...],
    limit: int,
) -> list[tuple[Any, ...]]:
    """``RowReader.page`` of rows in two layers.

    Args:
        older: returns the page of the lower layer, with the given limit.
        newer: keys and values of all rows that take precedence; None for a deleted row.
        lowest: ``prefix`` and ``start``.
        limit: the number of rows.
    """
    prefix = lowest[:-1]
    width = len(lowest) - 1
    changed = {key: values for key, values in newer if key >= lowest and key[:width] == prefix}
    if not changed:
        return older(limit)
    # ``cut`` is the number of key columns. Each deletion may hide one older row, so fetch that many
    # more rows to fill the page.
    cut = len(next(iter(changed)))
    deleted = list(changed.values()).count(None)
    merged = {row[:cut]: row[cut:] for row in older(limit + deleted)} | changed
    return [(*key, *values) for key, values in sorted(merged.items()) if values is not None][:limit]
