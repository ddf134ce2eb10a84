"""The CPU time of the mechanisms that keep work apart, in microseconds for each unit of work.

It runs an embedded node, and measures the whole process. To compare two versions, alternate runs
with each of them first on the path:

    python benchmarks/bench_isolation.py
    PYTHONPATH=OTHER_CHECKOUT python benchmarks/bench_isolation.py
"""

import asyncio
import tempfile
import time
from typing import Any

import flowactor as fa


@fa.step(loop="asyncio")
async def nothing() -> None:
    pass


@fa.step(loop="asyncio")
async def fan_out(count: int) -> None:
    for _ in range(count // 100):
        await asyncio.gather(*(asyncio.sleep(0) for _ in range(100)))


@fa.workflow
async def steps(count: int) -> None:
    for _ in range(count // 50):
        await fa.gather(*(nothing() for _ in range(50)))


@fa.workflow
async def branches(count: int) -> None:
    async def branch() -> None:
        await fa.sleep(0)

    for _ in range(count // 50):
        await fa.gather(*(branch() for _ in range(50)))


@fa.actor
class Counter:
    def __init__(self) -> None:
        self.count = 0

    @fa.update
    def add(self) -> None:
        self.count += 1


def main() -> None:
    with tempfile.TemporaryDirectory() as data:
        config = fa.NodeConfig(data=data, listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([steps, branches, fan_out, Counter]), config) as node:
            client = node.client
            counter = client.get_actor(Counter, "main")
            cases: dict[str, tuple[int, Any]] = {
                "asyncio step": (5000, lambda count: client.execute(steps.run, count)),
                "asyncio task": (20_000, lambda count: client.execute(fan_out.run, count)),
                "branch": (20_000, lambda count: client.execute(branches.run, count)),
                "message": (500, lambda count: [counter.update(Counter.add) for _ in range(count)]),
            }
            for name, (count, run) in cases.items():
                run(100)
                began = time.process_time()
                run(count)
                print(f"{name}: {(time.process_time() - began) / count * 1e6:.1f}", end="  ")
            print()


if __name__ == "__main__":
    main()
