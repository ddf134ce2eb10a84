"""What an entry of a log does has not changed since it was written: ``README.md``."""

import pytest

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
from tests.released.opening import unpack
from tests.released.releases import LATEST_FORMAT


def states_of(disk, group, tables):
    return StateFiles(disk, group, tables, InlineWorker(), on_failure=pytest.fail).current


@pytest.mark.long
@pytest.mark.parametrize(
    "cluster", ["one", *(f"{number}/one" for number in range(2, LATEST_FORMAT + 1))]
)
@pytest.mark.parametrize("group", [0, 1, 2])
def test_the_same_log_leaves_the_same_rows(tmp_path, group, cluster):
    """A whole log, applied from its first entry on by the machine of this version, leaves the very
    rows that were stored then, history and remembered replies included.
    """
    disk = DirectoryDisk(unpack(f"{cluster}.tar.xz", tmp_path).directory(1))
    tables = EXECUTION_TABLES if group else MANAGEMENT_TABLES
    then = states_of(disk, GroupId(group), tables)
    now = states_of(DirectoryDisk(tmp_path / "new"), GroupId(group), tables)
    restored = LogStore.open(disk).recover(GroupId(group), 0, 0)
    machine = (
        ManagementMachine if group == MANAGEMENT_GROUP else machine_factory(restored, LEVEL)
    )(now)
    for entry in restored.entries[: then.applied_index]:
        if entry.kind is EntryKind.PAYLOAD:
            machine.apply(entry.index, entry.term, decode_batch(entry.data))
        elif entry.kind is EntryKind.CONFIGURATION:
            members = records.decode(entry.data)
            machine.configured(entry.index, tuple(sorted({*members.voters, *members.outgoing})))
    now.write(machine.take_writes(), then.applied_index)
    for table in tables:
        assert now.scan(table.name) == then.scan(table.name), table.name
    assert then.applied_index == len(restored.entries) > 10
