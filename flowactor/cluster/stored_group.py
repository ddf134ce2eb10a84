"""Reads and changes a group in the data directory of a stopped node, without Raft.

Only a restore may do this. It declares the log committed, so it must be the only log of the group
that is ever used again.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from typing import Any, Final, cast

from attrs import evolve

from flowactor.cluster.group.replicas import machine_factory
from flowactor.cluster.group.state_machine import apply_entry
from flowactor.codec.records import decode, encode
from flowactor.errors import StorageError
from flowactor.identity import GroupId, NodeId
from flowactor.limits import LEVEL
from flowactor.machine import TABLES as EXECUTION_TABLES
from flowactor.machine import Machine
from flowactor.machine.entries import encode_batch
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.restoring import replace_members
from flowactor.placement.state import MANAGEMENT_GROUP, NodeRecord
from flowactor.placement.tables import TABLES as MANAGEMENT_TABLES
from flowactor.ports import Disk
from flowactor.raft import Entry, EntryKind, HardState, LogWrite, Restored
from flowactor.raft.membership import configuration_entry
from flowactor.storage import InlineWorker, LogStore, StateStore

# No node has this id. In a ``HardState``, it means that no vote was cast in the term.
NOBODY: Final = NodeId(0)


def open_log(disk: Disk) -> LogStore:
    """Open the log of a directory, and load the first and last index of each group."""
    log = LogStore.open(disk)
    log.generations()
    return log


def end_of(log: LogStore, group: GroupId) -> Restored:
    """Return the end of a group's log: its hard state, its latest configuration, and its last index
    and term, which are in ``previous_index`` and ``previous_term``.
    """
    return log.recover(group, log.size(group).last_index, cache_bytes_max=0)


@contextmanager
def open_group(disk: Disk, group: GroupId) -> Iterator["StoredGroup"]:
    """Open one group of a directory whose log is not open yet."""
    with closing(open_log(disk)) as log, closing(StoredGroup(disk, log, group)) as stored:
        yield stored


def make_only_member(log: LogStore, group: GroupId, node: NodeId, term: int) -> None:
    """Commit the whole log, and a configuration with ``node`` alone. Repeating this has no effect.

    Args:
        log: the log of the node.
        group: the group.
        node: its new only member.
        term: higher than any term of the old cluster.
    """
    end = end_of(log, group)
    if end.previous_term < term:
        alone = evolve(end.configuration, voters=(node,), learners=(), outgoing=())
        _commit(log, group, configuration_entry(term, end.previous_index + 1, alone))


def _commit(log: LogStore, group: GroupId, entry: Entry) -> None:
    """Append an entry, and mark the log as committed up to that entry."""
    state = HardState(entry.term, NOBODY, entry.index)
    log.persist([(group, LogWrite(1, state, 0, (entry,)))])


def _fail(error: StorageError) -> None:
    raise error


class StoredGroup:
    """The state of a group after its whole log. The state file changes only in ``extend`` and
    ``save``.

    Args:
        restore_term: the term that was given to ``make_only_member``, if it has been called.
        keeps_owners: do not take the runs from their owners, so that they look as in the backup.

    Attributes:
        machine: a ``ManagementMachine`` for the management group, otherwise a ``Machine``.

    Raises:
        StorageError: the directory cannot be read.
    """

    def __init__(
        self,
        disk: Disk,
        log: LogStore,
        group: GroupId,
        restore_term: int = 0,
        *,
        keeps_owners: bool = False,
    ) -> None:
        self._log: Final = log
        self._group: Final = group
        is_management = group == MANAGEMENT_GROUP
        self._state: Final = StateStore(
            disk,
            group,
            MANAGEMENT_TABLES if is_management else EXECUTION_TABLES,
            InlineWorker(),
            on_failure=_fail,
            generation=log.generation(group),
        )
        try:
            unapplied = log.recover(group, self._state.applied_index, cache_bytes_max=0)
            create = ManagementMachine if is_management else machine_factory(unapplied, LEVEL)
            self.machine: Final[Any] = create(self._state)
            for entry in unapplied.entries:
                is_restore = entry.term == restore_term and entry.kind is EntryKind.CONFIGURATION
                if is_management or not is_restore:
                    apply_entry(self.machine, entry, {})
                elif not keeps_owners:
                    cast("Machine", self.machine).restored(entry.index, *decode(entry.data).voters)
        except BaseException:
            self._state.close()
            raise

    def append(self, operations: Iterable[object]) -> None:
        """Commit and apply an entry. Log time stands still, so no timer fires."""
        end = end_of(self._log, self._group)
        batch = encode_batch(self.machine.clock_ns, [encode(each) for each in operations])
        entry = Entry(end.previous_term, end.previous_index + 1, EntryKind.PAYLOAD, batch)
        _commit(self._log, self._group, entry)
        apply_entry(self.machine, entry, {})

    def extend(self, entries: Sequence[Entry]) -> None:
        """Commit and apply the entries that follow the log, and write the rows that they change."""
        last = entries[-1]
        write = LogWrite(1, HardState(last.term, NOBODY, last.index), 0, tuple(entries))
        self._log.persist([(self._group, write)])
        for entry in entries:
            apply_entry(self.machine, entry, {})
        self._state.write(self.machine.take_writes(), last.index)
        self._state.flush()

    def replace_members(
        self, nodes: Iterable[NodeRecord], sources: Mapping[GroupId, NodeId], term: int
    ) -> None:
        """Rewrite the topology of the management group; see ``placement.restoring``."""
        replace_members(self.machine.topology, nodes, sources, term)
        last_index = self._log.size(self._group).last_index
        self.machine.configured(last_index, (sources[MANAGEMENT_GROUP],))  # marks it as changed

    def save(self) -> None:
        """Write the state durably, close it, and delete the log's entries. A new member then gets
        the state as a snapshot, and never computes a different one from the old entries.
        """
        last_index = self._log.size(self._group).last_index
        self._state.write(self.machine.take_writes(), last_index)
        self.close()
        while self._log.compact(self._group, last_index):
            pass  # each call deletes a limited number of entries

    _is_closed = False

    def close(self) -> None:
        """Close the state file, unless ``save`` has closed it."""
        if not self._is_closed:
            self._is_closed = True
            self._state.close()
