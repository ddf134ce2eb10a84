"""Applies the log in a node's directory to a state, entry by entry, without running a node."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from flowactor.cluster.group.replicas import machine_factory
from flowactor.codec import records
from flowactor.identity import GroupId
from flowactor.limits import LEVEL
from flowactor.machine import TABLES as EXECUTION_TABLES
from flowactor.machine.entries import decode_batch
from flowactor.placement.machine import ManagementMachine
from flowactor.placement.state import MANAGEMENT_GROUP
from flowactor.placement.tables import TABLES as MANAGEMENT_TABLES
from flowactor.raft.entries import EntryKind
from flowactor.storage import DirectoryDisk, InlineWorker, StateFiles
from flowactor.storage.log_store import LogStore
from flowactor.storage.state_store import StateStore


def tables_of(group: int) -> list[str]:
    return [table.name for table in (EXECUTION_TABLES if group else MANAGEMENT_TABLES)]


def state_of(disk: DirectoryDisk, group: int) -> StateStore:
    def fail(error: Exception) -> None:
        raise error

    tables = EXECUTION_TABLES if group else MANAGEMENT_TABLES
    return StateFiles(disk, GroupId(group), tables, InlineWorker(), on_failure=fail).current


def applied(disk: DirectoryDisk, group: int, state: StateStore, last: int) -> Iterator[int]:
    """Apply the entries that ``state`` lacks, up to ``last``. Yields the index after each one.

    The log on ``disk`` must be whole. It may continue after ``last``.
    """
    with closing(LogStore.open(disk)) as log:
        restored = log.recover(GroupId(group), 0, 0)
    assert len(restored.entries) >= last
    make = ManagementMachine if group == MANAGEMENT_GROUP else machine_factory(restored, LEVEL)
    machine = make(state)
    for entry in restored.entries[state.applied_index : last]:
        if entry.kind is EntryKind.PAYLOAD:
            machine.apply(entry.index, entry.term, decode_batch(entry.data))
        elif entry.kind is EntryKind.CONFIGURATION:
            members = records.decode(entry.data)
            machine.configured(entry.index, tuple(sorted({*members.voters, *members.outgoing})))
        state.write(machine.take_writes(), entry.index)
        yield entry.index


def check_rows(directory: Path, group: int, earlier: Path, entries_min: int = 11) -> None:
    """Continue the state in the folder ``earlier``, and compare it with that of ``directory``."""
    with (
        closing(DirectoryDisk(directory)) as disk,
        closing(DirectoryDisk(earlier)) as earlier_disk,
        closing(state_of(disk, group)) as then,
        closing(state_of(earlier_disk, group)) as now,
    ):
        assert max(applied(disk, group, now, then.applied_index)) >= entries_min
        for table in tables_of(group):
            assert now.scan(table) == then.scan(table), table
