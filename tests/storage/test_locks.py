"""A data directory in use stays locked, whatever the node's own process does with its files."""

import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
import time
from contextlib import closing
from pathlib import Path

import pytest

from flowactor.errors import StorageRefused
from flowactor.identity import GroupId
from flowactor.ports import RowWrite, Table
from flowactor.storage import DirectoryDisk, InlineWorker, LogStore, StateStore, file_locks
from tests.storage.building import ENVIRONMENT

# Python warns of any fork with threads, and other tests have left idle ones.
pytestmark = pytest.mark.filterwarnings("ignore:This process:DeprecationWarning")

FORK = multiprocessing.get_context("fork")
THINGS = Table("thing", (("id", "INTEGER"),), (("value", "TEXT"),))
ANOTHER_PROCESS = """
import sys, apsw
try:
    connection = apsw.Connection(sys.argv[1])
    print(*connection.execute(sys.argv[2]).fetchall())
    connection.close()
except apsw.BusyError:
    print("locked")
"""
LOCK_AS_RELEASED = "PRAGMA journal_mode = MEMORY; BEGIN EXCLUSIVE; SELECT 1"
"""How the first release locks ``lock``."""


def in_another_process(path, sql):
    """The output of another program that opens the file with SQLite."""
    command = [sys.executable, "-c", ANOTHER_PROCESS, str(path), sql]
    told = subprocess.run(command, capture_output=True, text=True, check=True, env=ENVIRONMENT)
    return told.stdout.strip()


@pytest.fixture(params=["untouched", "copied"])
def disk(request, tmp_path):
    """A directory with an open log, before and after this process has copied all of its files."""
    disk = DirectoryDisk(tmp_path / "node")
    with closing(disk), closing(LogStore.open(disk)):
        if request.param == "copied":
            shutil.copytree(tmp_path / "node", tmp_path / "copy")
        yield disk


def test_a_node_of_the_first_release_is_kept_out(disk):
    """Its lock and ours exclude each other."""
    assert in_another_process(f"{disk.describe()}/lock", LOCK_AS_RELEASED) == "locked"


def test_log_is_locked_for_other_programs(disk):
    """A SQLite tool reports that the log of a running node is locked."""
    assert in_another_process(f"{disk.describe()}/log.db", "SELECT * FROM entry") == "locked"


def test_a_node_of_the_first_release_keeps_this_one_out(tmp_path):
    """The first release locks the directory through SQLite, which excludes this node."""
    script = ANOTHER_PROCESS.replace("connection.close()", "sys.stdout.flush(); sys.stdin.read()")
    command = [sys.executable, "-c", script, str(tmp_path / "lock"), LOCK_AS_RELEASED]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "env": ENVIRONMENT}
    with subprocess.Popen(command, **pipes) as process:
        assert process.stdout.readline() != b"locked\n"
        with pytest.raises(StorageRefused, match="in use by another node process"):
            DirectoryDisk(tmp_path)
        process.kill()
    DirectoryDisk(tmp_path).close()


@pytest.mark.long
@pytest.mark.parametrize("is_copied", [False, True])
def test_state_survives_other_readers(tmp_path, is_copied):
    """A tool that has read a state does not delete its WAL or truncate its index, even if the
    node's process has copied the files. Later writes are found again.
    """
    disk = DirectoryDisk(tmp_path / "node")
    state = StateStore(disk, GroupId(1), [THINGS], InlineWorker(), on_failure=pytest.fail)

    def write(number):
        state.write([RowWrite("thing", (number,), ("x" * 3000,))], number)
        state.flush()

    for number in range(1, 20):
        write(number)
    if is_copied:
        shutil.copytree(tmp_path / "node", tmp_path / "copy")
    file = Path(disk.describe(), "state-1.db")
    assert in_another_process(file, "SELECT count(*) FROM thing") == "(19,)"
    for number in range(20, 40):
        write(number)
    assert in_another_process(file, "SELECT count(*) FROM thing") == "(39,)"
    assert len(state.select("SELECT * FROM thing")) == 39
    state.close()
    state = StateStore(disk, GroupId(1), [THINGS], InlineWorker(), on_failure=pytest.fail)
    assert (state.applied_index, len(state.select("SELECT * FROM thing"))) == (39, 39)
    state.close()
    disk.close()


def test_a_directory_is_free_once_it_is_closed(tmp_path, monkeypatch):
    """Even while a child process, forked a moment ago, still has the descriptor of the lock."""
    monkeypatch.setattr(file_locks, "_held", set())  # so the child closes nothing
    disk = DirectoryDisk(tmp_path)
    file_locks._held.clear()
    child = FORK.Process(target=time.sleep, args=(60,))
    child.start()
    try:
        disk.close()
        DirectoryDisk(tmp_path).close()
    finally:
        child.kill()
        child.join()


def crash_with_child(directory, pipe):
    """A node whose worker process outlives it."""
    _disk = DirectoryDisk(directory)
    FORK.Process(target=outlive_node, args=(pipe,)).start()
    signal.pause()


def outlive_node(pipe):
    pipe.send(os.getpid())
    signal.pause()


def test_a_forked_child_does_not_keep_the_lock_of_a_dead_node(tmp_path):
    """The directory can be opened again while a worker process of the dead node still runs."""
    receiver, sender = FORK.Pipe(duplex=False)
    node = FORK.Process(target=crash_with_child, args=(tmp_path, sender))
    node.start()
    sender.close()
    child = receiver.recv()
    try:
        node.kill()
        node.join()
        DirectoryDisk(tmp_path).close()
    finally:
        os.kill(child, signal.SIGKILL)


def test_locks_need_no_constant_of_fcntl(tmp_path, monkeypatch):
    """Some builds of Python lack ``F_OFD_SETLK``, such as 3.12.3 from conda-forge."""
    monkeypatch.delattr("fcntl.F_OFD_SETLK", raising=False)
    with closing(file_locks.FileLock(tmp_path / "lock")), pytest.raises(file_locks.Locked):
        file_locks.FileLock(tmp_path / "lock")
