"""What cores and machines add: ``flowactor node --cores``, with runs of five steps from one client.

All processes share this computer. So besides the measured steps per second, it estimates what they
would do with a core each: the steps divided by the CPU time of the busiest process. The estimate
ignores the client, the disk and the network. The setups alternate, and the table has the medians.

    python benchmarks/bench_cores.py [--setups 1x1 1x2 3x1] [--work 0 10] [--rounds 3]
"""

import argparse
import asyncio
import itertools
import os
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, contextmanager
from pathlib import Path

from comparison.workload import STEPS, Order, next_order, order_of
from support.common import describe_machine
from support.tables import print_row, print_table

import flowactor as fa
from flowactor.limits import SLOTS

ORDER = order_of(10)
RUNS_PER_PROCESS = 48
FIRST_PORT = 21_000
PORTS = 100
"""Of each machine."""
SETTLE_SECONDS = 300


@fa.step
def advance(order: Order, milliseconds: int) -> Order:
    until = time.thread_time() + milliseconds / 1000
    while time.thread_time() < until:
        sum(range(500))
    return next_order(order)


@fa.workflow
async def chain(order: Order, milliseconds: int) -> Order:
    for _ in range(STEPS):
        order = await advance(order, milliseconds)
    return order


app = fa.App([chain])


@contextmanager
def cluster(machines, cores):
    """Start the nodes, and yield the ids of their processes."""
    with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder, ExitStack() as stack:
        pids = []
        for number in range(machines):
            command = [sys.executable, "-m", "flowactor", "node", "--app", "bench_cores:app"]
            command += ["--data", f"{folder}/{number}", "--listen", address(number)]
            command += ["--cores", str(cores), "--log-level", "error"]
            command += ["--join", address(0)] if number else ["--bootstrap"]
            node = subprocess.Popen(command, cwd=Path(__file__).parent, stdout=subprocess.PIPE)
            stack.enter_context(node)
            stack.callback(node.kill)
            if not node.stdout.readline():
                raise SystemExit("a node did not start")
            children = Path(f"/proc/{node.pid}/task/{node.pid}/children").read_text().split()
            pids += children if cores > 1 else [node.pid]
        yield pids


def address(machine):
    return f"127.0.0.1:{FIRST_PORT + PORTS * machine}"


def cpu_seconds(pid):
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


async def settle(client, processes):
    async with asyncio.timeout(SETTLE_SECONDS):
        while True:
            view = await client.cluster.view()
            groups = view.placements
            is_even = all(x.voters == x.members and x.slots >= SLOTS // len(groups) for x in groups)
            if is_even and not view.moves and sum(bool(x.groups) for x in view.nodes) == processes:
                return
            await asyncio.sleep(0.5)


async def load(client, names, runs, milliseconds, seconds):
    """Keep this many runs going, and return the number of steps."""
    until = time.monotonic() + seconds

    async def caller():
        steps = 0
        while time.monotonic() < until:
            order = await client.execute(chain, ORDER, milliseconds, id=next(names))
            assert order.stage == STEPS
            steps += STEPS
        return steps

    return sum(await asyncio.gather(*(caller() for _ in range(runs))))


async def measure(pids, milliseconds, seconds):
    """Return the measured and the estimated steps per second."""
    names, runs = (f"run-{n}" for n in itertools.count()), RUNS_PER_PROCESS * len(pids)
    async with fa.connect(address(0)) as client:
        await settle(client, len(pids))
        await load(client, names, runs, milliseconds, seconds / 2)
        before, began = list(map(cpu_seconds, pids)), time.monotonic()
        steps = await load(client, names, runs, milliseconds, seconds)
        used = [cpu_seconds(pid) - earlier for pid, earlier in zip(pids, before, strict=True)]
        print(" ".join(f"{1000 * x / steps:.2f}" for x in used), "ms per step", file=sys.stderr)
        return steps / (time.monotonic() - began), steps / max(used)


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    setups = ["1x1", "1x2", "3x1", "1x8", "3x4"]
    parser.add_argument("--setups", nargs="+", default=setups, help="MACHINESxCORES")
    parser.add_argument("--work", nargs="+", type=int, default=[0], help="CPU ms of each step")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=8)
    chosen = parser.parse_args()
    results = {}
    for _, work, setup in itertools.product(range(chosen.rounds), chosen.work, chosen.setups):
        print(f"{setup}, {work} ms: ", end="", file=sys.stderr, flush=True)
        with cluster(*map(int, setup.split("x"))) as pids:
            found = asyncio.run(measure(pids, work, chosen.seconds))
        results.setdefault((work, setup), []).append(found)
    print(describe_machine())
    headings = ["machines x cores", "CPU ms per step", "steps per second", "with a core each"]
    print_table("Cores and machines", headings)
    for (work, setup), rounds in results.items():
        print_row(setup, work, *(f"{statistics.median(x):,.0f}" for x in zip(*rounds, strict=True)))


if __name__ == "__main__":
    main()
