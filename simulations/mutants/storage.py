"""Mutants of the disk, of snapshots and of connections."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from zlib import crc32

import apsw
from attrs import evolve

from flowactor.errors import StorageError, StorageFull, StoragePoisoned
from flowactor.identity import GroupId
from flowactor.machine.operations import ReportDisk
from flowactor.machine.owners.full_disks import FullDisks
from flowactor.ports import Connection, Table
from flowactor.raft import LogWrite
from flowactor.simulation.faults import DiskFull
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.storage import faults, log_store, table_sql, wal_check
from flowactor.storage.log_rows import Tail
from flowactor.storage.log_store import LogStore
from flowactor.storage.snapshot_import import IncomingSnapshot
from flowactor.transport import link
from flowactor.transport.backoff import Backoff
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import FAILING_DISKS, Workload
from simulations.scenarios import full_disk


@mutant(
    faults.storage_error,
    rule="first_failed_sync_poisons",
    test="tests/storage/test_rules.py::test_first_failed_sync_poisons",
)
def failed_sync_tried_again(
    original: Original,
    error: BaseException,
    where: str,
    connection: apsw.Connection | None = None,
) -> StorageError | None:
    """After a failed sync the write is repeated, and then believed to be durable."""
    found: StorageError | None = original(error, where, connection)
    return StorageFull(str(found)) if isinstance(found, StoragePoisoned) else found


@mutant(log_store._create_or_check, rule="ack_only_durable", workload=FAILING_DISKS)
def commit_not_synced(original: Original, connection: apsw.Connection, where: str) -> None:
    """A write is acknowledged as soon as the kernel has it."""
    original(connection, where)
    connection.execute("PRAGMA synchronous = NORMAL")


@mutant(
    log_store._refuse_lost_commit,
    rule="torn_tail_vs_corruption",
    test="tests/storage/test_rules.py::test_torn_tail_vs_corruption",
)
def damage_is_a_torn_tail(
    original: Original, connection: apsw.Connection, frames_replayed: int, where: str
) -> None:
    """Everything behind a damaged frame is dropped like an interrupted write."""


@mutant(wal_check.lost_commit, rule="torn_tail_vs_corruption", workload=FAILING_DISKS, seeds=150)
def torn_tail_is_damage(
    original: Original, read: wal_check.Reader, size_bytes: int, frames_replayed: int
) -> int | None:
    """A write that was interrupted by a power cut is reported as damage."""
    frame_bytes = wal_check.FRAME_HEADER_BYTES + wal_check.PAGE_BYTES
    torn = read(wal_check.HEADER_BYTES + frames_replayed * frame_bytes, frame_bytes)
    if len(torn) == frame_bytes and torn[8:16] == read(16, 8):
        return frames_replayed + 1
    return None


@mutant(LogStore._load_tail, rule="recovery_idempotent", workload=FAILING_DISKS)
def recovery_truncates(original: Original, store: LogStore, group: GroupId) -> Tail:
    """A restarted node drops the entries of its log that it did not know to be committed."""
    tail: Tail = original(store, group)
    committed = max(tail.hard_state.commit, tail.start.index)
    return evolve(tail, last_index=min(tail.last_index, committed))


@mutant(LogStore.persist, rule="disk_full_is_an_error", workload=FAILING_DISKS)
def full_disk_ignored(
    original: Original, store: LogStore, writes: Sequence[tuple[GroupId, LogWrite]]
) -> None:
    """A write that finds no space on the disk is acknowledged."""
    with suppress(StorageFull):
        original(store, writes)


@mutant(
    IncomingSnapshot._write,
    rule="snapshot_resumes",
    test="tests/storage/test_snapshots.py::test_damaged_chunk_is_requested_again",
)
def chunks_not_checked(
    original: Original, incoming: IncomingSnapshot, offset: int, data: bytes, checksum: int
) -> int:
    """A chunk of a snapshot is written without checking it."""
    return int(original(incoming, offset, data, crc32(data)))


@mutant(
    table_sql._create_tally,
    rule="recovery_idempotent",
    test="tests/cluster/service/test_listing.py::test_counts_survive_power_cuts",
)
def tallies_begin_anew(
    original: Original, connection: apsw.Connection, table: Table, columns: tuple[str, ...]
) -> None:
    """A restarted node counts only the runs that change from then on."""
    original(connection, table, columns)
    connection.execute(f"DELETE FROM {table.name}_per_{'_'.join(columns)}")  # noqa: S608


@mutant(link.keep_connected, rule="transport_error_is_local", workload=FAILING_DISKS)
async def broken_link_ends_the_node(
    original: Original,
    dial: Callable[[], Awaitable[Connection]],
    run: Callable[[Connection], Awaitable[None]],
    backoff: Backoff,
    *,
    on_down: Callable[[str, float], None],
    **options: float,
) -> None:
    """A connection that breaks ends the tasks of all connections."""

    def end(reason: str, delay_seconds: float) -> None:
        raise ConnectionError(reason)

    await original(dial, run, backoff, on_down=end, **options)


def _disks_fill_in_turn(seed: int) -> Scenario:
    faults = (DiskFull(1, 1.5, 3.5), DiskFull(2, 4.0, 6.0))
    return evolve(full_disk.STORY.scenario, seed=seed, faults=faults)


@mutant(
    FullDisks.report,
    rule="space_is_left_for_deleting",
    workload=Workload(_disks_fill_in_turn, Depth.NODE),
)
def disk_stays_full(original: Original, disks: FullDisks, report: ReportDisk) -> None:
    """A group never learns that a node has space again."""
    original(disks, evolve(report, is_full=True))
