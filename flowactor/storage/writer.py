"""Writes the log in a thread, so that all writes that arrive during one sync share the next one.

The actors of all groups call ``LogWriter.submit`` in the event loop. A worker thread takes
everything that is waiting, and writes it with one transaction and one sync (``log_store``). The
event loop then calls each write's callback, in order. Only after that does Raft acknowledge an
entry, or count this node's copy of it.

A sync blocks, so it needs a thread. One thread with a queue takes 0.4 to 0.75 of the time of a
``to_thread.run_sync`` for each write, and keeps the order. Syncing in the event loop gave no clear
gain.

The path of a request, 9 of 20. Next: ``machine.machine``.
"""

from collections import deque
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Final, Protocol

from attrs import define

from flowactor._support.lazy_classes import frozen
from flowactor.errors import StorageCorrupt, StorageError, StorageFull, StoragePoisoned
from flowactor.identity import GroupId
from flowactor.limits import NANOSECONDS
from flowactor.observability.histogram import FAST_SECONDS, Histogram
from flowactor.ports import Clock, Worker
from flowactor.raft import Configuration, Entry, LoadEntries, LogWrite, Snapshot
from flowactor.storage.background_jobs import Slices, ask
from flowactor.storage.log_store import LogSize, LogStore

_Done = Callable[[], None]
_Loaded = tuple[int, tuple[Entry, ...]]
"""The term of the entry before the first one, and the entries."""


class LoopTurn(AbstractContextManager[None], Protocol):
    """A ``with`` block in which the event loop handles one input. Work that is passed to ``then``
    runs when the outermost block exits, so that all writes of the block share one sync.
    """

    def then(self, work: Callable[[], None]) -> None:
        """Call ``work`` at its end."""


class _NoTurn(nullcontext[None]):
    def then(self, work: Callable[[], None]) -> None:
        work()


@frozen
class LogStatistics:
    """The counters and the state of the log writer.

    Attributes:
        persists: the number of transactions, each with one sync.
        entries, bytes: the number of log entries written, and the size of their data.
        waiting: the number of writes that are not durable yet.
        full: the disk is full, and writes wait for space.
    """

    persists: int
    entries: int
    bytes: int
    waiting: int
    full: bool


@define
class _Persisted:
    """The result of a group commit: the callbacks to call, the (group, index) of installed
    snapshots, and whether a checkpoint is due.
    """

    acknowledgements: list[_Done]
    installed: list[tuple[GroupId, int]]
    checkpoint_due: bool


@define
class _Counters:
    persists: int = 0
    entries: int = 0
    bytes: int = 0


class LogWriter:
    """Writes the log of all groups in a worker, with one transaction and one sync for all waiting
    writes.

    If the disk is full, the writes stay first in the queue, and nothing is acknowledged. So a
    leader with a full disk steps down, as with a stalled one. Every later ``submit`` and ``retry``
    tries again.

    Args:
        store: the log. Nothing else may use it from now on.
        worker: runs the blocking calls.
        clock: measures their duration.
        on_failure: called on the event loop with the error: once when the log fails permanently
            (``StoragePoisoned``, ``StorageCorrupt``), and each time that the disk becomes full
            (``StorageFull``). The original error is the ``__cause__``.
        turn: entered around the acknowledgements of each transaction. Writes begin at its end, so
            messages leave before the sync, and the groups of a turn share it.

    Attributes:
        durations: of the transactions, in seconds.
    """

    def __init__(
        self,
        store: LogStore,
        worker: Worker,
        clock: Clock,
        on_failure: Callable[[StorageError], None],
        turn: LoopTurn | None = None,
    ) -> None:
        self._turn: Final = turn or _NoTurn()
        self._store: Final = store
        self._worker: Final = worker
        self._clock: Final = clock
        self._on_failure: Final = on_failure
        # The event loop fills the deque and the worker empties it, only by atomic operations.
        self._waiting: Final[deque[tuple[GroupId, LogWrite, _Done]]] = deque()
        self._job_queued = False  # the worker has a ``_persist`` job that has not begun yet
        self._checkpoint_queued = False
        self._compacting: Final[dict[GroupId, int]] = {}
        """The groups that are being compacted, and the last index to delete."""
        self._converting: Slices[None] | None = None
        self._unacknowledged = 0  # submitted writes whose ``done`` has not been called
        self._full = False  # a full disk was reported, and no write has succeeded since
        self._failure: StorageError | None = None  # once it is set, nothing more is acknowledged
        self._count: Final = _Counters()
        self.durations: Final = Histogram(FAST_SECONDS)

    def submit(self, group: GroupId, write: LogWrite, done: Callable[[], None]) -> None:
        """Queue ``write``. When it is durable, ``done`` is called on the event loop, in the order
        of the writes.

        Raises:
            StoragePoisoned: the log has failed permanently.
        """
        self._refuse_if_failed()
        self._unacknowledged += 1
        self._waiting.append((group, write, done))
        self._turn.then(self.retry)

    def retry(self) -> None:
        """Start writing the waiting writes. ``submit`` does that itself, so other callers need this
        only after ``StorageFull``.
        """
        # One queued job is enough: when it begins, it takes all waiting writes.
        if not self._job_queued and self._waiting and self._failure is None:
            self._job_queued = True
            self._worker.submit(self._persist, self._persisted)

    def load(
        self,
        group: GroupId,
        request: LoadEntries,
        done: Callable[[_Loaded | StorageError], None],
    ) -> None:
        """Read entries with ``LogStore.read``, then call ``done`` on the event loop.

        Damaged entries are reported only to ``done``, because other groups can continue.

        Raises:
            StoragePoisoned: the log has failed permanently.
        """
        self._ask(
            lambda: self._store.read(group, request.first, request.last, request.bytes_max), done
        )

    def snapshot_at(
        self, group: GroupId, index: int, done: Callable[[Snapshot | StorageError | None], None]
    ) -> None:
        """Call ``LogStore.snapshot_at``, then ``done`` on the event loop. Errors are as for
        ``load``.
        """
        self._ask(lambda: self._store.snapshot_at(group, index), done)

    def found(
        self, group: GroupId, configuration: Configuration, done: Callable[[Any], None]
    ) -> None:
        """Create (found) a group, then call ``done`` on the event loop, with None or the
        ``StorageError`` that was raised.

        Raises:
            StoragePoisoned: the log has failed permanently.
        """
        self._ask(lambda: self._store.found(group, configuration), done)

    def drop(self, group: GroupId, done: Callable[[Any], None]) -> None:
        """Call ``LogStore.drop``, as ``found`` does. Submit no more writes of the group."""
        self._compacting.pop(group, None)
        self._ask(lambda: self._store.drop(group), done)

    def compact(self, group: GroupId, index: int) -> None:
        """Delete a group's entries up to ``index``, which is at most ``StateStore.durable_index``.

        They are deleted in slices, so a write waits for one slice at most. If the disk is full or
        the process ends, the next call continues.

        Raises:
            StoragePoisoned: the log has failed permanently.
        """
        self._refuse_if_failed()
        in_progress = self._compacting.get(group)
        self._compacting[group] = max(index, in_progress or 0)
        if in_progress is None:
            self._compact_slice(group)

    def convert(self, done: Callable[[StorageError | None], None]) -> None:
        """Run ``LogStore.convert`` between the writes, then call ``done`` on the event loop. A full
        disk is reported only to ``done``, because the log can continue as it is.
        """

        def finished(outcome: StorageError | None) -> None:
            if outcome is not None and not isinstance(outcome, StorageFull):
                self._failed(outcome)
            done(outcome)

        self._converting = Slices(self._worker, self._store.convert(), finished)
        self._converting.begin()

    def size(self, group: GroupId) -> LogSize:
        """The size of a group's log, including durable writes that are not acknowledged yet."""
        return self._store.size(group)

    def statistics(self) -> LogStatistics:
        """Counters and durations of all writes so far."""
        count = self._count
        return LogStatistics(
            persists=count.persists,
            entries=count.entries,
            bytes=count.bytes,
            waiting=self._unacknowledged,
            full=self._full,
        )

    def close(self) -> None:
        """Finish and acknowledge all waiting writes, then close the worker and the store. Blocks.

        A full disk is reported to ``on_failure`` and raises nothing. Writes that found no space
        were not acknowledged.

        Raises:
            StoragePoisoned: the last sync failed. All acknowledged writes are durable.
        """
        if self._converting is not None:
            self._converting.cancel()  # otherwise closing the worker would wait for all of it
        self._worker.close()
        try:
            self._store.close()
        except StorageFull as error:
            self._failed(error)

    # -- in the worker ----------------------------------------------------------------------------

    def _persist(self) -> _Persisted:
        """Write all waiting writes in one transaction. If the disk is full, put them back."""
        # Clear the flag before emptying the queue: a ``submit`` that still sees it set has added
        # its write already, and this job takes it.
        self._job_queued = False
        batch = []
        writes = []
        outcome = _Persisted(acknowledgements=[], installed=[], checkpoint_due=False)
        for _ in range(len(self._waiting)):
            waiting = self._waiting.popleft()
            group, write, done = waiting
            batch.append(waiting)
            writes.append((group, write))
        if not batch:
            return outcome
        begun = self._clock.monotonic_ns()
        try:
            self._store.persist(writes)
        except StorageFull:
            self._waiting.extendleft(reversed(batch))
            raise
        count = self._count
        self.durations.add((self._clock.monotonic_ns() - begun) / NANOSECONDS)
        count.persists += 1
        for group, write, done in batch:
            outcome.acknowledgements.append(done)
            count.entries += len(write.entries)
            for entry in write.entries:
                count.bytes += len(entry.data)
            if write.snapshot:
                outcome.installed.append((group, write.snapshot.index))
        outcome.checkpoint_due = self._store.checkpoint_due()
        return outcome

    def _compact_step(self, group: GroupId, index: int) -> tuple[bool, bool]:
        """Delete a slice. Returns whether there is more to delete, and if a checkpoint is due."""
        return self._store.compact(group, index), self._store.checkpoint_due()

    # -- on the event loop ------------------------------------------------------------------------

    def _persisted(self, outcome: _Persisted | BaseException) -> None:
        """Acknowledge the writes of a transaction, and start any maintenance that is now due."""
        if isinstance(outcome, BaseException):
            self._failed(outcome)
            return
        if self._failure is not None:
            return
        if outcome.acknowledgements:
            self._full = False
            self._unacknowledged -= len(outcome.acknowledgements)
            with self._turn:
                for done in outcome.acknowledgements:
                    done()
        # After the acknowledgements, so that they do not wait for a checkpoint or a compaction.
        self._checkpoint_if(outcome.checkpoint_due)
        # Installing a snapshot only marks the replaced entries, so delete their rows now.
        for group, index in outcome.installed:
            self.compact(group, index)

    def _compact_slice(self, group: GroupId) -> None:
        index = self._compacting[group]

        def done(outcome: tuple[bool, bool] | BaseException) -> None:
            self._compacted(group, index, outcome)

        self._worker.submit(lambda: self._compact_step(group, index), done)

    def _compacted(
        self, group: GroupId, index: int, outcome: tuple[bool, bool] | BaseException
    ) -> None:
        """Queue the next slice of a compaction, if any. While the last slice ran, the group may
        have been dropped, or ``compact`` may have been called with a higher index.
        """
        if isinstance(outcome, BaseException):
            self._compacting.pop(group, None)
            self._failed(outcome)
            return
        more, checkpoint_due = outcome
        self._checkpoint_if(checkpoint_due)
        if group not in self._compacting or self._failure is not None:
            return
        if more or self._compacting[group] > index:
            self._compact_slice(group)
        else:
            del self._compacting[group]

    def _checkpoint_if(self, due: bool) -> None:
        """Queue a checkpoint, which copies SQLite's WAL to the main file, unless one is queued."""
        if due and not self._checkpoint_queued:
            self._checkpoint_queued = True
            self._worker.submit(self._store.checkpoint, self._checkpointed)

    def _checkpointed(self, outcome: BaseException | None) -> None:
        self._checkpoint_queued = False
        if outcome is not None:
            self._failed(outcome)

    def _ask(self, job: Callable[[], Any], done: Callable[[Any], None]) -> None:
        """Run a job in the worker, and pass its result or storage error to ``done``. Only
        ``StoragePoisoned`` also fails the whole log.
        """
        self._refuse_if_failed()

        def finished(outcome: Any) -> None:
            if isinstance(outcome, StoragePoisoned):
                self._failed(outcome)
            done(outcome)

        ask(self._worker, job, finished)

    def _failed(self, error: BaseException) -> None:
        """Report an error to ``on_failure`` once. Any error other than a full disk is permanent."""
        if self._failure is not None:
            return
        if isinstance(error, StorageFull):
            if not self._full:
                self._full = True
                self._on_failure(error)
            return
        if isinstance(error, StoragePoisoned | StorageCorrupt):
            self._failure = error
        else:
            self._failure = StoragePoisoned(f"the log refused a write: {error}; this is a bug")
            self._failure.__cause__ = error
        self._on_failure(self._failure)

    def _refuse_if_failed(self) -> None:
        if self._failure is not None:
            raise StoragePoisoned(f"the log has failed before: {self._failure}") from self._failure
