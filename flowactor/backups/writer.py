"""Writes one backup to a store, without blocking the event loop.

A backup is a folder. For each group, it has a copy of the state file and the log entries from that
copy to the cut. The manifest is written last, and makes the backup complete.

The manifest also lists the encryption keys that the backup needs. They are found by searching for
sealed values, which begin with the bytes ``HEAD`` and name their key. The keys of the rows in an
application's database are found through the variables that its relay keeps for them.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from hashlib import blake2b
from types import TracebackType
from typing import Final, Self, TypeVar

import trio
from attrs import evolve

from flowactor._support.disk_reserve import check_reserve
from flowactor.backups import parts
from flowactor.backups.catalog import delete_backup, prune
from flowactor.backups.cells import cells_in, opened_state, variables_in
from flowactor.backups.manifest import (
    MANIFEST,
    Backup,
    GroupCopy,
    Part,
    backup_name,
    encode_manifest,
    parts_of,
)
from flowactor.codec.sealing import HEAD, key_ids_in
from flowactor.errors import FlowactorError, InvalidInput, Unavailable
from flowactor.identity import ClusterId, GroupId
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.protocol.key_views import NEEDED_KEYS, needed_keys_in
from flowactor.raft import Entry, Snapshot
from flowactor.storage import Image
from flowactor.storage.snapshots import DIGEST_BYTES
from flowactor.stores import Store, off_loop
from flowactor.stores.directory import DirectoryStore

T = TypeVar("T")

CLEANUP_SECONDS: Final = 5.0
"""How long a failed or cancelled backup waits for its parts to be deleted. A store that hangs must
not keep a node from stopping."""
_STARTED: Final = "started"
_PROBE: Final = "flowactor-write-test"
_KEYS_UNKNOWN: Final = (
    "the backup is complete, but the encryption keys that it needs could not be listed: check that"
    " TMPDIR has room for the largest group, and that the backup can be read from the store"
)
_NEEDED: Final = NEEDED_KEYS.encode()
_ENVELOPE_HALVES: Final = (HEAD[:8], HEAD[7:], _NEEDED[:13], _NEEDED[12:])
"""SQLite may split a large value between pages that are not adjacent in the file. Wherever that
splits ``HEAD`` or ``NEEDED_KEYS``, one of these stays whole.
"""


def checked_keep(keep: int | None) -> int | None:
    """Return ``keep``, or raise ``InvalidInput`` unless it is None or a positive integer."""
    if keep is not None and (type(keep) is not int or keep < 1):
        raise InvalidInput(
            f"keep is {keep!r:.40}, but it must be the number of backups to keep, at least 1. Omit"
            " it to keep all backups"
        )
    return keep


async def check_writable(store: Store) -> None:
    """Raise the store's error if it cannot be written to, before the cluster does any work."""

    def probe() -> None:
        store.put(_PROBE, b"")
        with suppress(FlowactorError):  # a backup without ``keep`` needs no right to delete
            store.delete(_PROBE)

    await off_loop(store, probe)


class _Folder:
    """The folder of a backup in progress. Its jobs run one at a time, so that the cleanup comes
    after a job that was abandoned in its thread.
    """

    def __init__(self, store: Store, name: str) -> None:
        self.store: Final = store
        self.name: Final = name
        self.is_complete = False  # the manifest has been written
        self._is_discarded = False
        self._lock: Final = threading.Lock()

    async def run(self, job: Callable[[], T]) -> T:
        def locked() -> T:
            with self._lock:
                if self._is_discarded:
                    raise Unavailable(f"the backup {self.name} was cancelled")
                return job()

        return await off_loop(self.store, locked)

    def discard(self) -> None:
        """Delete the folder, unless its manifest has been written. Pass this to ``run``."""
        self._is_discarded = True
        if not self.is_complete:
            delete_backup(self.store, self.name)


class BackupWriter:
    """An async context manager that writes a backup. If the block ends without a successful
    ``commit``, everything that was written is deleted.

    Args:
        store: where to write.
        cluster, origin, time_ns, level: see ``Backup``.
        token: random hexadecimal digits, which make the name unique.
    """

    def __init__(
        self, store: Store, *, cluster: ClusterId, origin: str, time_ns: int, level: int, token: str
    ) -> None:
        self.name: Final = backup_name(cluster, time_ns, token)
        self._folder: Final = _Folder(store, self.name)
        self._empty: Final = Backup(self.name, cluster, origin, time_ns, level, ())
        self._groups: Final[dict[GroupId, GroupWriter]] = {}

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        if not self._folder.is_complete:
            # If the store fails here too, a later backup deletes the folder.
            with trio.move_on_after(CLEANUP_SECONDS, shield=True), suppress(FlowactorError):
                await self._folder.run(self._folder.discard)

    async def announce(self) -> None:
        """Make the folder visible at once, so that no other backup deletes blobs meanwhile."""
        await self._folder.run(partial(self._folder.store.put, f"{self.name}/{_STARTED}", b""))

    def group(self, group: GroupId, start: Snapshot) -> "GroupWriter":
        """Begin a group whose state was copied at the log position ``start``."""
        if group in self._groups:
            raise AssertionError(f"group {group} is written twice")
        self._groups[group] = GroupWriter(self._folder, group, start)
        return self._groups[group]

    def draft(self) -> Backup:
        """Return the backup whose groups are all finished, without committing it."""
        if MANAGEMENT_GROUP not in self._groups:
            raise AssertionError("a backup needs the management group")
        copies = tuple(writer.copy for _, writer in sorted(self._groups.items()))
        return evolve(self._empty, groups=copies)

    async def commit(
        self, *, keep: int | None = None, blob_ids: tuple[str, ...] | None = None
    ) -> Backup:
        """Write the manifest, and then delete the cluster's backups beyond the newest ``keep``.

        A failure to delete does not fail the backup. It is reported in ``Backup.warning``.
        """
        backup = evolve(self.draft(), blob_ids=blob_ids)
        return await self._folder.run(partial(self._commit, backup, checked_keep(keep)))

    def _commit(self, backup: Backup, keep: int | None) -> Backup:
        store = self._folder.store
        # Another backup deletes this folder if it looks abandoned, so check that it is intact.
        sizes = {found.key: found.size_bytes for found in store.list(self.name)}
        for part in parts_of(backup):
            if sizes.get(f"{self.name}/{part.key}") != part.size_bytes:
                raise Unavailable(
                    f"{store.where}/{self.name}/{part.key} was deleted or changed while the backup"
                    " was being written: try again"
                )
        backup = evolve(backup, keys=self._key_ids())
        store.put(f"{self.name}/{MANIFEST}", encode_manifest(backup))
        self._folder.is_complete = True
        if (started := f"{self.name}/{_STARTED}") in sizes:
            with suppress(FlowactorError):  # a backup without ``keep`` needs no right to delete
                store.delete(started)
        deleted: list[str] = []
        warning = "" if backup.keys is not None else _KEYS_UNKNOWN
        try:
            # ``prune`` is a generator, so the names that it yields before an error are kept.
            deleted.extend(prune(store, backup, keep))
        except FlowactorError as error:
            warning = f"the backup is complete, but older backups could not be deleted: {error}"
        return evolve(backup, deleted=tuple(deleted), warning=warning)

    def _key_ids(self) -> tuple[str, ...] | None:
        try:
            return tuple(
                sorted({key for group in self._groups.values() for key in group.key_ids()})
            )
        except (OSError, FlowactorError):
            return None  # a backup without this list is still better than none


class GroupWriter:
    """Receives the state and the entries of one group. Await each call before the next."""

    def __init__(self, folder: _Folder, group: GroupId, start: Snapshot) -> None:
        self._folder: Final = folder
        self._group: Final = group
        self._start: Final = start
        self._state: Final = _PartWriter(folder, f"group-{group}/state")
        self._entries: Final = _PartWriter(folder, f"group-{group}/entries")
        self._last_index = start.index
        self._copy: GroupCopy | None = None

    @property
    def copy(self) -> GroupCopy:
        """The group's record for the manifest, after ``finish``."""
        assert self._copy is not None, f"group {self._group} is not finished"
        return self._copy

    def key_ids(self) -> Iterator[str]:
        """Yield the ids of the keys that the group's values need, after ``finish``. This blocks. It
        reads the group back from the store, but only if it has seen a trace of an envelope.
        """
        store = self._folder.store
        name = self._folder.name
        if self._entries.may_have_envelopes:
            for part in self.copy.entries:  # a part has only whole entries
                data = parts.read_part(store, name, part)
                yield from key_ids_in(data) | needed_keys_in(data)
        if self._state.may_have_envelopes:
            with opened_state(store, name, self.copy) as state:
                for cell in cells_in(state, HEAD):
                    yield from key_ids_in(cell)
                for variable in variables_in(state, NEEDED_KEYS):
                    yield from needed_keys_in(variable.encode())

    async def add_state(self, data: bytes) -> None:
        """Append the next bytes of the state file."""
        await self._state.add(data)

    async def add_entries(self, entries: Sequence[Entry]) -> None:
        """Append the next log entries after the copy of the state."""
        for entry in entries:
            if entry.index != self._last_index + 1:
                raise AssertionError(f"group {self._group}: a gap in the entries")
            self._last_index = entry.index
        await self._entries.add(b"".join(map(parts.encode_entry, entries)))

    async def finish(self, image: Image, last_index: int) -> None:
        """Write the rest, and check that the state is ``image`` and the entries end at the cut.

        Raises:
            Unavailable: the state was damaged on its way here.
        """
        if image.index != self._start.index:
            raise AssertionError(f"group {self._group}: another copy")
        if last_index != self._last_index:
            raise AssertionError(f"group {self._group}: entries are missing")
        state = await self._state.finish()
        entries = await self._entries.finish()
        if self._state.digest.digest() != image.digest:
            raise Unavailable(
                f"the state of group {self._group} was corrupted in transit from the leader: try"
                " again, and check the leader's disk if this happens again"
            )
        self._copy = GroupCopy(self._group, self._start, last_index, state, entries)


class _PartWriter:
    """Collects data into numbered parts. The data of one ``add`` is never split.

    ``digest`` covers all data written so far, and must use the same hash as the leader's
    ``Image.digest``. ``may_have_envelopes`` is set once a part contains half of ``HEAD``. A false
    alarm only costs a search, but a miss would leave a key out of the manifest.
    """

    def __init__(self, folder: _Folder, stem: str) -> None:
        self.digest: Final = blake2b(digest_size=DIGEST_BYTES)
        self._folder: Final = folder
        self.may_have_envelopes = False
        self._stem: Final = stem
        self._parts: Final[list[Part]] = []
        self._waiting: Final[list[bytes]] = []
        self._waiting_bytes = 0

    async def add(self, data: bytes) -> None:
        self._waiting.append(data)
        self._waiting_bytes += len(data)
        if self._waiting_bytes >= parts.PART_BYTES:
            await self._folder.run(self._write)

    async def finish(self) -> tuple[Part, ...]:
        if self._waiting_bytes:
            await self._folder.run(self._write)
        return tuple(self._parts)

    def _write(self) -> None:
        data = b"".join(self._waiting)
        self._waiting.clear()
        self._waiting_bytes = 0
        self.digest.update(data)
        if not self.may_have_envelopes:
            self.may_have_envelopes = any(half in data for half in _ENVELOPE_HALVES)
        key = f"{self._stem}-{len(self._parts):06}"
        store = self._folder.store
        if isinstance(store, DirectoryStore):  # it may share its disk with a node
            check_reserve(store.where, store.space(), len(data))
        self._parts.append(parts.write_part(store, self._folder.name, key, data))
