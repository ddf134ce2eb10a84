"""Runs of one step through a queue, beside plain starts on the same nodes.

Each caller starts a run and waits for its result. The last column is the share of the plain rate.
Then one node fills a paused queue with 100,000 runs (--quick: 3,000), and works them off.

    python benchmarks/bench_queue.py [--quick]
"""

import resource
import sys
import time
from functools import partial
from itertools import count
from typing import Any

import attrs
import trio
from apps.chains import Chain
from support.common import (
    Member,
    Row,
    leader_of,
    measured_cpu,
    members,
    options,
    progress,
    report,
    row,
)
from support.member import member_main, timed_loop

import flowactor as fa

CALLERS = 64
KEYS = 1000
NUMBERS = count()
QUEUES = [
    fa.Queue("one", concurrency=CALLERS),
    fa.Queue("eight", concurrency=8 * CALLERS, shards=8),
]
CASES = {"plain": None, "one queue": "one", "8 shards": "eight"}


async def start(node: fa.Node, queue: str | None) -> fa.WorkflowHandle[int]:
    key = str(next(NUMBERS) % KEYS) if queue else None
    return await node.client.start(Chain.run, 1, queue=queue, key=key)


async def execute(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    async def call(_: object) -> None:
        await (await start(node, order["queue"])).result()

    return await timed_loop(CALLERS, order["seconds"], call)


async def fill(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    async def caller() -> None:
        for _ in left:
            before = time.perf_counter()
            await start(node, "one")
            latencies.append(time.perf_counter() - before)

    await node.client.queues.pause("one")
    left, latencies, began = iter(range(order["runs"])), [], time.perf_counter()
    async with trio.open_nursery() as nursery:
        for _ in range(CALLERS):
            nursery.start_soon(caller)
    assert (await node.client.queues.describe("one")).waiting == order["runs"]
    memory = f", {resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024} MiB"
    return {"latencies": latencies, "elapsed": time.perf_counter() - began, "note": memory}


async def drain(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    began = time.perf_counter()
    await node.client.queues.resume("one")
    for _ in range(order["runs"]):
        view = await node.client.queues.describe("one")
        if not view.waiting + view.running:
            elapsed = time.perf_counter() - began
            mean = elapsed * CALLERS / order["runs"]
            return {"latencies": [mean] * order["runs"], "elapsed": elapsed}
        await trio.sleep(0.1)
    raise TimeoutError("the queue did not become empty")


def measure(cluster: list[Member], name: str, **order: Any) -> Row:
    name = f"{'one node' if len(cluster) == 1 else 'three nodes'}: {name}"
    progress(f"{name} ...")
    answer, cpu = measured_cpu(cluster, partial(leader_of(cluster).ask, **order))
    return row(name + answer.get("note", ""), CALLERS, answer["latencies"], answer["elapsed"], cpu)


def main() -> None:
    chosen = options(__doc__ or "")
    seconds, runs = (2, 3000) if chosen.quick else (5, 100_000)
    rows: list[Row] = []
    for size in (1, 3):
        with members(__file__, size) as cluster:
            leader_of(cluster).ask(order="execute", queue="eight", seconds=0.5)
            found = [
                measure(cluster, name, order="execute", queue=queue, seconds=seconds)
                for name, queue in CASES.items()
            ]
            deep = ("fill", "drain") if size == 1 else ()
            found += [measure(cluster, f"{each} {runs:,}", order=each, runs=runs) for each in deep]
            plain = found[0].per_second
            rows += [attrs.evolve(each, ratio=each.per_second / plain) for each in found]
    report("Queues", "callers", rows, "of plain")


if __name__ == "__main__":
    if "--member" in sys.argv:
        orders = {"execute": execute, "fill": fill, "drain": drain}
        member_main(fa.App([Chain], queues=QUEUES), orders)
    else:
        main()
