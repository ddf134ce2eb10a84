"""The CPU time of a step that passes a queue with limits for each key, by the number of keys.

Every key has its own limits. Each run calls the step 100 times at once, and the calls take the keys
in turn. The rate's window is longer than the measurement, so the queue remembers every admission.
The last column compares the CPU time of a step with that for ten keys.

    python benchmarks/bench_queue_keys.py [--quick] [--json]
"""

import sys
import time
from functools import partial
from typing import Any

import attrs
import trio
from common import Row, measured_cpu, members, options, progress, report, row
from member import member_main

import flowactor as fa

CALLS = 100
CALLERS = 4
RATE = fa.Rate(10**6, per=3600)


@fa.step
async def push() -> None:
    pass


@fa.workflow
async def sync(first: int, keys: int) -> None:
    numbers = range(first, first + CALLS)
    await fa.gather(*(push.options(queue="crm", key=f"key {n % keys}")() for n in numbers))


async def plans(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    async def caller() -> None:
        for number in left:
            await node.client.queues.change("crm", key=f"key {number}", per_key=1000)

    left = iter(range(order["keys"]))
    async with trio.open_nursery() as nursery:
        for _ in range(64):
            nursery.start_soon(caller)
    return {}


async def steps(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    async def caller() -> None:
        for first in left:
            before = time.perf_counter()
            await node.client.execute(sync.run, first, order["keys"])
            latencies.extend([time.perf_counter() - before] * CALLS)

    left, latencies, began = iter(range(0, order["steps"], CALLS)), [], time.perf_counter()
    async with trio.open_nursery() as nursery:
        for _ in range(CALLERS):
            nursery.start_soon(caller)
    return {"latencies": latencies, "elapsed": time.perf_counter() - began}


def main() -> None:
    chosen = options(__doc__ or "")
    most = 1000 if chosen.quick else 10_000
    rows: list[Row] = []
    cpu_times = []
    for keys in (10, most):
        progress(f"{keys:,} keys ...")
        with members(__file__, 1) as cluster:
            cluster[0].ask(order="plans", keys=keys)
            ask = partial(cluster[0].ask, order="steps", keys=keys, steps=most)
            ask()  # every key has used its rate
            answer, cpu = measured_cpu(cluster, ask)
        cpu_times.append(cpu)
        found = row(f"{keys:,} keys", CALLERS, answer["latencies"], answer["elapsed"], cpu)
        rows.append(attrs.evolve(found, ratio=cpu / cpu_times[0]))
    report("bench_queue_keys", "callers", rows, chosen, "CPU of 10 keys")


if __name__ == "__main__":
    if "--member" in sys.argv:
        queue = fa.Queue("crm", per_key=1, rate_per_key=RATE)
        member_main(fa.App([sync], queues=[queue]), {"plans": plans, "steps": steps})
    else:
        main()
