"""What a checkpoint inside a step costs, next to a step that returns the same value.

Each run makes its calls one after another: as steps, or as calls of fa.compute in a single step.
The nodes and the client share this process, so the CPU time includes all of them. The two kinds
take turns. The exit code is 1 if a checkpoint takes more CPU time than a step.

    python benchmarks/bench_checkpoints.py
"""

import argparse
import itertools
import socket
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from common import describe_machine
from rounds import positive, print_table

import flowactor as fa


async def make(size: int) -> str:
    return "x" * size


make_in_step = fa.step(make)


@fa.workflow
async def steps(calls: int, size: int) -> None:
    for _ in range(calls):
        await make_in_step(size)


@fa.step
async def checkpoints(calls: int, size: int) -> None:
    for _ in range(calls):
        await fa.compute("make", make, size)


APP = fa.App([steps, checkpoints], loop="asyncio")


def measure(client: fa.sync.Client, calls: int, size: int, load: int, rounds: int) -> list[float]:
    """The median CPU time of a step and of a checkpoint, then their wall time, in ms per call."""
    cpu: list[list[float]] = [[], []]
    wall: list[list[float]] = [[], []]
    for _ in range(rounds + 1):  # the first round warms up
        for kind, workflow in enumerate((steps.run, checkpoints.run)):
            cpu_before, before = time.process_time(), time.perf_counter()
            for run in [client.start(workflow, calls, size) for _ in range(load)]:
                run.result()
            cpu[kind].append((time.process_time() - cpu_before) * 1000 / (calls * load))
            wall[kind].append((time.perf_counter() - before) * 1000 / (calls * load))
    return [statistics.median(each[1:]) for each in (*cpu, *wall)]


def free_addresses(count: int) -> list[str]:
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [f"127.0.0.1:{probe.getsockname()[1]}" for probe in probes]


def start_nodes(stack: ExitStack, count: int) -> fa.sync.Client:
    folder, addresses = (
        Path(stack.enter_context(tempfile.TemporaryDirectory())),
        free_addresses(count),
    )
    nodes = [
        fa.sync.Node(APP, fa.NodeConfig(data=folder / str(n), listen=address, peers=addresses))
        for n, address in enumerate(addresses)
    ]
    with ThreadPoolExecutor(count) as threads:  # each node waits for the others
        for node in threads.map(lambda node: node.__enter__(), nodes):
            stack.push(node)
    return nodes[0].client


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--nodes", nargs="+", type=positive, default=[1, 3])
    add("--loads", nargs="+", type=positive, default=[1, 20], help="runs at once")
    add("--sizes", nargs="+", type=positive, default=[10, 4000], help="bytes of each result")
    add("--calls", type=positive, default=100, help="calls in each run")
    add("--rounds", type=positive, default=5)
    chosen, rows, worst = parser.parse_args(), [], 0.0
    for count in chosen.nodes:
        with ExitStack() as stack:
            client = start_nodes(stack, count)
            for load, size in itertools.product(chosen.loads, chosen.sizes):
                figures = measure(client, chosen.calls, size, load, chosen.rounds)
                worst = max(worst, figures[1] / figures[0])
                rows.append([str(count), str(load), str(size), *(f"{f:.3f}" for f in figures)])
    print(f"{describe_machine()}. Medians of {chosen.rounds} rounds.")
    headings = ["nodes", "runs at once", "bytes", "CPU, step", "CPU, checkpoint"]
    print_table("Milliseconds per call", [*headings, "wall, step", "wall, checkpoint"], rows)
    sys.exit(worst > 1)


if __name__ == "__main__":
    main()
