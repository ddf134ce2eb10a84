"""What lives long, on one node with real files: a run of 200,000 steps, and 100,000 actors.

The steps are written one after another through interpreter, log and machine, without a node. The
recovery is timed from the start of a new node to the answer of a query, while a client asks how far
the replay is. Each actor gets an update that sets a reminder; the memory of the process is read
after each fifth of them.

    python benchmarks/bench_long_lives.py [--quick]
"""

import tempfile
import time
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

import trio
from bench_memory import resident_bytes
from support.common import describe_machine, options, progress
from support.past import past
from support.tables import print_table

import flowactor as fa
from flowactor.cluster.group.compaction import Compaction
from flowactor.workflow import definition_of

CALLERS = 64
Figures = dict[str, int | list[int]]


@fa.step
async def increment(number: int) -> int:
    return number + 1


@fa.workflow
class Long:
    count = 0

    async def run(self, steps: int) -> None:
        for _ in range(steps):
            self.count = await increment(self.count)
        await fa.sleep_forever()

    @fa.query
    def counted(self) -> int:
        return self.count


@fa.actor(idle=3600)
@dataclass
class Visitor:
    key: str
    visits: int = 0

    @fa.update
    def visit(self) -> int:
        self.visits += 1
        fa.remind(self.visit, after=86_400)
        return self.visits


def node_in(folder: str) -> fa.Node:
    config = fa.NodeConfig(data=folder, listen="127.0.0.1:0", bootstrap=True)
    return fa.Node(fa.App([Long, Visitor]), config)


async def long_run(folder: str, steps: int) -> Figures:
    async with node_in(folder) as node:
        await node.client.start(Long.run, 0)
    progress(f"writing {steps:,} steps")
    with past(Path(folder), Compaction()) as written:
        written.long_run("long", definition_of(Long), steps)
    waits: list[float] = []

    async def watch() -> None:
        await run.describe()  # the first answer waits for an election
        while True:
            asked = time.perf_counter()
            await run.describe()
            waits.append(time.perf_counter() - asked)
            await trio.sleep(0.05)

    begun, cpu, before = time.perf_counter(), time.process_time(), resident_bytes()
    async with node_in(folder) as node, trio.open_nursery() as nursery:
        run = node.client.get_handle("long")
        nursery.start_soon(watch)
        counted = 0
        while counted != steps:
            with suppress(fa.DeadlineExceeded, fa.Unavailable):  # on a busy machine
                counted = await run.query(Long.counted)
        figures: Figures = {
            "steps": steps,
            "recovered steps per second": round(steps / (time.perf_counter() - begun)),
            "recovered steps per CPU second": round(steps / (time.process_time() - cpu)),
            "longest request meanwhile, ms": round(1000 * max(waits, default=0)),
            "more memory, MB": (resident_bytes() - before) // 10**6,
        }
        nursery.cancel_scope.cancel()
    return figures


async def visit(client: fa.Client, keys: range, expected: int) -> int:
    """Update each actor once. Return the CPU time of one update, in microseconds."""

    async def caller(left: Iterator[int]) -> None:
        for key in left:
            assert await client.get_actor(Visitor, str(key)).update(Visitor.visit) == expected

    cpu, left = time.process_time(), iter(keys)
    async with trio.open_nursery() as nursery:
        for _ in range(CALLERS):
            nursery.start_soon(caller, left)
    return round((time.process_time() - cpu) / len(keys) * 10**6)


async def many_actors(folder: str, count: int) -> Figures:
    memory, costs, fifth = [], [], count // 5
    async with node_in(folder) as node:
        for first in range(0, count, fifth):
            progress(f"{first:,} of {count:,} actors")
            costs.append(await visit(node.client, range(first, first + fifth), 1))
            memory.append(resident_bytes() // 10**6)
        return {
            "actors": count,
            "actors in memory": len(node.group.machine.runs),
            "memory, MB": memory,
            "CPU to create one, us": costs,
            "CPU to wake one, us": await visit(node.client, range(2000), 2),
        }


def main() -> None:
    chosen, figures = options("A run with a long history, and many actors."), Figures()
    for case, size in ((long_run, 200_000), (many_actors, 100_000)):
        with tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder:
            figures |= trio.run(case, folder, size // 20 if chosen.quick else size)
    print(describe_machine())
    print_table("Long runs and actors", ["figure", "value"], figures.items())


if __name__ == "__main__":
    main()
