"""Makes a backup: has each group copied, cuts all logs at one instant, and stores both.

The cut is consistent because there was a moment at which all logs ended exactly there.
``cluster/api/backup*.py`` are the nodes' side. Everything here runs in the event loop of the
connection, except for the user's progress callback.

1. **Copy.** Each group's leader copies its state file in the background, and keeps its log from
   that index on.
2. **Cut.** The client's node asks all leaders at once to hold. A leader stops appending, and
   reports its term and last index. When all leaders have answered, the node releases them. The
   pause ends by itself after ``BACKUP_PAUSE_SECONDS``.
3. **Confirm.** Each leader checks that its log did not grow until the release, passes a read
   barrier in the same term, and waits until it has applied the index. The management group (group
   0) must name exactly the groups that were cut. Otherwise the cut is repeated with the same
   copies, up to ten times.
4. **Store.** The client reads the entries between each copy and the cut, and then the copies. At
   most 2 MiB of a copy are in flight, and less on a slow link.

The cluster may change or fail in the meantime:

- If a group gets a new leader, the cut goes to that leader. The copy and the entries still come
  from the old one, since both are committed.
- If hash slots are moving, the restored cluster continues the move from its phase at the cut.
- If a group is created, the cut is repeated once the new group has a copy.
- A copy is lost if its node dies or leaves the group, or if its log grows to 16 times the usual
  limit. Before the cut, only that group is copied again. After it, the backup starts again, three
  times at most.
- If a group has no majority, the backup fails after the request timeout, and names the group.
- If a node has no space, the backup fails with ``StorageFull``, and the partial copy is deleted.
- If the client dies, nodes delete its copies after 30 s. A live client renews them every 5 s.
- Overlapping backups have their own copies, up to four per group. One backup's release can spoil
  the other's cut, which is then repeated.
"""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction
from os import PathLike
from random import Random
from typing import Final, TypeVar

import trio
from attrs import Factory, define, evolve

from flowactor.backups.blob_collection import (
    BlobCollector,
    BlobLocations,
    checked_blobs,
    checked_grace,
)
from flowactor.backups.blob_search import blob_ids_of
from flowactor.backups.catalog import beyond_keep, list_backups
from flowactor.backups.manifest import Backup
from flowactor.backups.writer import (
    CLEANUP_SECONDS,
    BackupWriter,
    GroupWriter,
    check_writable,
    checked_keep,
)
from flowactor.client.backups.age import record_backup
from flowactor.client.connection.request_sender import PAUSE_SECONDS_MAX, RequestSender, expect
from flowactor.concurrency import Promise
from flowactor.errors import (
    DeadlineExceeded,
    FlowactorError,
    InvalidInput,
    NotFound,
    Overloaded,
    Unavailable,
)
from flowactor.identity import GroupId, NodeId
from flowactor.limits import (
    BACKUP_CHUNK_BYTES,
    BACKUP_CUTS_MAX,
    BACKUP_IDLE_SECONDS,
    BACKUP_PAUSE_SECONDS,
)
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.ports import Entropy
from flowactor.protocol.backups import (
    BackupRequest,
    Copied,
    CopyData,
    CopyGroup,
    CopyRequest,
    Cut,
    CutGroups,
    DropCopy,
    Entries,
    FindLeader,
    KeepCopy,
    Leader,
    NoCut,
    ReadCopy,
    ReadEntries,
)
from flowactor.protocol.requests import Answer, DescribeCluster
from flowactor.protocol.views import ClusterView
from flowactor.storage import Image
from flowactor.stores import Store, off_loop, open_store

T = TypeVar("T")
Progress = Callable[[int, int], object]
"""Gets the number of bytes stored so far, and the total."""
Finish = Callable[[BackupWriter], Awaitable[Backup]]

STARTS_MAX: Final = 3
"""How often a backup starts from the beginning, if copies are lost while they are being stored."""
WINDOW_CHUNKS_MAX: Final = 8
"""The most chunks that are requested at once. This bounds the memory of the client and the node."""
WINDOW_SECONDS: Final = 0.25
"""If a window of chunks takes longer, the next is smaller. Heartbeats between nodes may have to
wait behind it, and must not be delayed for as long as an election timeout.
"""
_RENEW_SECONDS: Final = BACKUP_IDLE_SECONDS / 6
_WAIT_SECONDS: Final = 1.0
"""How long a node may wait for its copy before it answers, and how long it gets to drop one."""


async def make_backup(
    sender: RequestSender,
    store: Store,
    *,
    keep: int | None,
    entropy: Entropy,
    progress: Progress | None = None,
    blobs: Sequence[Store] = (),
    blob_grace: float | timedelta | None = None,
    dry_run: bool = False,
    take_over_blobs: bool = False,
) -> Backup:
    """Take a backup, and delete obsolete backups and blobs. ``Client.backup`` has the options."""
    keep = checked_keep(keep)
    grace_seconds = checked_grace(blob_grace)
    if take_over_blobs and not blobs:
        raise InvalidInput("taking over blobs needs their location: give blobs= (--blobs) too")
    await check_writable(store)
    finish = partial(_finish, store, keep, lists_blobs=bool(blobs), dry_run=dry_run)
    take = partial(_take, sender, store, entropy, progress, finish)
    if not blobs:
        backup = await take()
        return backup if dry_run else await _recorded(sender, backup)
    view = expect(await sender.send_read(DescribeCluster(), 0), ClusterView)
    collector = BlobCollector(
        store,
        blobs,
        grace_seconds,
        entropy.token_hex(8),
        is_dry_run=dry_run,
        takes_over=take_over_blobs,
        ancestors=[each.cluster for each in view.restores],
    )
    # The collector uses all these stores, so it needs a thread if any of them blocks.
    slowest = max((store, *blobs), key=lambda each: each.blocks)
    try:
        # This must precede the cut, so that no other backup deletes blobs that the cut needs.
        await off_loop(slowest, collector.begin)
        backup = await take()
        backup = backup if dry_run else await _recorded(sender, backup)
        collected = await off_loop(slowest, partial(collector.collect, backup))
    finally:
        collector.is_cancelled = True  # a cancellation does not wait for the thread
        with trio.move_on_after(CLEANUP_SECONDS, shield=True):
            await off_loop(slowest, collector.end)
    warnings = (backup.warning, *(each.warning for each in collected))
    return evolve(backup, collected=collected, warning="; ".join(filter(None, warnings)))


async def _finish(
    store: Store, keep: int | None, writer: BackupWriter, *, lists_blobs: bool, dry_run: bool
) -> Backup:
    """Complete a backup whose parts are written. A dry run leaves it to be discarded."""
    backup = writer.draft()
    if lists_blobs:
        with suppress(FlowactorError):  # the collector tries again, and reports the error
            blob_ids = await off_loop(store, partial(blob_ids_of, store, backup))
            backup = evolve(backup, blob_ids=blob_ids)
    if not dry_run:
        return await writer.commit(keep=keep, blob_ids=backup.blob_ids)
    kept = (await off_loop(store, partial(list_backups, store))).backups
    return evolve(backup, deleted=tuple(beyond_keep(kept, backup, keep) if keep else ()))


async def _take(
    sender: RequestSender,
    store: Store,
    entropy: Entropy,
    progress: Progress | None,
    finish: Finish,
) -> Backup:
    reason = ""
    for _ in range(STARTS_MAX):
        try:
            return await _Attempt(sender, entropy, progress).run(store, finish)
        except _CopyLost as lost:
            reason = str(lost)
    raise Unavailable(
        f"the backup was interrupted {STARTS_MAX} times, most recently because {reason}. Try again"
        " when the cluster is stable"
    )


async def _recorded(sender: RequestSender, backup: Backup) -> Backup:
    """Tell the cluster about a backup, which is complete even if that fails."""
    try:
        await record_backup(sender, backup)
    except FlowactorError as error:
        warning = f"the backup is complete, but the cluster could not record its time: {error}"
        return evolve(backup, warning="; ".join(filter(None, (backup.warning, warning))))
    return backup


class _CopyLost(Exception):
    """A node no longer has its copy, or cannot be reached. A new copy may succeed."""


@define(eq=False)
class _Copy:
    """The copy of one group on one node.

    Attributes:
        key: the fields that identify it in a request: a random id, the group and the node.
        copied: settled when the copy is complete.
        needs_log: the entries that follow the copy have not been read yet.
        is_gone: it was lost or dropped.
    """

    key: tuple[str, GroupId, NodeId]
    copied: Promise[Copied] = Factory(Promise)
    needs_log: bool = True
    is_gone: bool = False


class _Attempt:
    """One attempt to make a backup."""

    _tasks: trio.Nursery

    def __init__(self, sender: RequestSender, entropy: Entropy, progress: Progress | None) -> None:
        self._sender: Final = sender
        self._entropy: Final = entropy
        self._progress: Final = progress
        self._random: Final = Random(entropy.seed())
        self._copies: Final[dict[GroupId, _Copy]] = {}
        self._done_bytes = self._total_bytes = 0
        self._window = 1  # how many chunks are requested at once; see ``WINDOW_SECONDS``

    async def run(self, store: Store, finish: Finish) -> Backup:
        """Make the backup, and drop all copies whatever the outcome."""
        outcome: Promise[Backup] = Promise()
        try:
            async with trio.open_nursery() as self._tasks:
                try:
                    cut, last_indexes = await self._copy_and_cut()
                    outcome.set(await self._store(store, finish, cut, last_indexes))
                except Exception as error:  # noqa: BLE001  # raised below, not in a group
                    outcome.fail(error)
                self._tasks.cancel_scope.cancel()
        finally:
            with trio.move_on_after(_WAIT_SECONDS, shield=True):
                await _gather(partial(self._drop, copy) for copy in self._copies.values())
        return outcome.result()

    # -- copy, cut and confirm --------------------------------------------------------------------

    async def _copy_and_cut(self) -> tuple[Cut, dict[GroupId, int]]:
        """Return the cut and the last index of each group. A failed cut keeps its copies."""
        reason = ""
        for failures in range(BACKUP_CUTS_MAX):
            # Writes get time to catch up, and two backups do not disturb each other's cuts again.
            await trio.sleep(failures * BACKUP_PAUSE_SECONDS * self._random.uniform(1, 2))
            leaders = await self._find_leaders()
            try:
                if missing := self._missing(leaders):
                    await _gather(partial(self._copy, group, leaders[group]) for group in missing)
                    leaders = await self._find_leaders()  # copying may have taken minutes
            except _CopyLost as lost:
                reason = str(lost)
                continue
            if missing := self._missing(leaders):
                reason = f"group {missing[0]} had no copy"
                continue
            answer = await self._read(CutGroups(tuple(leaders), tuple(leaders.values())))
            if not isinstance(answer, NoCut):
                cut = expect(answer, Cut)
                return cut, dict(zip(leaders, cut.indexes, strict=True))
            reason = answer.reason
        raise Unavailable(
            f"the backup found no consistent instant in {BACKUP_CUTS_MAX} attempts ({reason}):"
            " check whether a node is overloaded or its network is slow"
        )

    def _missing(self, groups: Iterable[GroupId]) -> list[GroupId]:
        """The groups that have no complete copy."""
        copies = self._copies
        return [
            group
            for group in groups
            if group not in copies or copies[group].is_gone or not copies[group].copied.done
        ]

    async def _find_leaders(self) -> dict[GroupId, NodeId]:
        management = await self._find_leader(MANAGEMENT_GROUP)
        assert management is not None, "the management group is never removed"
        others = [group for group in management.groups if group != MANAGEMENT_GROUP]
        found = await _gather(partial(self._find_leader, group) for group in others)
        return {leader.group: leader.node for leader in (management, *found) if leader is not None}

    async def _find_leader(self, group: GroupId) -> Leader | None:
        """Return None if the group has just been removed."""
        try:
            return expect(await self._read(FindLeader(group)), Leader)
        except NotFound:
            return None
        except (Unavailable, DeadlineExceeded) as error:
            raise Unavailable(f"cannot back up group {group}: {error}") from None

    async def _copy(self, group: GroupId, node: NodeId) -> None:
        copy = self._copies.get(group)
        if copy is None or copy.is_gone:
            copy = self._copies[group] = _Copy((self._entropy.token_hex(8), group, node))
            self._tasks.start_soon(self._make_and_keep, copy)
        await copy.copied.wait()

    async def _make_and_keep(self, copy: _Copy) -> None:
        """Have a copy made, and keep it from expiring while other groups are copied or stored."""
        try:
            await self._ask(CopyGroup(*copy.key))
            while not copy.is_gone:
                body = KeepCopy(*copy.key, copy.needs_log, round(_WAIT_SECONDS * 1000))
                answer = await self._ask(body, _WAIT_SECONDS)
                if isinstance(answer, Copied):
                    copy.copied.set(answer)  # only the first answer counts
                    await trio.sleep(_RENEW_SECONDS)
        except (_CopyLost, FlowactorError) as error:
            copy.is_gone = True
            copy.copied.fail(error)

    async def _drop(self, copy: _Copy) -> None:
        if not copy.is_gone:
            copy.is_gone = True
            with trio.move_on_after(_WAIT_SECONDS), suppress(FlowactorError):  # or else it expires
                await self._sender.send_read(DropCopy(*copy.key), 0)

    # -- store ------------------------------------------------------------------------------------

    async def _store(
        self, store: Store, finish: Finish, cut: Cut, ends: Mapping[GroupId, int]
    ) -> Backup:
        """Write each group's copy, and its log up to the group's index in ``ends``."""
        copied = {group: self._copies[group].copied.result() for group in ends}
        self._total_bytes = sum(each.size_bytes for each in copied.values())
        self._report(0)
        async with BackupWriter(
            store,
            cluster=cut.cluster,
            origin=cut.origin,
            time_ns=cut.time_ns,
            level=cut.cluster_level,
            token=self._entropy.token_hex(2),
        ) as writer:
            await writer.announce()
            group_writers = {
                group: writer.group(group, each.start) for group, each in copied.items()
            }
            for (
                group,
                group_writer,
            ) in group_writers.items():  # first, because the logs grow until they are read
                await self._store_entries(self._copies[group], ends[group], group_writer)
            for group, group_writer in group_writers.items():
                each = copied[group]
                await self._store_state(self._copies[group], group_writer)
                await group_writer.finish(
                    Image(each.start.index, each.size_bytes, each.digest), ends[group]
                )
                await self._drop(self._copies[group])
            return await finish(writer)

    async def _store_entries(self, copy: _Copy, last: int, part: GroupWriter) -> None:
        first = copy.copied.result().start.index + 1
        while first <= last:
            entries = expect(await self._ask(ReadEntries(*copy.key, first, last)), Entries).entries
            await part.add_entries(entries)
            first += len(entries)
        copy.needs_log = False

    async def _store_state(self, copy: _Copy, part: GroupWriter) -> None:
        offsets = range(0, copy.copied.result().size_bytes, BACKUP_CHUNK_BYTES)
        while offsets:
            window, offsets = offsets[: self._window], offsets[self._window :]
            began = trio.current_time()
            answers = await _gather(partial(self._ask, ReadCopy(*copy.key, at)) for at in window)
            if trio.current_time() - began > WINDOW_SECONDS:
                self._window = max(1, self._window // 2)
            else:
                self._window = min(WINDOW_CHUNKS_MAX, self._window + 1)
            for answer in answers:
                data = expect(answer, CopyData).data
                await part.add_state(data)
                self._report(len(data))

    def _report(self, more_bytes: int) -> None:
        self._done_bytes += more_bytes
        if self._progress is not None:
            self._progress(self._done_bytes, self._total_bytes)

    # -- requests ---------------------------------------------------------------------------------

    async def _ask(self, body: CopyRequest, wait_seconds: float = 0.0) -> Answer:
        """Send a request about a copy. Raises ``_CopyLost`` if the copy is gone or unreachable."""
        try:
            return await self._read(body, wait_seconds)
        except NotFound as error:
            raise _CopyLost(str(error)) from None
        except (Unavailable, DeadlineExceeded) as error:
            where = f"the copy of group {body.group} on node {body.node}"
            raise _CopyLost(f"{where} could not be reached ({error})") from None

    async def _read(self, body: BackupRequest, wait_seconds: float = 0.0) -> Answer:
        """Send a request. A moment of overload does not waste the work done so far."""
        deadline = trio.current_time() + self._sender.timeout
        while True:
            try:
                return await self._sender.send_read(body, wait_seconds)
            except Overloaded:
                if trio.current_time() >= deadline:
                    raise
            await trio.sleep(PAUSE_SECONDS_MAX)


async def _gather(functions: Iterable[Callable[[], Awaitable[T]]]) -> list[T]:
    """Call the functions concurrently. The first error cancels the others, and is raised."""
    results: dict[int, T] = {}
    errors: list[Exception] = []

    async def call(index: int, function: Callable[[], Awaitable[T]]) -> None:
        try:
            results[index] = await function()
        except (_CopyLost, FlowactorError) as error:
            errors.append(error)
            nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for index, function in enumerate(functions):
            nursery.start_soon(call, index, function)
    if errors:
        raise errors[0]
    return [results[index] for index in sorted(results)]


class BackgroundBackup:
    """A backup in a task of its own, so that the caller's thread is free to report its progress.

    A user's callback must not run in the event loop of the connection, which may belong to a node.
    """

    def __init__(
        self,
        url: str | PathLike[str] | Store,
        keep: int | None,
        progress: Progress | None,
        *,
        blobs: BlobLocations,
        blob_grace: float | timedelta | None,
        dry_run: bool,
        take_over_blobs: bool,
    ) -> None:
        given: object = progress  # callers need not respect the annotation
        if given is not None and (not callable(given) or iscoroutinefunction(given)):
            raise InvalidInput(
                f"progress is {progress!r:.80}, but it must be a function that takes two numbers,"
                " defined with def rather than async def"
            )
        self._make: Final = partial(
            make_backup,
            store=open_store(url),
            keep=keep,
            blobs=checked_blobs(blobs),
            blob_grace=blob_grace,
            dry_run=dry_run,
            take_over_blobs=take_over_blobs,
        )
        self._progress: Final = progress
        self._outcome: Final[Promise[Backup]] = Promise()
        self._changed = trio.Event()
        # The latest (stored bytes, total bytes), or None once ``next_report`` has returned them.
        self._unreported: tuple[int, int] | None = None
        self._scope: Final = trio.CancelScope()
        self._token: trio.lowlevel.TrioToken | None = None  # None until the first ``next_report``
        self._is_cancelled = False

    async def next_report(self, sender: RequestSender) -> tuple[int, int] | Backup:
        """Start the backup if necessary. Return its latest progress, or in the end its result."""
        if self._progress is None:
            return await self._make(sender, entropy=sender.entropy)
        if self._token is None:
            self._token = trio.lowlevel.current_trio_token()
            if not self._is_cancelled:
                trio.lowlevel.spawn_system_task(self._run, sender, name="backup")
        while self._unreported is None and not self._outcome.done:
            self._changed = trio.Event()
            await self._changed.wait()
        if self._unreported is None:
            return self._outcome.result()
        report = self._unreported
        self._unreported = None
        return report

    def report(self, done_bytes: int, total_bytes: int) -> None:
        """Call the user's callback."""
        assert self._progress is not None, "without a callback there are no reports"
        self._progress(done_bytes, total_bytes)

    def cancel(self) -> None:
        """Stop the backup unless it has ended. Any thread may call this, and it does not wait."""
        self._is_cancelled = True
        if self._token is not None:
            with suppress(trio.RunFinishedError):
                self._token.run_sync_soon(self._scope.cancel)

    async def _run(self, sender: RequestSender) -> None:
        with self._scope:
            try:
                backup = await self._make(
                    sender, entropy=sender.entropy, progress=self._note_progress
                )
                self._outcome.set(backup)
            except Exception as error:  # noqa: BLE001  # the caller gets it
                self._outcome.fail(error)
        self._changed.set()

    def _note_progress(self, done_bytes: int, total_bytes: int) -> None:
        self._unreported = done_bytes, total_bytes
        self._changed.set()
