"""Makes and serves the copies of groups that backups download from this node.

A copy is a file with the state of one group at a committed log index. The node also keeps its log
from that index on. Both stay valid when the node stops leading the group. A backup uses a copy
through these requests:

- ``CopyGroup`` starts to write the file, and ``KeepCopy`` waits until it is complete.
- ``ReadCopy`` downloads the file in chunks, and ``ReadEntries`` the log entries that follow it.
- ``DropCopy`` deletes it. If the client disappears, the copy expires after ``BACKUP_IDLE_SECONDS``.
"""

from collections.abc import Callable
from typing import Any, Final, TypeVar, assert_never

import trio

from flowactor.cluster.group.replicas import Replica
from flowactor.concurrency import Promise
from flowactor.errors import InvalidInput, NotFound, Overloaded, WorldError
from flowactor.identity import GroupId, NodeId
from flowactor.limits import (
    BACKUP_CHUNK_BYTES,
    BACKUP_COPIES_MAX,
    BACKUP_IDLE_SECONDS,
    LOOK_SECONDS,
    RESEND_SECONDS,
)
from flowactor.machine.replies import Done
from flowactor.protocol.backups import (
    Copied,
    CopyData,
    CopyGroup,
    CopyRequest,
    DropCopy,
    Entries,
    KeepCopy,
    ReadCopy,
    ReadEntries,
)
from flowactor.protocol.requests import Answer
from flowactor.raft import Entry, LoadEntries, Snapshot
from flowactor.storage import LogWriter
from flowactor.storage.snapshots import Chunk, SnapshotFile

T = TypeVar("T")


class BackupCopies:
    """Answers the requests about the copies on this node.

    Args:
        node: this node.
        replica: returns its replica of a group, if it has one.
        log: the durable log of all groups.
    """

    def __init__(
        self, node: NodeId, replica: Callable[[GroupId], Replica | None], log: LogWriter
    ) -> None:
        self._node: Final = node
        self._replica: Final = replica
        self._log: Final = log
        self._copies: Final[dict[tuple[str, GroupId], _Copy]] = {}

    async def answer(self, body: CopyRequest) -> Answer:
        """Answer a request. The caller limits the time.

        Raises:
            NotFound: the copy or its log entries are gone, so the backup needs a new copy.
            Overloaded: too many backups are in progress.
            StorageError: the copy cannot be written or read.
        """
        await trio.lowlevel.checkpoint()
        copy = self._copies.get((body.backup, body.group))
        if isinstance(body, CopyGroup):
            if copy is None:
                self._start(body)
            return Done(copy is None)
        if isinstance(body, DropCopy):
            if copy is not None:
                copy.scope.cancel()
            return Done(copy is not None)
        if copy is None:
            raise _lost(self._node, body.group, "it has expired, or the node has restarted")
        copy.renew()
        match body:
            case KeepCopy():
                return await copy.keep(body)
            case ReadEntries():
                return await copy.read_entries(body.first, body.last)
            case ReadCopy():
                return await copy.read_chunk(body.offset)
            case _:
                assert_never(body)

    def _start(self, body: CopyGroup) -> None:
        replica = self._replica(body.group)
        key = (body.backup, body.group)
        if replica is None:
            raise _lost(self._node, body.group, "the node has left the group")
        if sum(group == body.group for _, group in self._copies) >= BACKUP_COPIES_MAX:
            raise Overloaded(
                f"node {self._node} already keeps copies of group {body.group} for"
                f" {BACKUP_COPIES_MAX} backups: wait until one of them has finished"
            )
        copy = self._copies[key] = _Copy(self._node, body.backup, replica, self._log)

        async def run() -> None:
            try:
                await copy.run()
            finally:
                del self._copies[key]

        replica.start_soon(run, name=f"copy of {replica.group.name}")


class _Copy:
    """One copy. It exists while ``run`` is running, which ends with the replica at the latest.

    Attributes:
        scope: cancelling it deletes the copy. Each request moves its deadline.
    """

    def __init__(self, node: NodeId, backup: str, replica: Replica, log: LogWriter) -> None:
        self._node: Final = node
        self._backup: Final = backup
        self._group: Final = replica.group
        self._states: Final = replica.states
        self._log: Final = log
        self._copied: Final[Promise[Copied]] = Promise()
        # None until the file is complete, and again once it is deleted.
        self._file: SnapshotFile | None = None
        self.scope: Final = trio.CancelScope()
        self.renew()

    def renew(self) -> None:
        """Postpone the expiry."""
        self.scope.deadline = trio.current_time() + BACKUP_IDLE_SECONDS

    async def run(self) -> None:
        """Make the copy, and keep it until it is dropped or expires."""
        try:
            with self.scope:
                try:
                    self._copied.set(await self._make())
                except (WorldError, NotFound) as error:
                    self._delete()
                    self._copied.fail(error)
                # A failed copy also stays registered, so that ``keep`` can report its error.
                await trio.sleep_forever()
        finally:
            # This does nothing if the promise is already settled.
            self._copied.fail(self._lost("it was dropped"))
            self._delete()

    async def _make(self) -> Copied:
        group = self._group
        # The state file lags behind the machine in memory, and only the file is copied.
        if group.state.applied_index < group.applied:
            with trio.move_on_after(RESEND_SECONDS):  # an older state only needs more entries
                await group.next_flush()
        store = self._states.current
        made = Promise[SnapshotFile | WorldError]()
        # Hold back log compaction first, so that the entries after the copy stay available.
        group.kept_logs[self._backup] = store.applied_index

        def done(outcome: SnapshotFile | WorldError) -> None:
            if isinstance(outcome, SnapshotFile):
                self._file = outcome
            made.set(outcome)

        cancel = store.snapshot(done, keeps_reserve=True)
        try:
            while not made.done:
                if self._states.current is not store:  # ``done`` will never be called
                    raise self._lost("a snapshot from the leader has replaced its state")
                with trio.move_on_after(RESEND_SECONDS):
                    await made.wait()
        finally:
            cancel()
        image = self._checked(made.result()).image
        start: Snapshot | None = await self._ask(self._log.snapshot_at, group.group, image.index)
        if start is None:
            raise self._lost(_COMPACTED)
        return Copied(start, image.size_bytes, image.digest)

    def _delete(self) -> None:
        self._group.kept_logs.pop(self._backup, None)
        if self._file is not None:
            self._file.discard()
            self._file = None

    async def keep(self, body: KeepCopy) -> Copied | Done:
        """Wait up to ``wait_ms`` for the copy, and describe it. Return ``Done(False)`` if it is not
        complete yet. Stop keeping the log if the backup no longer needs it.
        """
        if not self._copied.done:
            with trio.move_on_after(body.wait_ms / 1000):
                await self._copied.wait()
        if not self._copied.done:
            return Done(False)
        copied = self._copied.result()
        if not body.needs_log:
            self._group.kept_logs.pop(self._backup, None)
        return copied

    async def read_entries(self, first: int, last: int) -> Entries:
        """Read entries once this node has applied them, which proves that they are committed."""
        if not 0 < first <= last:
            raise InvalidInput(f"{first} to {last} is not a range of log entries")
        while self._group.applied < last:  # noqa: ASYNC110  # rare, and not worth a notice
            await trio.sleep(LOOK_SECONDS)
        if self.scope.cancel_called or self._file is None:
            raise self._lost("it was dropped")
        wanted = LoadEntries(self._node, first, last, BACKUP_CHUNK_BYTES)
        entries: tuple[Entry, ...]
        _, entries = await self._ask(self._log.load, self._group.group, wanted)
        if not entries:
            raise self._lost(_COMPACTED)
        return Entries(entries)

    async def read_chunk(self, offset: int) -> CopyData:
        """Read a chunk of the complete copy."""
        file = self._file
        if file is None:
            raise self._lost("it is not complete")
        if not 0 <= offset < file.image.size_bytes:
            raise InvalidInput(f"offset {offset} is outside the copy of {self._group.name}")
        chunk: Chunk = await self._ask(file.read_chunk, offset, BACKUP_CHUNK_BYTES)
        return CopyData(chunk.data)

    async def _ask(self, start: Callable[..., None], *arguments: object) -> Any:
        """Start a disk operation whose last argument is a callback, and wait for its result."""
        outcome: Promise[Any] = Promise()
        start(*arguments, outcome.set)
        return self._checked(await outcome.wait())

    def _checked(self, outcome: T | WorldError) -> T:
        if isinstance(outcome, WorldError):
            text = f"node {self._node} cannot copy {self._group.name} for the backup: {outcome}"
            raise type(outcome)(text)
        return outcome

    def _lost(self, reason: str) -> NotFound:
        return _lost(self._node, self._group.group, reason)


_COMPACTED: Final = "the log entries that follow the copy have been compacted"


def _lost(node: NodeId, group: GroupId, reason: str) -> NotFound:
    return NotFound(f"node {node} has no usable copy of group {group}: {reason}")
