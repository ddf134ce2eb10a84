"""The pauses of the garbage collector, on three nodes with many waiting runs.

The nodes run ``flowactor node`` with its defaults. Once the runs are waiting, jobs parse XML, which
leaves cyclic garbage. A pause costs a lease if any waiting run gets another owner.

    python benchmarks/bench_garbage.py [--waiting 20000] [--jobs 150]
"""

import argparse
import gc
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from xml.dom import minidom

from support.common import describe_machine, free_addresses
from support.tables import print_table

import flowactor as fa

DOCUMENT = "<rows>" + "<row id='1'>text</row>" * 20_000 + "</rows>"
SETTLING_SECONDS = 20
"""Standbys replay a run only after it has waited for a while."""


class Pauses:
    """The longest collection of this process, in wall-clock time and in CPU time."""

    longest = longest_cpu = _began = _began_cpu = 0.0

    def note(self, phase: str, _: dict[str, int]) -> None:
        if phase == "start":
            self._began, self._began_cpu = time.perf_counter(), time.thread_time()
        else:
            self.longest = max(self.longest, time.perf_counter() - self._began)
            self.longest_cpu = max(self.longest_cpu, time.thread_time() - self._began_cpu)


PAUSES = Pauses()
gc.callbacks.append(PAUSES.note)


@fa.workflow
async def trial(customer: int) -> int:
    await fa.sleep(30 * 86_400)
    return customer


@fa.step
def parse() -> tuple[int, float, float]:
    """Return the size of the process in MiB, and its longest pause so far."""
    minidom.parseString(DOCUMENT)  # noqa: S318
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * os.sysconf("SC_PAGE_SIZE") >> 20, PAUSES.longest, PAUSES.longest_cpu


APP = fa.App([trial, parse])


def start_nodes(stack: ExitStack, folder: Path) -> str:
    addresses = free_addresses(3)
    peers, log = ",".join(addresses), stack.enter_context((folder / "log").open("a"))
    for number, address in enumerate(addresses):
        command = [sys.executable, "-m", "flowactor", "node", "--app", "bench_garbage:APP"]
        command += ["--data", str(folder / str(number)), "--listen", address, "--peers", peers]
        command += ["--json"]
        process = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=log, stderr=log)
        stack.enter_context(process)
        stack.callback(process.kill)
    return peers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--waiting", type=int, default=20_000)
    parser.add_argument("--jobs", type=int, default=150)
    options = parser.parse_args()
    print(describe_machine())
    with tempfile.TemporaryDirectory() as folder, ExitStack() as stack:
        peers = start_nodes(stack, Path(folder))
        client = stack.enter_context(fa.sync.connect(peers, connect_timeout=60))
        with ThreadPoolExecutor(32) as pool:
            list(pool.map(lambda number: client.start(trial, number), range(options.waiting)))
        time.sleep(SETTLING_SECONDS)
        reports = [client.execute(parse.run) for _ in range(options.jobs)]
        events = Counter(Path(folder, "log").read_text().split('"'))
    sizes, pauses, cpu_pauses = zip(*reports, strict=True)
    half = len(sizes) // 2
    rows = {
        "memory after the first job, MiB": sizes[0],
        "peak in the first half of the jobs, MiB": max(sizes[:half]),
        "peak in the second half of the jobs, MiB": max(sizes[half:]),
        "longest pause, s": f"{max(pauses):.2f}",
        "CPU time of the longest pause, s": f"{max(cpu_pauses):.2f}",
        "logged changes of a run's owner": events["OwnerChanged"],
    }
    print_table("Garbage collection", ["figure", "value"], rows.items())


if __name__ == "__main__":
    main()
