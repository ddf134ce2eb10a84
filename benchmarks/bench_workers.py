"""What workers cost their node, and how throughput grows with their number.

One node runs in its own process, and only its CPU time is counted. The workload is the one of
bench_steps.py. The defaults take about two minutes. It needs Linux and Pydantic.

    python benchmarks/bench_workers.py
    python benchmarks/bench_workers.py --parts cpu --values integer --loads 32
"""

import argparse
import asyncio
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from comparison.rounds import positive
from comparison.workload import (
    FIRST_WARM_UP_RUNS,
    PASSED,
    START_SECONDS_MAX,
    STEPS,
    checked_run,
    declared,
    free_ports,
    process_tree,
    repeat,
    server,
    step_function,
    wait_for_port,
)
from support.common import describe_machine, progress
from support.tables import print_table

import flowactor as fa

SLEEPING_SLOTS = 4
"""Slots of each worker for sleeping steps."""
PLACES = {"local": None, "remote": "bench"}
"""The labels of the steps that are compared."""

STEPS_OF = {
    (name, place): fa.step(name=f"{name}-{place}", on=label)(step_function(name, "async"))
    for name in PASSED
    for place, label in PLACES.items()
}
SLEPT: list[float] = []
"""When each sleeping step has ended. Their workers run in the process of the benchmark."""


def workflow_of(name: str, place: str) -> Any:
    step = STEPS_OF[name, place]

    async def run(value):
        for _ in range(STEPS):
            value = await step(value)
        return value

    return fa.workflow(declared(run, f"{name}_{place}", PASSED[name].hint))


@fa.step(on="sleepy")
async def nap(seconds: float) -> None:
    await asyncio.sleep(seconds)
    SLEPT.append(time.perf_counter())


@fa.workflow
async def keep_napping(seconds: float) -> None:
    while True:
        await nap(seconds)


WORKFLOWS = {key: workflow_of(*key) for key in STEPS_OF}
app = fa.App([*WORKFLOWS.values(), keep_napping], loop="asyncio")
worker_app = fa.App([STEPS_OF[name, "remote"] for name in PASSED], loop="asyncio")
sleepy_app = fa.App([nap], loop="asyncio")


class Bench:
    """The measurements, each with one table."""

    def __init__(
        self, chosen: argparse.Namespace, client: fa.Client, address: str, pid: int, folder: Path
    ) -> None:
        self.chosen, self.client, self.address = chosen, client, address
        self.pid, self.folder = pid, folder

    def node_cpu(self) -> float:
        return process_tree()[self.pid]

    async def cpu(self) -> None:
        """Local and remote steps take turns, so that other load affects both alike."""
        command = [sys.executable, "-m", "flowactor", "worker", "--app", "bench_workers:worker_app"]
        command += ["--connect", self.address, "--slots", str(max(self.chosen.loads))]
        rows = []
        with server(command, self.folder / "worker.log", cwd=Path(__file__).parent):
            for name in self.chosen.values:
                for place in PLACES:
                    async with asyncio.timeout(START_SECONDS_MAX):
                        await self.run_of(name, place)()
                    await repeat(self.run_of(name, place), 8, 2.0, FIRST_WARM_UP_RUNS)
                for load in self.chosen.loads:
                    progress(f"{PASSED[name].title}, {load} at once ...")
                    rounds = [
                        [await self.cpu_per_step(name, place, load) for place in PLACES]
                        for _ in range(self.chosen.rounds)
                    ]
                    local, remote = map(statistics.median, zip(*rounds, strict=True))
                    ratio = statistics.median(far / max(near, 1e-9) for near, far in rounds)
                    figures = (f"{local:.3f}", f"{remote:.3f}", f"{ratio:.2f}")
                    rows.append([PASSED[name].title, str(load), *figures])
        headings = ["value", "runs at once", "local", "remote", "ratio"]
        print_table("The node's CPU time per step in ms (aim: a ratio up to 1.5)", headings, rows)

    def run_of(self, name: str, place: str) -> Any:
        workflow = WORKFLOWS[name, place]
        return checked_run(lambda _, __, value: self.client.execute(workflow, value), name, "async")

    async def cpu_per_step(self, name: str, place: str, load: int) -> float:
        before = self.node_cpu()
        runs = len(await repeat(self.run_of(name, place), load, self.chosen.seconds))
        return (self.node_cpu() - before) * 1000 / (runs * STEPS)

    @asynccontextmanager
    async def workers(self, count: int) -> AsyncIterator[None]:
        """Workers for the sleeping steps. They need little CPU time, so they share this process."""
        async with AsyncExitStack() as stack:
            for number in range(count):
                worker = fa.Worker(
                    sleepy_app, self.address, name=f"w{number}", slots=SLEEPING_SLOTS
                )
                await stack.enter_async_context(worker)
            async with asyncio.timeout(START_SECONDS_MAX):
                while await self.count_workers() != count:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
            yield

    async def count_workers(self) -> int:
        return sum("sleepy" in each.labels for each in (await self.client.workers()).workers)

    async def scaling(self) -> None:
        """There are twice as many runs as slots, so that a step is always waiting."""
        rows, sleep = [], self.chosen.sleep
        for count in self.chosen.workers:
            progress(f"{count} workers with sleeping steps ...")
            slots = count * SLEEPING_SLOTS
            async with self.workers(count):
                runs = [await self.client.start(keep_napping, sleep) for _ in range(2 * slots)]
                await asyncio.sleep(self.chosen.seconds / 2)
                SLEPT.clear()
                async with asyncio.timeout(START_SECONDS_MAX):
                    await asyncio.sleep(2 * self.chosen.seconds)
                    while len(SLEPT) <= slots:  # noqa: ASYNC110
                        await asyncio.sleep(sleep)
                # The slots work in lockstep, so only whole turns of all of them are counted.
                steps = (len(SLEPT) - 1) // slots * slots
                rate = steps / (SLEPT[steps] - SLEPT[0])
                await asyncio.gather(*(run.terminate() for run in runs))
            rows.append([str(count), f"{rate:,.1f}", f"{rate * sleep / slots:.0%}"])
        title = f"Steps that sleep {sleep} s, with {SLEEPING_SLOTS} slots per worker"
        headings = ["workers", "steps per second", "of the ideal"]
        print_table(f"{title} (aim: linear growth)", headings, rows)

    async def idle(self) -> None:
        rows = []
        for count in (0, self.chosen.idle):
            progress(f"{count} idle workers ...")
            async with self.workers(count):
                await asyncio.sleep(self.chosen.seconds)
                before, start = self.node_cpu(), time.perf_counter()
                await asyncio.sleep(5 * self.chosen.seconds)
                share = (self.node_cpu() - before) / (time.perf_counter() - start)
                if await self.count_workers() != count:
                    raise SystemExit("idle workers have lost their connections")
            rows.append([str(count), f"{share:.1%}"])
        headings = ["idle workers", "share of a core"]
        print_table("The CPU time of an idle node (aim: under 5%)", headings, rows)


async def measure(chosen: argparse.Namespace, address: str, pid: int, folder: Path) -> None:
    async with fa.connect(address) as client:
        bench = Bench(chosen, client, address, pid, folder)
        for part in chosen.parts:
            await getattr(bench, part)()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add, parts = parser.add_argument, ["idle", "cpu", "scaling"]
    add("--parts", nargs="+", choices=parts, default=parts, help="what to measure")
    add("--values", nargs="+", choices=PASSED, default=["integer", "model", "work"])
    add("--loads", nargs="+", type=positive, default=[1, 32], help="runs at once")
    add("--workers", nargs="+", type=positive, default=[1, 2, 4, 8, 16], help="numbers to compare")
    add("--sleep", type=float, default=0.2, help="seconds that a sleeping step takes")
    add("--idle", type=positive, default=200, help="number of idle workers")
    add("--rounds", type=positive, default=3, help="rounds for each comparison of CPU time")
    add("--seconds", type=float, default=2.0, help="length of a round; other times scale with it")
    chosen = parser.parse_args()
    [port] = free_ports(1)
    address = f"127.0.0.1:{port}"
    print(f"{describe_machine()}.")
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as name:
        folder = Path(name)
        command = [sys.executable, "-m", "flowactor", "node", "--app", "bench_workers:app"]
        command += ["--listen", address, "--data", str(folder / "node"), "--bootstrap"]
        with server(command, folder / "node.log", cwd=Path(__file__).parent) as node:
            wait_for_port(port)
            asyncio.run(measure(chosen, address, node.pid, folder))


if __name__ == "__main__":
    main()
