"""The node of ``bench_writes.py``. It uses only the public API, so it runs on older versions."""

import json
import os
import sys
import time
from pathlib import Path
from typing import Any

import trio

import flowactor as fa

STEPS = 5


@fa.step
async def change(value: bytes) -> bytes:
    return value[1:] + value[:1]


@fa.workflow
class Chain:
    async def run(self, value: bytes) -> bytes:
        for _ in range(STEPS):
            value = await change(value)
        return value


def written_bytes() -> int:
    """All that this process has written so far."""
    fields = dict(line.split(": ") for line in Path("/proc/self/io").read_text().splitlines())
    return int(fields["wchar"])


async def run_round(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    """Returns the bytes and the microseconds of CPU time per step."""
    size, at_once, runs = order["load"]

    async def start_runs() -> None:
        for _ in range(runs // at_once):
            await (await node.client.start(Chain.run, os.urandom(size))).result()

    written, cpu = written_bytes(), time.process_time()
    async with trio.open_nursery() as nursery:
        for _ in range(at_once):
            nursery.start_soon(start_runs)
    await node.client.list(limit=1)  # waits until the state is written
    steps = runs * STEPS
    cpu_us = (time.process_time() - cpu) * 1e6
    return {"bytes": (written_bytes() - written) / steps, "cpu_us": cpu_us / steps}


async def main() -> None:
    config = fa.NodeConfig(data=sys.argv[1], listen="127.0.0.1:0", bootstrap=True)
    async with fa.Node(fa.App([Chain]), config) as node:
        while line := await trio.to_thread.run_sync(sys.stdin.readline):
            print(json.dumps(await run_round(node, json.loads(line))), flush=True)


if __name__ == "__main__":
    trio.run(main)
