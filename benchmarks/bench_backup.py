"""Backup and restore of three nodes with 100 MB and 1 GB of state: time, memory, and paused writes.

The state consists of closed runs with 4 KB of input each, written straight into
the files of the stopped nodes. The backup goes to a directory. Every node, the backup and the
restore have a process of their own. Meanwhile a client writes a variable every 5 ms, and the time
of its slowest write is the longest pause. A plain file is synced beside it, which shows how long
the disk itself stalls. The largest size needs 6 GB in the temporary directory.
"""

import json
import logging
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import apsw
from support.common import Member, describe_machine, leader_of, members, options, progress
from support.member import member_main
from support.tables import print_table

import flowactor as fa
from flowactor.backups.catalog import find_backup
from flowactor.backups.restore import restore_backup
from flowactor.client.connection.system import SystemEntropy
from flowactor.machine.rows.tables import RUN_COLUMNS
from flowactor.storage import DirectoryDisk
from flowactor.storage.file_names import state_file
from flowactor.stores import open_store

PAUSE_MS_MAX = 250
INPUT = "z" * 4000
BATCH_RUNS = 1000
COLUMNS = {
    "state_mb": "state MB",
    "backup_seconds": "backup s",
    "backup_cpu_seconds": "CPU s, with writes",
    "backup_peak_mb": "client peak MB",
    "node_before_mb": "node peak MB before",
    "node_peak_mb": "node peak MB",
    "calm_write_ms": "slowest write ms before",
    "pause_ms": "slowest write ms",
    "bare_sync_ms": "slowest bare sync ms",
    "restore_seconds": "restore s",
    "restore_peak_mb": "restore peak MB",
}


@fa.workflow
async def measure_text(text: str) -> int:
    return len(text)


def peak_mb(process: int) -> float:
    status = Path(f"/proc/{process}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) * 1024 / 1e6


# -- the state -------------------------------------------------------------------------------------


def add_runs(file: Path, model: str, size_bytes: int) -> None:
    """Add copies of the closed run ``model`` and its history until the file has this size."""
    different = {"workflow_id": "printf('run-%07d', n)", "slot": "n % 1024"}
    columns = ", ".join(different.get(name, name) for name, _ in RUN_COLUMNS)
    sql = f"""
        INSERT INTO runs SELECT printf('%032x', n), {columns}
            FROM numbers CROSS JOIN runs WHERE run_id = :model;
        INSERT INTO history SELECT printf('%032x', n), number, -1, 0, stamp_ns, kind, node, data
            FROM numbers CROSS JOIN history WHERE run_id = :model;
        UPDATE numbers SET n = n + {BATCH_RUNS}"""  # noqa: S608
    with closing(apsw.Connection(str(file))) as state:
        state.pragma("journal_mode", "off")
        state.pragma("synchronous", 0)
        state.pragma("cache_size", -200_000)
        state.execute("CREATE TEMP TABLE numbers (n INTEGER)")
        with state:
            state.executemany("INSERT INTO numbers VALUES (?)", [(n,) for n in range(BATCH_RUNS)])
            while state.pragma("page_count") * state.pragma("page_size") < size_bytes:
                state.execute(sql, {"model": model})


def applied_index(file: Path) -> int:
    with closing(apsw.Connection(str(file))) as state:
        return int(state.execute("SELECT idx FROM applied_index").get)


def build_state(nodes: Sequence[Member], size_bytes: int) -> int:
    """Restart the nodes with a state of this size. Return its exact size."""
    with fa.sync.connect(leader_of(nodes).address) as client:
        model = client.start(measure_text, INPUT)
        model.result()
    time.sleep(1)  # the followers apply the end of the run
    for node in nodes:
        node.end()
    files = (Path(node.command[5]) / state_file(1, 0) for node in nodes)
    oldest, *others = sorted(files, key=applied_index)  # every log continues from this state
    add_runs(oldest, model.run_id, size_bytes)
    for other in others:
        shutil.copyfile(oldest, other)
    os.sync()
    for node in nodes:
        node.start_again()
    for node in nodes:
        node.answer()
    return oldest.stat().st_size


# -- measuring -------------------------------------------------------------------------------------


def child_main(action: str, store: str, target: str) -> None:
    """Back up the cluster at ``target``, or restore into the directory ``target``."""
    began = time.perf_counter()
    if action == "--backup":
        with fa.sync.connect(target) as client:
            client.backup(store)
    else:
        backup = find_backup(open_store(store))
        with closing(DirectoryDisk(Path(target))) as disk:
            restore_backup(
                open_store(store),
                backup,
                disk,
                address="127.0.0.1:7400",
                entropy=SystemEntropy(),
                now_ns=time.time_ns(),
            )
    print(json.dumps([time.perf_counter() - began, peak_mb(os.getpid()), time.process_time()]))


def in_child(*arguments: str) -> list[float]:
    """Return the seconds that ``child_main`` takes, its peak memory, and its CPU time."""
    done = subprocess.run(
        [sys.executable, __file__, *arguments], stdout=subprocess.PIPE, check=True
    )
    figures: list[float] = json.loads(done.stdout)
    return figures


def slowest_ms(action: Callable[[], object], is_over: Callable[[], bool]) -> float:
    slowest = 0.0
    while not is_over():
        began = time.perf_counter()
        action()
        slowest = max(slowest, time.perf_counter() - began)
        time.sleep(0.005)
    return slowest * 1000


def slowest_sync_ms(path: Path, is_over: Callable[[], bool]) -> float:
    with path.open("wb", buffering=0) as file:
        return slowest_ms(lambda: (file.write(bytes(120)), os.fdatasync(file.fileno())), is_over)


def measure(size_mb: int, folder: Path) -> dict[str, float]:
    store = str(folder / "store")
    with members(__file__, 3) as nodes, ThreadPoolExecutor(2) as threads:
        progress(f"building {size_mb:,} MB of state")
        figures = {"state_mb": build_state(nodes, size_mb * 10**6) / 1e6}
        leader = leader_of(nodes)
        follower = next(node for node in nodes if node is not leader)
        with fa.sync.connect(leader.address) as client:
            write = partial(client.variable("counter", int).set, 1)
            write()
            time.sleep(1)
            end = time.monotonic() + 2
            figures["calm_write_ms"] = slowest_ms(write, lambda: time.monotonic() > end)
            figures["node_before_mb"] = max(peak_mb(node.process.pid) for node in nodes)
            progress("backing up, through a node that has to relay the data")
            cpu_before = sum(node.cpu_seconds() for node in nodes)
            backup = threads.submit(in_child, "--backup", store, follower.address)
            bare = threads.submit(slowest_sync_ms, folder / "bare", backup.done)
            figures["pause_ms"] = slowest_ms(write, backup.done)
            figures["bare_sync_ms"] = bare.result()
        figures["backup_seconds"], figures["backup_peak_mb"], cpu = backup.result()
        cpu += sum(node.cpu_seconds() for node in nodes) - cpu_before
        figures["backup_cpu_seconds"] = cpu
        figures["node_peak_mb"] = max(peak_mb(node.process.pid) for node in nodes)
    progress("restoring")
    restore = in_child("--restore", store, str(folder / "restored"))
    figures["restore_seconds"], figures["restore_peak_mb"], _ = restore
    return figures


def main() -> None:
    chosen, rows, title = options(__doc__), [], "Backup and restore of three nodes"
    for size_mb in (10, 100) if chosen.quick else (100, 1000):
        with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder:
            rows.append(measure(size_mb, Path(folder)))
    print(describe_machine())
    cells = [[f"{figures[name]:,.1f}" for name in COLUMNS] for figures in rows]
    print_table(title, list(COLUMNS.values()), cells)
    pause_ms = max(figures["pause_ms"] for figures in rows)
    verdict = "kept" if pause_ms <= PAUSE_MS_MAX else "MISSED"
    progress(
        f"longest pause of writes: {pause_ms:.0f} ms; the bound of {PAUSE_MS_MAX} is {verdict}"
    )


if __name__ == "__main__":
    if sys.argv[1:2] == ["--member"]:
        logging.disable(logging.WARNING)  # nodes that stop make the others warn
        member_main(fa.App([measure_text]), {})
    elif sys.argv[1:2] in (["--backup"], ["--restore"]):
        child_main(*sys.argv[1:])
    else:
        main()
