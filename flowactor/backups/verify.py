"""Verifies a backup by restoring it and examining the result.

It runs SQLite's ``integrity_check`` on each state, and checks that every hash slot has its data in
some group and is served by at most one.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import closing
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.backups.cells import cells_with
from flowactor.backups.manifest import Backup
from flowactor.backups.parts import read_part
from flowactor.backups.restore import Progress, restore_backup
from flowactor.cluster.restoring_copies import copy_name
from flowactor.cluster.stored_group import StoredGroup, open_log
from flowactor.codec.sealing import HEAD, Sealer, envelopes_in
from flowactor.errors import KeyMissing, MalformedDataError, StorageCorrupt, UnsealError
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES, GroupId, Slot
from flowactor.machine.migration.slots import ALL_SLOTS, SlotState
from flowactor.machine.replies import RunStatus
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.ports import Disk
from flowactor.security.keys import KeyRing, Keys
from flowactor.storage.faults import translated
from flowactor.stores import Store

_ANY_ADDRESS: Final = "127.0.0.1:7400"
"""No node is started with the restored directory."""
_COUNTS: Final = f"""SELECT slot, type, status, version = {ACTOR_VERSION}, count(*) FROM runs
    GROUP BY 1, 2, 3, 4"""  # noqa: S608  # a constant


@frozen
class Verified:
    """The content of an intact backup.

    Attributes:
        runs: the number of ``open`` runs, and of closed runs with each status. A restore parks all
            open runs until the new node starts, so parked runs are not counted separately.
        actors: the number of keyed actors.
    """

    runs: dict[str, int]
    actors: int


def verify_backup(
    store: Store, backup: Backup, disk: Disk, progress: Progress | None = None
) -> Verified:
    """Restore a backup into the empty directory ``disk``, and check it. Blocks.

    The restore checks the digests. Then SQLite checks each state, and each hash slot must have
    complete data in some group and be served by at most one.

    Raises:
        StorageCorrupt: the backup is damaged.
        ConfigurationError, StorageError: as ``restore_backup``.
    """
    try:
        restore_backup(
            store,
            backup,
            disk,
            address=_ANY_ADDRESS,
            entropy=_FixedIds(),
            now_ns=backup.time_ns,
            progress=progress,
        )
    except MalformedDataError as error:
        raise _damaged(backup, f"its data cannot be decoded ({error})") from error
    # For each execution group, the state of every hash slot, indexed by the slot's number.
    slots: dict[GroupId, list[SlotState]] = {}
    with closing(open_log(disk)) as log:
        for group in log.groups():
            _check_integrity(backup, disk, group)
            if group != MANAGEMENT_GROUP:
                with closing(StoredGroup(disk, log, group)) as stored:
                    slots[group] = [stored.machine.placement(slot).state for slot in ALL_SLOTS]
    homes = {slot: _home_of(backup, slot, slots) for slot in ALL_SLOTS}
    return _count_runs(disk, slots.keys(), homes)


def _count_runs(disk: Disk, groups: Iterable[GroupId], homes: dict[Slot, GroupId]) -> Verified:
    """Count the user's runs and actors. ``homes`` has the group with each hash slot's data."""
    runs: Counter[str] = Counter()
    actors = 0
    for group in groups:
        for slot, workflow_type, status, is_actor, count in _select(disk, group, _COUNTS):
            if homes[slot] != group or workflow_type in BUILT_IN_TYPES:
                continue  # a slot that is being moved has rows in two groups
            if is_actor:
                actors += count
            else:
                runs["open" if RunStatus(status).is_open else status] += count
    return Verified(dict(sorted(runs.items())), actors)


class _FixedIds:
    """``Entropy`` for a directory that is thrown away."""

    def token_hex(self, size_bytes: int) -> str:
        return "00" * size_bytes

    def seed(self) -> int:
        return 0


def _check_integrity(backup: Backup, disk: Disk, group: GroupId) -> None:
    ((verdict,),) = _select(disk, group, "PRAGMA integrity_check(1)")
    if verdict != "ok":
        raise _damaged(backup, f"the state of group {group} is inconsistent ({verdict})")


def _select(disk: Disk, group: GroupId, sql: str) -> list[Any]:
    """Query the restored state file of a group, and return all rows."""
    name = copy_name(group)
    with translated(f"{disk.describe()}/{name}"), closing(disk.connect(name)) as connection:
        if disk.exclusive():
            connection.execute("PRAGMA locking_mode = EXCLUSIVE").fetchall()
        return list(connection.execute(sql))


def _home_of(backup: Backup, slot: Slot, slots: dict[GroupId, list[SlotState]]) -> GroupId:
    """Return the group that has the current data of a slot."""
    serving = [group for group, states in slots.items() if states[slot] is SlotState.SERVED]
    # In the middle of a move nobody serves the slot, and the group that it leaves has its data.
    leaving = [group for group, states in slots.items() if states[slot] is SlotState.LEAVING]
    if len(serving) > 1:
        raise _damaged(backup, f"groups {serving[0]} and {serving[1]} both serve hash slot {slot}")
    if not serving and not leaving:
        raise _damaged(backup, f"no group has the runs of hash slot {slot}")
    return (serving or leaving)[0]


def _damaged(backup: Backup, problem: str) -> StorageCorrupt:
    return StorageCorrupt(f"the backup {backup.name} is damaged: {problem}. Use another backup")


# -- keys ------------------------------------------------------------------------------------------


def check_keys(store: Store, backups: Iterable[Backup], ring: KeyRing) -> None:
    """Decrypt one value for each key that the backups need. This blocks.

    Raises:
        UnsealError: a key is missing, or the ring has a different key with its id.
    """
    sealer = Sealer(Keys(ring))
    checked: set[tuple[str, bytes]] = set()
    for backup in backups:
        for data in _stored_data(store, backup):
            for key_id, fingerprint, envelope in envelopes_in(data):
                if (key_id, fingerprint) in checked:
                    continue
                try:
                    sealer.check(envelope)
                except UnsealError as error:
                    raise type(error)(f"in the backup {backup.name}, {error}", key_id) from None
                checked.add((key_id, fingerprint))
        # The backup has no value for a key that only the rows in an application's database need.
        for key_id in sorted(set(backup.keys or ()) - ring.secrets.keys()):
            raise KeyMissing(
                f"the backup {backup.name} needs the key {key_id} for rows in your database, but it"
                " is not in the key file: add it with `flowactor keys import`",
                key_id,
            )


def _stored_data(store: Store, backup: Backup) -> Iterator[bytes]:
    """Yield the data that may contain sealed values, which begin with ``HEAD``: all log entries,
    and the SQLite values that have these bytes.
    """
    if backup.keys == ():  # it needs no keys, whereas None means that they are unknown
        return
    for copy in backup.groups:
        for part in copy.entries:  # a part has only whole entries
            yield read_part(store, backup.name, part)
        yield from cells_with(HEAD, store, backup.name, copy)
