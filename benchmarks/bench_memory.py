"""The memory of a node whose runs only wait, half of them for a signal, half for a distant timer.

Resident memory is that of the whole process, so the first runs share what every node has. The split
says which part of flowactor allocated the memory. It comes from a second node that traces its
allocations, which makes it several times slower.

    python benchmarks/bench_memory.py [--runs N ...] [--quick]
"""

import argparse
import gc
import os
import sys
import tracemalloc
from collections import Counter
from pathlib import Path
from typing import Any

import attrs
import trio
from support.common import describe_machine, members, progress
from support.member import member_main
from support.tables import print_row, print_table

import flowactor as fa

RUNS = (1000, 10_000, 100_000)
RUNS_TRACED_MAX = 10_000
AT_ONCE = 256
MONTH_SECONDS = 30 * 24 * 3600
PARTS = {
    "state": ("flowactor/machine/", "flowactor/codec/", "flowactor/identity"),
    "interpreter": ("flowactor/workflow/", "benchmarks/", "/contextlib", "/random"),
    "actor and task": ("flowactor/cluster/runs/", "flowactor/concurrency/", "/trio/", "/outcome/"),
}
"""Where the memory of each part is allocated. All other places are the rest."""


@fa.workflow
class WaitsForSignal:
    def __init__(self) -> None:
        self.answer = ""

    @fa.signal
    def reply(self, answer: str) -> None:
        self.answer = answer

    async def run(self, customer: str) -> str:
        await fa.wait_condition(lambda: self.answer)
        return customer + self.answer


@fa.workflow
class WaitsForTimer:
    async def run(self, customer: str) -> str:
        await fa.sleep(MONTH_SECONDS)
        return customer


@attrs.frozen
class Line:
    """Kibibytes for each run, except ``resident_mib``, which is the whole process."""

    runs: int
    resident_mib: float
    resident_kib: float
    parts_kib: dict[str, float] | None


# -- inside the node ------------------------------------------------------------------------------


def resident_bytes() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def part_of(file: str) -> str:
    for part, places in PARTS.items():
        if any(place in file for place in places):
            return part
    return "rest"


async def trace(_: fa.Node, __: dict[str, Any]) -> dict[str, Any]:
    tracemalloc.start()
    return {}


async def start_runs(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    """Start runs until there are ``runs``, and measure once all of them wait."""
    open_runs = node.group.machine.runs
    numbers = iter(range(len(open_runs), order["runs"]))

    async def work() -> None:
        for number in numbers:
            workflow = (WaitsForSignal, WaitsForTimer)[number % 2]
            await node.client.start(workflow.run, f"customer {number}", id=f"run {number}")

    async with trio.open_nursery() as nursery:
        for _ in range(AT_ONCE):
            nursery.start_soon(work)
    while not all(run.position for run in open_runs.values()):  # noqa: ASYNC110
        await trio.sleep(0.1)
    gc.collect()
    parts: Counter[str] = Counter()
    if tracemalloc.is_tracing():
        for found in tracemalloc.take_snapshot().statistics("filename"):
            parts[part_of(found.traceback[0].filename)] += found.size
    return {"resident": resident_bytes(), "parts": parts}


async def rest(_: fa.Node, __: dict[str, Any]) -> dict[str, Any]:
    gc.collect()
    return {"resident": resident_bytes()}


# -- outside --------------------------------------------------------------------------------------


def measure(runs: int) -> Line:
    progress(f"{runs:,} runs ...")
    with members(__file__, 1) as (node,):
        empty = node.ask(order="rest")["resident"]
        resident = node.ask(order="start", runs=runs)["resident"]
    parts = None
    if runs <= RUNS_TRACED_MAX:
        progress(f"{runs:,} runs, traced ...")
        with members(__file__, 1) as (node,):
            node.ask(order="trace")
            found = node.ask(order="start", runs=runs)["parts"]
        parts = {part: found.get(part, 0) / runs / 1024 for part in (*PARTS, "rest")}
    return Line(runs, resident / 2**20, (resident - empty) / runs / 1024, parts)


def report(lines: list[Line]) -> None:
    print(describe_machine())
    parts = (*PARTS, "rest")
    print_table("Memory", ["waiting runs", "node MiB", "KiB/run", *(f"{x} KiB" for x in parts)])
    for line in lines:
        split = (f"{line.parts_kib[part]:.1f}" if line.parts_kib else "" for part in parts)
        print_row(f"{line.runs:,}", f"{line.resident_mib:,.0f}", f"{line.resident_kib:.1f}", *split)


def main() -> None:
    parser = argparse.ArgumentParser(description="The memory of a node whose runs only wait.")
    parser.add_argument("--runs", type=int, nargs="+", help="how many; may be repeated")
    parser.add_argument("--quick", action="store_true", help="under 40 seconds")
    chosen = parser.parse_args()
    counts = chosen.runs or (RUNS[:1] if chosen.quick else RUNS)
    report([measure(runs) for runs in counts])


if __name__ == "__main__":
    if "--member" in sys.argv:
        member_main(
            fa.App([WaitsForSignal, WaitsForTimer]),
            {"rest": rest, "start": start_runs, "trace": trace},
        )
    else:
        main()
