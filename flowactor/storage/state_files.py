"""The state files of one group: the current state, a copy of it, and a state being received.

Copies are Raft snapshots. The sender calls ``copy``, transfers the file, and calls
``drop_copy``. The receiver writes it through ``incoming``, and calls ``replace`` once its log
has durably recorded the snapshot. Each replacement has the next generation number, so the
received file never overwrites the file in use.
"""

from collections.abc import Callable, Sequence
from typing import Final

from flowactor.errors import StorageError, WorldError
from flowactor.identity import GroupId
from flowactor.ports import Disk, Table, Worker
from flowactor.storage.background_jobs import ask
from flowactor.storage.file_names import receipt_file
from flowactor.storage.snapshot_import import IncomingSnapshot
from flowactor.storage.snapshots import SnapshotFile
from flowactor.storage.state_store import StateStore


class StateFiles:
    """The ``StateStore`` of a group. It is replaced when a ``LogWrite.snapshot`` replaces the log.

    Args:
        disk, group, tables, worker, on_failure, read_worker: as for ``StateStore``.
        generation: ``LogStore.generation`` of the group.

    Raises: like ``StateStore``.
    """

    def __init__(
        self,
        disk: Disk,
        group: GroupId,
        tables: Sequence[Table],
        worker: Worker,
        *,
        on_failure: Callable[[StorageError], None],
        generation: int = 0,
        read_worker: Worker | None = None,
    ) -> None:
        self._disk: Final = disk
        self._group: Final = group
        self._tables: Final = tables
        self._worker: Final = worker
        self._read_worker: Final = read_worker
        self._on_failure: Final = on_failure
        self._generation = generation
        self._current = self._open()
        # The finished copy. None if there is no copy, or while it is still being made.
        self._copy: SnapshotFile | None = None
        self._cancel_copy: Callable[[], None] = lambda: None
        self._incoming: IncomingSnapshot | None = None

    def _open(self) -> StateStore:
        return StateStore(
            self._disk,
            self._group,
            self._tables,
            self._worker,
            on_failure=self._on_failure,
            generation=self._generation,
            read_worker=self._read_worker,
        )

    @property
    def current(self) -> StateStore:
        """The current state."""
        return self._current

    # -- a copy -----------------------------------------------------------------------------------

    def copy(self, done: Callable[[SnapshotFile | WorldError], None]) -> None:
        """``StateStore.snapshot``. There can be only one copy until ``drop_copy``."""
        assert self._copy is None, "one copy at a time"

        def made(outcome: SnapshotFile | WorldError) -> None:
            if isinstance(outcome, SnapshotFile):
                self._copy = outcome
            done(outcome)

        self._cancel_copy = self._current.snapshot(made)

    def drop_copy(self) -> None:
        """Delete the copy. If it is still being made, cancel that; ``done`` is not called then."""
        self._cancel_copy()
        if self._copy is not None:
            self._copy.discard()
            self._copy = None

    # -- a state from another node ----------------------------------------------------------------

    def incoming(self) -> IncomingSnapshot:
        """The receiver of the next state."""
        if self._incoming is None:
            self._incoming = IncomingSnapshot(
                self._disk, self._group, self._generation + 1, self._worker
            )
        return self._incoming

    def replace(self) -> StateStore:
        """Switch to the received state, after a durable ``LogWrite.snapshot``. Blocks while the
        state is opened.

        Raises: like ``StateStore``.
        """
        self.drop_copy()
        old_state = self._current
        self._incoming = None  # its ``finish`` has closed its files
        self._generation += 1
        self._current = self._open()
        old_state.discard(_ignore)
        # The receipt lists the received chunks, and was only needed to resume the transfer.
        receipt = receipt_file(self._group, self._generation)
        ask(self._worker, lambda: self._disk.remove(receipt), _ignore)
        return self._current

    # -- the end ----------------------------------------------------------------------------------

    def stop(self) -> None:
        """Cancel long jobs. Call it before the worker is closed."""
        self.drop_copy()
        self._current.cancel_snapshot()

    def close(self) -> None:
        """Close all files. Close the worker before. Raises like ``StateStore.close``."""
        if self._incoming is not None:
            self._incoming.close()
        self._current.close()


def _ignore(_outcome: object) -> None:
    """Ignore an error: the next start deletes the file."""
