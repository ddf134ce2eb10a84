"""The delay of tasks while a node with a million runs goes to ``--cores 2`` and back.

Half of the stored runs have finished, and the others sleep. A Django site enqueues five tasks a
second through the outbox, and a client starts one run a second. A task's delay lasts from its
transaction until its step runs. No task is enqueued while the node restarts.

A move never freezes more than one hash slot of this size, so the delays depend on the runs in each
slot, and not on their total. By default, only 32 of the slots that move are therefore filled, with
a million runs' share each. All tasks get ids in these slots, so they meet a frozen slot far more
often than in production. With "--slots 1024", the node really stores a million runs.

    pip install -e '.[django]'
    python benchmarks/bench_split.py
"""

# ruff: noqa: S608  # the statements contain only the names of tables

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from hashlib import blake2b
from itertools import count, islice
from pathlib import Path
from typing import Any

import apsw
from comparison.rounds import positive
from copy_waiting import Ids, copies_of
from support.common import describe_machine
from support.programs import family, free_ports, send
from support.tables import print_table

import flowactor as fa
from flowactor.identity import slot_of
from flowactor.limits import SLOTS
from flowactor.machine import TABLES

HERE = Path(__file__).resolve().parent
TASKS_PER_SECOND = 5
PATIENCE_SECONDS = 120
SECONDS_PER_SLOT_MAX = 30
YEAR = 365 * 86_400


def names_in(slots: int, prefix: str) -> Iterator[str]:
    """Workflow ids in the first hash slots, which are the first to move."""
    return (name for number in count() if slot_of(name := f"{prefix}-{number}") < slots)


def wait_until(condition: Any, what: str) -> None:
    deadline = time.monotonic() + PATIENCE_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(what)
        time.sleep(0.1)


def fill(site: Any, address: str, runs: int, slots: int) -> None:
    """Store a finished and a dormant run, and copy their rows. Starting them all takes an hour."""
    config = fa.NodeConfig(data=site.FOLDER / "node", listen=address, bootstrap=True)
    path = str(site.FOLDER / "node" / "state-1.db")
    with fa.sync.Node(site.app, config, fa.World(waiting_runs=0)) as node:
        node.client.execute(site.stored, 0, id="finished")
        node.client.start(site.stored, YEAR, id="sleeping")
        with closing(apsw.Connection(path, flags=apsw.SQLITE_OPEN_READONLY)) as state:
            is_dormant = "SELECT 1 FROM dormant_runs JOIN runs USING (run_id) WHERE type = 'stored'"
            wait_until(lambda: state.execute(is_dormant).get, "the run does not become dormant")
    with closing(apsw.Connection(path)) as state, state:
        for name in ("finished", "sleeping"):
            copy_run(state, name, list(islice(names_in(slots, name), runs * slots // SLOTS // 2)))
        state.execute("""DELETE FROM dormant_totals; INSERT INTO dormant_totals
            SELECT slot, label, count(*) FROM dormant_lists GROUP BY 1, 2""")


def copy_run(state: apsw.Connection, workflow_id: str, names: list[str]) -> None:
    run_id = state.execute("SELECT run_id FROM runs WHERE workflow_id = ?", (workflow_id,)).get
    new = sorted(Ids(blake2b(name.encode(), digest_size=16).hexdigest(), name) for name in names)
    for table in TABLES:
        columns = [name for name, _ in (*table.key, *table.columns)]
        if "run_id" in columns:
            select = f"SELECT * FROM {table.name} WHERE run_id = ?"
            insert = f"INSERT INTO {table.name} VALUES ({', '.join('?' * len(columns))})"
            for values in state.execute(select, (run_id,)).fetchall():
                row = dict(zip(columns, values, strict=True))
                state.executemany(insert, copies_of(table.name, row, Ids(run_id, workflow_id), new))


@contextmanager
def node_process(site: Any, address: str, cores: int) -> Iterator[fa.sync.Client]:
    command = [sys.executable, "-m", "flowactor", "node", "--app", "apps.split_site:app"]
    command += ["--data", str(site.FOLDER / "node"), "--listen", address, f"--cores={cores}"]
    with (site.FOLDER / "log").open("a") as log:
        process = subprocess.Popen(command, cwd=HERE, stdout=log, stderr=log)
    try:
        health = [sys.executable, "-m", "flowactor", "health", "--connect", address, "--ready"]
        subprocess.run([*health, f"--wait={PATIENCE_SECONDS}"], check=True, capture_output=True)
        with fa.sync.connect(address) as client:
            yield client
        process.terminate()
        process.wait(PATIENCE_SECONDS)
    except Exception:
        print((site.FOLDER / "log").read_text()[-3000:], file=sys.stderr)
        raise
    finally:
        if process.poll() is None:
            send(family(process.pid), signal.SIGKILL)
            process.wait()


def enqueue(site: Any, workflow_id: str) -> None:
    from django.db import transaction

    from flowactor.ext.django import start

    with transaction.atomic():
        start(fa.call(site.task.run, time.time(), queue=site.TASKS), id=workflow_id)


def delays_of(site: Any, tasks: int) -> list[float]:
    """Wait until this many tasks have run, and return their delays."""
    wait_until(lambda: site.DELAYS.read_text().count("\n") >= tasks, "some tasks have not run")
    delays = list(map(float, site.DELAYS.read_text().split()))
    site.DELAYS.write_text("")
    return delays


def measure(site: Any, address: str, cores: int, slots: int) -> list[str]:
    """Restart the node with this many cores, and keep it busy until its runs have moved."""
    ids = names_in(slots, f"task-{cores}")
    with node_process(site, address, cores) as client, ThreadPoolExecutor(32) as threads:
        began = time.monotonic()
        enqueue(site, f"first-{cores}")  # waits for the relay, which the restart has interrupted
        delays_of(site, 1)
        starts, tasks, frozen, steady = [], 0, 0, time.monotonic()
        while True:
            view = client.cluster.view(everywhere=True)
            frozen = max(frozen, view.frozen_runs)
            if len(view.placements) == cores and not view.slots_to_move and not view.moves:
                break
            if time.monotonic() > began + PATIENCE_SECONDS + slots * SECONDS_PER_SLOT_MAX:
                raise TimeoutError("the runs do not finish moving")
            starts.append(threads.submit(client.start, site.stored, 0, id=next(ids)))
            for _ in range(TASKS_PER_SECOND):
                time.sleep(max(0, steady + tasks / TASKS_PER_SECOND - time.monotonic()))
                enqueue(site, next(ids))
                tasks += 1
        seconds = time.monotonic() - began
        delays = delays_of(site, tasks) or [0.0]
        failed = sum(start.exception() is not None for start in starts)
    figures = (seconds, statistics.median(delays), max(delays), os.getloadavg()[0])
    return [str(cores), str(tasks), str(frozen), str(failed), *(f"{x:.2f}" for x in figures)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--runs", type=positive, default=1_000_000, help="in all 1,024 hash slots")
    parser.add_argument("--slots", type=positive, default=32, help="how many slots are filled")
    options = parser.parse_args()
    print(describe_machine())
    address = f"127.0.0.1:{free_ports(2)[0]}"
    with tempfile.TemporaryDirectory() as folder:
        os.environ.update(SPLIT_FOLDER=folder, SPLIT_ADDRESS=address)
        from apps import split_site as site
        from django.core.management import call_command

        call_command("migrate", verbosity=0)
        site.DELAYS.touch()
        fill(site, address, options.runs, options.slots)
        rows = [measure(site, address, cores, options.slots) for cores in (2, 1)]
    columns = ["to cores", "tasks", "most frozen runs", "failed starts", "duration, s"]
    print_table("Moves", [*columns, "median task, s", "slowest task, s", "load average"], rows)


if __name__ == "__main__":
    main()
