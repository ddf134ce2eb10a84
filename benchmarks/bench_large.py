"""A node with a month of finished jobs, and a sleeping run for every five of them: its disk space,
its memory, and the time of each operation.

Executing a million jobs would take an hour, so ``fill`` executes three runs and copies their rows.
It takes ten minutes and 3 GB of memory, and continues after an interruption. Each run has two small
arguments and a search attribute, and 2% of the jobs have failed. The month begins with the fill, so
nothing expires for 30 days.

``measure`` starts ``flowactor node`` on a copy, and needs four times the space of the directory.
The CPU time is the sum of the nodes. During the backup, the retention and the copy, a client
executes four jobs per second, and the slowest of them shows whether the node stays responsive.

    python benchmarks/bench_large.py fill DIRECTORY [--jobs 1000000]
    python benchmarks/bench_large.py measure DIRECTORY
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from hashlib import blake2b
from pathlib import Path
from typing import Any

import apsw
import trio
from support.common import Member, describe_machine, free_addresses, progress
from support.tables import print_row, print_table

import flowactor as fa
from flowactor.identity import GroupId, slot_of
from flowactor.limits import LEVEL
from flowactor.machine import TABLES
from flowactor.machine.values.input_digests import input_digest
from flowactor.storage import DirectoryDisk, LogStore, state_file

# ruff: noqa: ARG001, S608  # runs store their arguments, and the table names are our own

DAY, DAYS = 86_400, 30
KEPT = DAYS * DAY + DAY // 2
MONTH_NS = DAYS * DAY * 10**9
REPEATS = 20
SEARCHES = (
    "",
    "status=failed",
    "type=trial status=running",
    "customer=c00007",
    "id_prefix=receipt-10077",
    "closed_since=1d",
    "closed_before=29d",
    "@error_type=ConnectionError",
)
GOOD, BAD, MODEL_CUSTOMER = 9_999_998, 9_999_999, 99_999
TIME_NS_MIN = 2**60
CBOR_TIME = re.compile(rb"\x1b([\x10-\x7f].{7})", re.DOTALL)
GROUP = GroupId(1)
BATCH_JOBS = 100_000


@fa.step(retry=fa.FAIL_ON_ERROR)
async def send_receipt(order: int, email: str) -> str:
    if order == BAD:
        raise ConnectionError("the mail server has refused the message")
    return f"<{order}@example.com>"


@fa.workflow
async def trial(order: int, email: str) -> None:
    await fa.sleep(3 * DAYS * DAY)


@fa.step
async def set_clock(now: float) -> None:
    """Move the wall clock of the node."""
    read, ahead_ns = time.time_ns, round((now - time.time()) * 1e9)
    time.time_ns = lambda: read() + ahead_ns


APP = fa.App([send_receipt, trial, set_clock], retention=fa.Retention(completed=KEPT, failed=KEPT))


# -- filling ---------------------------------------------------------------------------------------


def arguments(order: int, customer: int) -> tuple[int, str]:
    return order, f"c{customer:05}@example.com"


async def run_models(directory: Path) -> None:
    """Found a node, execute the runs that all others copy, and let a month pass."""
    config = fa.NodeConfig(data=directory, listen=free_addresses(1)[0], bootstrap=True)
    async with fa.Node(APP, config) as node:
        start = partial(node.client.start, attributes={"customer": f"c{MODEL_CUSTOMER}"})
        await start(trial, *arguments(GOOD, MODEL_CUSTOMER), id=f"trial-{GOOD}")
        for order in (GOOD, BAD):
            args = arguments(order, MODEL_CUSTOMER)
            job = await start(send_receipt.run, *args, id=f"receipt-{order}")
            with suppress(fa.RunError):
                await job.result()
        await node.client.execute(set_clock.run, time.time() + DAYS * DAY)


class Model:
    """The rows of a real run. A copy has its own ids, arguments, attribute and times."""

    def __init__(self, state: apsw.Connection, prefix: str, order: int) -> None:
        self._state, self._prefix, self._order = state, prefix, order
        sql = "SELECT run_id, type FROM runs WHERE workflow_id = ?"
        self._run_id, name = state.execute(sql, (f"{prefix}-{order}",)).get
        self._encode = APP.get(name, 1).run.encode
        self._rows: list[tuple[str, list[str], tuple[Any, ...]]] = []
        for table in TABLES:
            columns = [name for name, _ in (*table.key, *table.columns)]
            put = f"INSERT INTO {table.name} VALUES ({', '.join('?' * len(columns))})"
            if "run_id" in columns:
                sql = f"SELECT * FROM {table.name} WHERE run_id = ?"
                self._rows += [(put, columns, row) for row in state.execute(sql, (self._run_id,))]
        blobs = (row[-1] for _, _, row in self._rows if type(row[-1]) is bytes)
        self._times = {int.from_bytes(each) for blob in blobs for each in CBOR_TIME.findall(blob)}

    def copy(self, order: int, customer: int, later_ns: int) -> None:
        workflow_id = f"{self._prefix}-{order}"
        run_id = blake2b(workflow_id.encode(), digest_size=16).hexdigest()
        texts = [
            (f"c{MODEL_CUSTOMER}", f"c{customer:05}"),
            (str(self._order), str(order)),
            (self._run_id, run_id),
        ]
        pairs = [(old.encode(), new.encode()) for old, new in texts]
        pairs.append((self._order.to_bytes(4), order.to_bytes(4)))
        pairs += [(each.to_bytes(8), (each + later_ns).to_bytes(8)) for each in self._times]
        own = {
            "run_id": run_id,
            "workflow_id": workflow_id,
            "value": texts[0][1],
            "slot": slot_of(workflow_id),
            "input_digest": input_digest(self._encode(arguments(order, customer), {}), LEVEL),
        }

        def changed(column: str, value: Any) -> Any:
            if column in own:
                return own[column]
            if column == "ordinal":  # the copies share the log entries of their model
                return value + order * 100
            if type(value) is bytes:
                for old, new in pairs:
                    value = value.replace(old, new)
            return value + later_ns if type(value) is int and value > TIME_NS_MIN else value

        for put, columns, row in self._rows:
            self._state.execute(put, list(map(changed, columns, row)))


def fill(directory: Path, jobs: int) -> None:
    """Add the runs that the directory still lacks."""
    if not directory.exists():
        trio.run(run_models, directory)
    with closing(apsw.Connection(str(directory / state_file(GROUP, 0)))) as state:
        state.pragma("cache_size", -3_000_000)
        good, bad = Model(state, "receipt", GOOD), Model(state, "receipt", BAD)
        sleeper = Model(state, "trial", GOOD)
        done = state.execute("SELECT count(*) FROM runs WHERE type = 'send_receipt'").get - 2
        for first in range(done, jobs, BATCH_JOBS):
            numbers, before = range(first, min(first + BATCH_JOBS, jobs)), time.process_time()
            with state:
                for n in numbers:
                    run = (1_000_000 + n, n // 2 * 7919 % (jobs // 20), n * MONTH_NS // jobs)
                    (bad if n % 50 == 49 else good).copy(*run)
                    if n % 5 == 0:
                        sleeper.copy(*run)
            each_ms = (time.process_time() - before) / len(numbers) * 1000
            progress(f"{numbers.stop:,} jobs, {each_ms:.2f} ms of CPU time for each")
        applied = state.execute("SELECT idx FROM applied_index").get
    # The log lacks the copies, so a new node must not be able to catch up from it.
    with closing(DirectoryDisk(directory)) as disk, closing(LogStore.open(disk)) as log:
        log.recover(GROUP, applied, 0)
        while log.compact(GROUP, applied):
            pass


# -- measuring -------------------------------------------------------------------------------------


class Bench:
    """The nodes of one measurement, and its table."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self.addresses = folder, free_addresses(2)
        self.nodes: list[Member] = []
        self._stack = stack

    def start(self, number: int, *options: str) -> None:
        address, data = self.addresses[number], self.folder / str(number)
        command = [sys.executable, "-m", "flowactor", "node", "--app", "bench_large:APP"]
        command += ["--data", str(data), "--listen", address, *options]
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=log, stderr=log)
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        self.nodes.append(Member(process, address, command))

    def connect(self) -> fa.sync.Client:
        return fa.sync.connect(self.addresses[0], request_timeout=600)

    def cpu_seconds(self) -> float:
        return sum(node.cpu_seconds() for node in self.nodes)

    def wait_until(self, is_done: Callable[[], object]) -> None:
        while not is_done():
            if any(node.process.poll() is not None for node in self.nodes):
                raise SystemExit((self.folder / "log").read_text()[-2000:])
            time.sleep(0.5)

    def is_idle(self) -> bool:
        before = self.cpu_seconds()
        time.sleep(2)
        return self.cpu_seconds() - before < 0.05

    @contextmanager
    def row(self, name: str, repeats: int = 1) -> Iterator[list[str]]:
        """Time the block, which may add notes."""
        notes: list[str] = []
        began, cpu = time.perf_counter(), self.cpu_seconds()
        yield notes
        seconds = (time.perf_counter() - began, self.cpu_seconds() - cpu)
        figures = [f"{each / repeats:.4g}" for each in seconds]
        print_row(name, *figures, ", ".join(notes))

    def repeat(self, name: str, work: Callable[[], object]) -> None:
        with self.row(name, REPEATS):
            for _ in range(REPEATS):
                work()

    def beside_jobs(self, name: str, work: Callable[[], object]) -> None:
        with self.connect() as client, ThreadPoolExecutor(1) as pool, self.row(name) as notes:
            working, slowest = pool.submit(work), 0.0
            while not working.done():
                began = time.perf_counter()
                execute_job(client)
                slowest = max(slowest, time.perf_counter() - began)
                wait([working], 0.25)
            working.result()
            notes += [f"slowest job {slowest:.2f} s", self.sizes()]

    def restart(self, name: str) -> None:
        """Start the first node, and wait until it has executed a job."""
        self.nodes.clear()
        with self.row(name) as notes:
            self.start(0)
            self.wait_until(self._serves)
            notes.append(self.sizes())

    def _serves(self) -> bool:
        with suppress(fa.Unavailable), self.connect() as client:
            return bool(execute_job(client))
        return False

    def sizes(self) -> str:
        status = Path(f"/proc/{self.nodes[-1].process.pid}/status").read_text()
        now, peak = (int(status.split(key)[1].split()[0]) / 1024 for key in ("VmRSS:", "VmHWM:"))
        disk = sum(file.stat().st_size for file in (self.folder / "0").glob("state-?.db")) / 1e6
        return f"memory {now:,.0f} MiB (peak {peak:,.0f}), disk {disk:,.0f} MB"


def execute_job(client: fa.sync.Client) -> str:
    return client.execute(send_receipt.run, 0, "ann@example.com", retention=fa.Retention())


def measure(bench: Bench) -> None:
    bench.restart("start of the node")
    with bench.row("replay in the background") as notes:
        bench.wait_until(bench.is_idle)
        notes.append(bench.sizes())
    with bench.connect() as client:
        now = client.select().page(limit=1).runs[0].started_ns / 1e9
        at = datetime.fromtimestamp(now, UTC)
        bench.repeat("start of a run", partial(client.start, trial, 0, "ann@example.com"))
        bench.repeat("job", partial(execute_job, client))
        for terms in SEARCHES:
            bench.repeat(f"list `{terms}`", partial(client.search(terms, now=at).page, limit=50))
        bench.repeat("status", client.status)
        bench.repeat("versions", client.versions)
        bench.beside_jobs("backup", partial(client.backup, bench.folder / "backup"))
        shutil.rmtree(bench.folder / "backup")

        expired = client.search(f"closed_before={DAYS - 1}d", now=at)
        name = f"retention of {expired.count():,} jobs"
        client.execute(set_clock.run, now + KEPT - (DAYS - 1) * DAY)
    with bench.connect() as client:
        expired = client.search(f"closed_before={DAYS - 1}d", now=at)
        bench.beside_jobs(name, partial(bench.wait_until, lambda: not expired.count()))

    for name, end in (("SIGTERM", subprocess.Popen.terminate), ("SIGKILL", subprocess.Popen.kill)):
        began = time.perf_counter()
        end(bench.nodes[0].process)
        code = bench.nodes[0].process.wait()
        bench.restart(f"restart after {name} (code {code} in {time.perf_counter() - began:.1f} s)")

    def join() -> None:
        bench.start(1, "--join", bench.addresses[0])
        with bench.connect() as client:
            bench.wait_until(lambda: len(client.cluster.view().groups[-1].voters) == 2)
            execute_job(client)

    bench.beside_jobs("copy to a new node", join)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=("fill", "measure"))
    parser.add_argument("directory", type=Path)
    parser.add_argument("--jobs", type=int, default=1_000_000)
    options = parser.parse_args()
    if not 100 <= options.jobs <= 1_000_000:  # the copies need ids as long as those of the models
        parser.error("--jobs must be between 100 and 1,000,000")
    if options.action == "fill":
        fill(options.directory, options.jobs)
        return
    print(describe_machine())
    print_table("Operations", ["operation", "s", "CPU s", "notes"])
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder, ExitStack() as stack:
        shutil.copytree(options.directory, Path(folder, "0"))
        os.sync()
        measure(Bench(Path(folder), stack))


if __name__ == "__main__":
    main()
