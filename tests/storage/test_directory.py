"""The identity and the lock of a data directory, and the errors if it cannot be used."""

import subprocess
import sys

import pytest

from flowactor.errors import StorageError, StorageRefused
from flowactor.identity import NodeId
from flowactor.storage import (
    DirectoryDisk,
    LogStore,
    open_identity,
    read_identity,
    remove_leftovers,
)
from tests.storage.building import ENVIRONMENT
from tests.storage.directory_cases import (
    HERE,
    test_damaged_identity_is_reported,
    test_directory_of_another_node_is_refused,
    test_facts_can_be_replaced,
    test_identity_is_kept,
    test_newer_storage_version_is_refused,
)

__all__ = [
    "test_damaged_identity_is_reported",
    "test_directory_of_another_node_is_refused",
    "test_facts_can_be_replaced",
    "test_identity_is_kept",
    "test_newer_storage_version_is_refused",
]

OPEN_AND_WAIT = """
import sys
from flowactor.storage import DirectoryDisk
disk = DirectoryDisk(sys.argv[1])
print("open", flush=True)
sys.stdin.read()
"""


def test_directory_is_created(tmp_path):
    """Missing parents are created too."""
    disk = DirectoryDisk(tmp_path / "some" / "where")
    assert (tmp_path / "some" / "where").is_dir()
    assert disk.describe() == str(tmp_path / "some" / "where")
    disk.close()


def test_an_unused_directory_leaves_no_trace(tmp_path):
    """``mv`` would put the real directory inside one that a refused start has left behind."""
    DirectoryDisk(tmp_path / "some" / "where").close()
    DirectoryDisk(tmp_path).close()
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("has_identity", [False, True])
def test_a_state_without_a_log_is_refused(disk, tmp_path, has_identity):
    """No new log is created, whose WAL would damage the real log when that is put back."""
    if has_identity:
        open_identity(disk, HERE, NodeId(2), 123, {})
    (tmp_path / "node" / "state-1-3.db").touch()
    with pytest.raises(StorageError, match="holds the state of a group but no"):
        read_identity(disk)


def test_a_later_state_beside_an_old_log_is_kept(disk, tmp_path):
    """The log may have been copied from the wrong place."""
    (tmp_path / "node" / "state-1-3.db").touch()
    assert remove_leftovers(disk, {1: 2}) == []


def test_second_opener_is_refused(tmp_path):
    """A directory can be opened only once in a process. The error names it."""
    first = DirectoryDisk(tmp_path)
    with pytest.raises(StorageRefused, match=f"{tmp_path} is in use by another node process"):
        DirectoryDisk(tmp_path)
    first.close()
    DirectoryDisk(tmp_path).close()


@pytest.mark.long
def test_another_process_is_refused_until_the_first_is_dead(tmp_path):
    """The lock works between processes, and ends when its process is killed."""
    command = [sys.executable, "-c", OPEN_AND_WAIT, str(tmp_path)]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": ENVIRONMENT}
    with subprocess.Popen(command, **pipes) as process:
        assert process.stdout.readline() == b"open\n"
        with pytest.raises(StorageRefused, match="in use"):
            DirectoryDisk(tmp_path)
        process.kill()
        process.wait()
    DirectoryDisk(tmp_path).close()


def test_error_about_an_unwritable_directory_is_one_line(tmp_path):
    """It says what to do."""
    (tmp_path / "file").write_text("not a directory")
    for path in (tmp_path / "file", tmp_path / "file" / "below", "/proc/flowactor"):
        with pytest.raises(StorageError) as caught:
            DirectoryDisk(path)
        assert str(path) in str(caught.value)
        assert "\n" not in str(caught.value)


def test_log_without_identity_is_refused(disk, tmp_path):
    """A log without a known owner is not given to any node."""
    LogStore.open(disk).close()
    for _ in range(2):
        with pytest.raises(StorageRefused, match="holds a log"):
            open_identity(disk, HERE, NodeId(2), 123, {})
        (tmp_path / "node" / "identity.db").touch()  # a first use that was interrupted
