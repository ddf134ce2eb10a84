"""What waiting runs cost a cluster in a failover, in a deploy, and when they all wake together.

The nodes run ``flowactor node`` with its defaults. Each run executes a step and then waits for a
month, like a trial period. During each event, a client executes five short jobs a second, and the
slowest of them is reported. Compare the figures with those for 100 runs, which are printed first.

    python benchmarks/bench_waiting.py [--nodes 3] [--runs 100 100000] [--kind sleeping]
                                       [--events kill deploy check signal storms] [--data FOLDER]

Starting the runs takes most of the time. With ``--data``, a later call can use them again, and
``copy_waiting.py`` can multiply them. After its option ``--due``, ``--events timers`` measures a
storm of timers without the bulk signal that ``storms`` begins with.
"""

import argparse
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio
from support.common import describe_machine, free_addresses
from support.tables import print_row, print_table

import flowactor as fa

HEADINGS = (
    "event",
    "seconds",
    "slowest job, s",
    "largest node, MiB",
    "at the end, MiB",
    "changes of a leader",
    "changes of an owner",
)
MONTH = 30 * 86_400
POLLS_MAX = 36_000
"""With ten polls a second, nothing is awaited for longer than an hour."""


@fa.step
async def mail(customer: int) -> int:
    return customer


@fa.workflow
class Trial:
    ends_at = 0.0

    async def run(self, customer: int) -> None:
        await mail(customer)
        if not await fa.wait_condition(lambda: self.ends_at > 0, timeout=MONTH):
            await mail(customer)
        elif (seconds := self.ends_at - fa.time_ns() / 1e9) > 0:
            await fa.sleep(seconds)
            await mail(customer)

    @fa.signal
    def end_at(self, timestamp: float) -> None:
        self.ends_at = timestamp


SERIAL = fa.Queue("serial", concurrency=1)
APP = fa.App([Trial, mail], queues=[SERIAL])


class Nodes:
    """The processes of a cluster. They keep their addresses and their log in ``folder``."""

    def __init__(self, folder: Path, count: int) -> None:
        folder.mkdir(exist_ok=True)
        known = folder / "addresses"
        if not known.exists():
            known.write_text(" ".join(free_addresses(2 * count)))
        addresses = known.read_text().split()
        self.folder = folder
        self.addresses = addresses[:count]
        self._metrics = addresses[count:]
        self.processes: dict[int, subprocess.Popen[bytes]] = {}

    def start(self, number: int) -> None:
        command = [sys.executable, "-m", "flowactor", "node", "--app", "bench_waiting:APP"]
        command += ["--data", str(self.folder / str(number)), "--listen", self.addresses[number]]
        command += ["--bootstrap", "--peers", ",".join(self.addresses), "--json"]
        command += ["--metrics", self._metrics[number]]
        with (self.folder / "log").open("a") as log:
            here = Path(__file__).parent
            self.processes[number] = subprocess.Popen(command, cwd=here, stdout=log, stderr=log)

    def wait_until(self, number: int, check: str) -> None:
        """Wait until a node passes the check ``ready`` or ``safe-to-stop``."""
        for _ in range(POLLS_MAX):
            url = f"http://{self._metrics[number]}/{check}"
            with suppress(OSError), urllib.request.urlopen(url, timeout=60):
                return
            if self.processes[number].poll() is not None:
                break
            time.sleep(0.1)
        raise SystemExit((self.folder / "log").read_text()[-2000:])

    def restart(self, number: int, how: signal.Signals, down_seconds: float) -> float:
        """Return how long the new process takes to become ready."""
        if how is signal.SIGTERM and len(self.addresses) >= 3:  # as the manual's procedure does
            self.wait_until(number, "safe-to-stop")
        process = self.processes.pop(number)
        process.send_signal(how)
        process.wait()
        time.sleep(down_seconds)
        began = time.monotonic()
        self.start(number)
        self.wait_until(number, "ready")
        return time.monotonic() - began

    def largest_mib(self) -> int:
        pages = 0
        for process in list(self.processes.values()):
            with suppress(OSError):
                pages = max(pages, int(Path(f"/proc/{process.pid}/statm").read_text().split()[1]))
        return pages * os.sysconf("SC_PAGE_SIZE") >> 20

    def logged(self) -> Counter[str]:
        """How often each string occurs in the log, such as the name of an event."""
        return Counter((self.folder / "log").read_text().split('"'))


@asynccontextmanager
async def watched(name: str, nodes: Nodes, client: fa.Client) -> AsyncIterator[None]:
    """Execute short jobs during the block and for ten more seconds, and print how they fared."""
    durations, sizes = [], []
    is_over = trio.Event()

    async def execute_jobs() -> None:
        while not is_over.is_set():
            sent = time.monotonic()
            await client.execute(mail.run, 7)
            durations.append(time.monotonic() - sent)
            sizes.append(nodes.largest_mib())
            await trio.sleep(0.2)

    before = nodes.logged()
    began = time.monotonic()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(execute_jobs)
        yield
        seconds = time.monotonic() - began
        await trio.sleep(10)
        is_over.set()
    logged = nodes.logged() - before
    figures = [f"{seconds:.0f}", f"{max(durations):.2f}", max(sizes), sizes[-1]]
    print_event(name, *figures, logged["LeaderChanged"], logged["OwnerChanged"])


def print_event(*cells: object) -> None:
    """Print a row, whose last columns may be empty."""
    print_row(*cells, *[""] * (len(HEADINGS) - len(cells)))


async def start_runs(client: fa.Client, total: int, kind: str) -> None:
    async def start(numbers: Iterator[int]) -> None:
        delay = MONTH if kind == "delayed" else None
        queue = SERIAL if kind == "queued" else None
        for number in numbers:
            await client.start(Trial.run, number, id=f"trial-{number}", delay=delay, queue=queue)

    numbers = iter(range(await client.select(type=Trial).count(), total))
    async with trio.open_nursery() as nursery:
        for _ in range(64):
            nursery.start_soon(start, numbers)
    await trio.sleep(15 if total > 1000 else 2)  # for the latest runs to be unloaded or replayed


async def measure_signals(client: fa.Client, total: int) -> None:
    """The time from sending a signal until the result of its run is known."""
    durations = []
    for number in range(total // 2, total // 2 + 40):
        run = client.get_handle(f"trial-{number}")
        if (await run.describe()).status.is_open:
            sent = time.monotonic()
            await run.signal(Trial.end_at, 1.0)
            await run.result()
            durations.append(time.monotonic() - sent)
    print_event("a signal, the median", f"{statistics.median(durations):.4f}")


async def measure_check(nodes: Nodes, client: fa.Client) -> None:
    """Wait until the nodes have replayed all dormant runs, as they do after each start."""
    unchecked = (await client.status()).unchecked_runs
    async with watched(f"the background check of {unchecked} runs", nodes, client):
        for _ in range(POLLS_MAX // 10):
            if not (await client.status()).unchecked_runs:
                break
            await trio.sleep(1)


async def measure_storms(nodes: Nodes, client: fa.Client, total: int) -> None:
    """A bulk signal gives all runs a timer for the same moment, at which they execute a step."""
    waiting = client.select(type=Trial, status="running")
    moment = time.time() + 30 + total * len(nodes.addresses) / 500
    async with watched("a bulk signal", nodes, client):
        await waiting.signal(Trial.end_at, moment)
    await trio.sleep(max(moment - time.time() - 1, 0))
    await measure_timers(nodes, client)


async def measure_timers(nodes: Nodes, client: fa.Client) -> None:
    """Wait for the end of all runs, whose timers are about to fire."""
    waiting = client.select(type=Trial, status="running")
    async with watched(f"{await waiting.count()} timers at once", nodes, client):
        for _ in range(POLLS_MAX // 10):
            await trio.sleep(1)
            if not await waiting.count():
                break


async def measure(nodes: Nodes, options: argparse.Namespace) -> None:
    async with fa.connect(nodes.addresses, request_timeout=120) as client:
        for total in options.runs:
            await start_runs(client, total, options.kind)
            print_table(f"{total} {options.kind} runs", HEADINGS)
            print_event("at rest", "", "", nodes.largest_mib())
            if "kill" in options.events:
                async with watched("kill -9", nodes, client):
                    down_seconds = 5 if options.nodes > 1 else 0
                    await trio.to_thread.run_sync(nodes.restart, 0, signal.SIGKILL, down_seconds)
            if "deploy" in options.events:
                async with watched("a rolling deploy", nodes, client):
                    seconds = [
                        await trio.to_thread.run_sync(nodes.restart, number, signal.SIGTERM, 0)
                        for number in range(options.nodes)
                    ]
                print_event("the slowest start of a node", f"{max(seconds):.1f}")
            if "check" in options.events:
                await measure_check(nodes, client)
            if "signal" in options.events and options.kind == "sleeping":
                await measure_signals(client, total)
        if "timers" in options.events:
            await measure_timers(nodes, client)
        if "storms" in options.events and options.kind == "sleeping":
            await measure_storms(nodes, client, options.runs[-1])


def main() -> None:
    events = ["kill", "deploy", "check", "signal", "storms"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=3)
    parser.add_argument("--runs", type=int, nargs="+", default=[100, 100_000])
    parser.add_argument("--kind", choices=["sleeping", "delayed", "queued"], default="sleeping")
    parser.add_argument("--events", nargs="*", choices=[*events, "timers"], default=events)
    parser.add_argument("--data", type=Path)
    options = parser.parse_args()
    print(describe_machine())
    with tempfile.TemporaryDirectory() as folder:
        nodes = Nodes((options.data or Path(folder)).resolve(), options.nodes)
        try:
            for number in range(options.nodes):
                nodes.start(number)
            for number in range(options.nodes):
                nodes.wait_until(number, "ready")
            trio.run(measure, nodes, options)
        finally:
            for process in nodes.processes.values():
                process.kill()
                process.wait()


if __name__ == "__main__":
    main()
