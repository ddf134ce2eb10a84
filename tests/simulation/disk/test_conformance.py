"""The simulated disk, its workers and its log pass the conformance suites and the storage tests of
real file systems.
"""

import pytest

from flowactor.storage import LogStore
from flowactor.testing.conformance import (
    DiskConformance,
    LogStoreConformance,
    WorkerConformance,
    WorkerWorld,
)
from tests.simulation.disk.building import HeapEventQueue, make_device, make_disk
from tests.storage.corruption_cases import (
    test_missing_entry_is_corruption,
    test_state_ahead_of_its_log_is_corruption,
)
from tests.storage.directory_cases import (
    test_damaged_identity_is_reported,
    test_directory_of_another_node_is_refused,
    test_facts_can_be_replaced,
    test_identity_is_kept,
    test_newer_storage_version_is_refused,
)
from tests.storage.state_store_cases import (
    test_close_flushes,
    test_groups_have_separate_files,
    test_index_without_rows_is_flushed,
    test_large_flush_is_checkpointed,
    test_missing_table_is_created,
    test_other_columns_are_refused,
    test_rows_stay_visible_during_a_flush,
    test_value_of_a_wrong_type_poisons,
)

__all__ = [
    "TestSimulatedDisk",
    "TestSimulatedLog",
    "TestSimulatedWorkers",
    "test_close_flushes",
    "test_damaged_identity_is_reported",
    "test_directory_of_another_node_is_refused",
    "test_facts_can_be_replaced",
    "test_groups_have_separate_files",
    "test_identity_is_kept",
    "test_index_without_rows_is_flushed",
    "test_large_flush_is_checkpointed",
    "test_missing_entry_is_corruption",
    "test_missing_table_is_created",
    "test_newer_storage_version_is_refused",
    "test_other_columns_are_refused",
    "test_rows_stay_visible_during_a_flush",
    "test_state_ahead_of_its_log_is_corruption",
    "test_value_of_a_wrong_type_poisons",
]


class TestSimulatedDisk(DiskConformance):
    """Real SQLite on a simulated device."""

    @pytest.fixture
    def open_disk(self):
        device = make_device()
        return lambda: make_disk(device)


class TestSimulatedLog(LogStoreConformance):
    """flowactor's log on a simulated disk."""

    @pytest.fixture
    def open_log(self, disk):
        return lambda: LogStore.open(disk)


class World(WorkerWorld):
    """The workers of one disk. Virtual time advances while a test waits for them."""

    def __init__(self, disk, event_queue):
        self.disk, self.event_queue = disk, event_queue

    def worker(self, name):
        return self.disk.worker(name)

    async def until(self, complete):
        self.event_queue.run()
        assert complete(), "no event is scheduled"


class TestSimulatedWorkers(WorkerConformance):
    """Jobs as scheduled events in virtual time."""

    @pytest.fixture
    def world(self):
        event_queue = HeapEventQueue()
        disk = make_disk(make_device(), event_queue)
        yield World(disk, event_queue)
        disk.close()
