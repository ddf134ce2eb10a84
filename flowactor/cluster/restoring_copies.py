"""Builds the data directory of a new cluster with one node, from a backup's copies of all groups.

Call ``begin_directory``. For each group, write its state to the file ``copy_name`` and call
``add_group``. Then call ``finish_directory``. No node starts with the directory before that.
"""

from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing
from typing import Final

from flowactor.cluster.bootstrap import FROM_BACKUP, NodeIdentity, identity_facts
from flowactor.cluster.restoring_slots import settle_slots
from flowactor.cluster.stored_group import (
    NOBODY,
    StoredGroup,
    end_of,
    make_only_member,
    open_log,
)
from flowactor.errors import ConfigurationError
from flowactor.identity import ClusterId, GroupId, NodeId
from flowactor.placement.restoring import note_restore
from flowactor.placement.state import MANAGEMENT_GROUP, NodeRecord, Topology
from flowactor.ports import Disk
from flowactor.raft import Entry, HardState, LogWrite, Snapshot
from flowactor.raft.log import size_bytes
from flowactor.storage import (
    RESTORING,
    LogStore,
    change_cluster,
    open_identity,
    read_identity,
    remember,
    state_file,
)
from flowactor.transport.addresses import reachable

SLICE_BYTES: Final = 1024 * 1024
"""Entries are applied and their rows are written in slices of this size, to keep memory flat."""


def begin_directory(disk: Disk, now_ns: int) -> None:
    """Mark an unused directory as being restored.

    Raises:
        ConfigurationError: the directory has been used.
    """
    if read_identity(disk) is not None:
        raise ConfigurationError(f"{disk.describe()} is not empty: restore into a new directory")
    # A placeholder identity. The entry ``RESTORING`` in the identity file keeps nodes from starting
    # with this directory.
    nobody = NodeIdentity(ClusterId(""), NOBODY, "", {})
    facts = {**identity_facts(nobody), RESTORING: FROM_BACKUP}
    open_identity(disk, nobody.cluster, nobody.node, now_ns, facts)


def copy_name(group: GroupId) -> str:
    """Return the name of the file that must hold the copy of a group's state."""
    # Generation 1 is the state file after the first snapshot, which ``add_group`` installs.
    return state_file(group, 1)


def add_group(disk: Disk, group: GroupId, snapshot: Snapshot, entries: Iterable[Entry]) -> None:
    """Add a group whose state has been written and synced.

    Args:
        disk: the directory.
        group: the group.
        snapshot: describes the log at the index of the state.
        entries: the committed entries after that index.
    """
    with closing(open_log(disk)) as log:
        state = HardState(snapshot.term, NOBODY, snapshot.index)
        log.persist([(group, LogWrite(1, state, 0, (), snapshot))])
        with closing(StoredGroup(disk, log, group)) as stored:
            for some in _slices(entries):
                stored.extend(some)


def _slices(entries: Iterable[Entry]) -> Iterator[list[Entry]]:
    some: list[Entry] = []
    total_bytes = 0
    for entry in entries:
        some.append(entry)
        total_bytes += size_bytes(entry)
        if total_bytes >= SLICE_BYTES:
            yield some
            some = []
            total_bytes = 0
    if some:
        yield some


def finish_directory(
    disk: Disk,
    *,
    cluster: ClusterId,
    disk_id: str,
    address: str,
    source: tuple[ClusterId, int],
    is_inspection: bool = False,
) -> NodeId:
    """Make a new node the only member of all groups, and return its id.

    Args:
        disk: the directory.
        cluster: the id of the new cluster.
        disk_id: a new random id for the directory.
        address: the ``HOST:PORT`` of the new node.
        source: the cluster that the backup was taken from, and the backup's time.
        is_inspection: the node will only answer reads, and its runs stay as they are.

    Raises:
        ConfigurationError: the address is invalid, or a group with data was not added.
        StorageError: the disk is full or has failed, or a copy is damaged.
    """
    reachable(address)
    with closing(open_log(disk)) as log:
        groups = log.groups()
        _check_added({MANAGEMENT_GROUP}, groups)
        with closing(StoredGroup(disk, log, MANAGEMENT_GROUP)) as management:
            topology: Topology = management.machine.topology
        # The backup needs every group that has hash slots, or takes part in a move of slots.
        moving = (group for move in topology.moves.values() for group in (move.source, move.target))
        _check_added({*topology.slots, *moving}, groups)
        node = NodeId(topology.last_node + 1)
        term = max(end_of(log, group).hard_state.term for group in groups) + 1
        # For each group that still exists, the node that has its data.
        sources = {group: node for group in groups if not topology.has_ended(group)}
        for group in groups:
            if group not in sources:
                log.drop(group)
                continue
            make_only_member(log, group, node, term)
            with closing(StoredGroup(disk, log, group, term, keeps_owners=is_inspection)) as stored:
                if group == MANAGEMENT_GROUP:
                    note_restore(stored.machine.topology, *source)
                    stored.replace_members([NodeRecord(node, disk_id, address)], sources, term)
                stored.save()
        if is_inspection and topology.moves:
            _end_moves(disk, log, sources)
    identity = NodeIdentity(
        cluster, node, disk_id, {node: address}, disks={node: disk_id}, is_inspection=is_inspection
    )
    remember(disk, identity_facts(identity))
    # This atomically removes the ``RESTORING`` flag, so it must be the last write.
    change_cluster(disk, cluster, node, (RESTORING,))
    return node


def _end_moves(disk: Disk, log: LogStore, groups: Iterable[GroupId]) -> None:
    """End the moves in progress, because an inspection could never read their frozen runs."""
    with ExitStack() as stack:
        stored = {
            each: stack.enter_context(closing(StoredGroup(disk, log, each))) for each in groups
        }
        management = stored.pop(MANAGEMENT_GROUP)
        settle_slots(management.machine.topology, stored)
        management.append([])  # marks it as changed
        for each in (*stored.values(), management):
            each.save()


def _check_added(needed: set[GroupId], added: Iterable[GroupId]) -> None:
    if missing := sorted(needed.difference(added)):
        raise ConfigurationError(
            f"the backup has no copy of group {', '.join(map(str, missing))}: use another backup"
        )
