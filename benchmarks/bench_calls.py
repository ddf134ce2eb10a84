"""Counts the Python calls in a run of five steps on an embedded node, in all threads.

The count hardly depends on the machine or its load, so it shows the cost of a change at once. With
one run at a time it is that of the cheapest run, which leaves out periodic work such as ticks. With
more it is the mean. It needs Pydantic.

    python benchmarks/bench_calls.py [--against COMMIT] [--load 32] [--functions 40]
"""

import argparse
import asyncio
import json
import os
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from pathlib import Path
from types import CodeType, FrameType

from comparison.system_flowactor import WORKFLOWS, app
from comparison.workload import PASSED, STYLES
from support.common import checkout

import flowactor as fa

WARM_UP_RUNS = 60
CALLS: list[CodeType] = []


def record(frame: FrameType, event: str, _argument: object) -> None:
    if event == "call":
        CALLS.append(frame.f_code)


def package_of(code: CodeType) -> str:
    parts = Path(code.co_filename).with_suffix("").parts
    if "flowactor" in parts[:-1]:
        inside = parts[len(parts) - parts[::-1].index("flowactor") :]
        return "/".join(inside[: 2 if inside[0] == "cluster" else 1])
    if code.co_filename.startswith(("<codec", "<attrs")):
        return "generated code"
    return next((name for name in ("trio", "asyncio") if name in parts), "other libraries")


async def count(chosen: argparse.Namespace) -> dict[str, dict[str, float]]:
    """Return the calls of one run, by package and by function."""
    run, value = WORKFLOWS[chosen.value, chosen.style].run, PASSED[chosen.value].make()
    config = fa.NodeConfig(data=Path(chosen.child) / "node", listen="127.0.0.1:0", bootstrap=True)
    async with fa.Node(app, config) as node:

        async def calls_of(runs: int) -> list[CodeType]:
            CALLS.clear()
            for _ in range(runs):
                await asyncio.gather(*(node.client.execute(run, value) for _ in range(chosen.load)))
            return CALLS.copy()

        await calls_of(-(-WARM_UP_RUNS // chosen.load))
        if chosen.load == 1:
            calls, runs = min([await calls_of(1) for _ in range(chosen.runs)], key=len), 1
        else:
            batches = -(-chosen.runs // chosen.load)
            calls, runs = await calls_of(batches), batches * chosen.load
    tables = {
        "packages": Counter(map(package_of, calls)),
        "functions": Counter(f"{package_of(code)}: {code.co_qualname}" for code in calls),
    }
    return {name: {key: n / runs for key, n in table.items()} for name, table in tables.items()}


def main() -> None:
    """Count in one process for each version, and print them side by side."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", metavar="COMMIT", help="compare with a commit or a checkout")
    parser.add_argument("--value", choices=PASSED, default="model")
    parser.add_argument("--style", choices=STYLES, default="async")
    parser.add_argument("--load", type=int, default=1, help="runs at once")
    parser.add_argument("--runs", type=int, default=100)
    parser.add_argument("--functions", type=int, default=0, help="list the most called ones")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    chosen, here = parser.parse_args(), Path(__file__).resolve().parents[1]
    if chosen.child:
        threading.setprofile(record)
        sys.setprofile(record)
        print(json.dumps(asyncio.run(count(chosen))))
        return
    columns = []
    with checkout(chosen.against or str(here)) as other:
        for code in dict.fromkeys((here, other)):
            with tempfile.TemporaryDirectory() as folder:
                command = [sys.executable, __file__, *sys.argv[1:], "--child", folder]
                environment = {**os.environ, "PYTHONPATH": str(code)}
                columns.append(json.loads(subprocess.check_output(command, env=environment)))
    print(f"{'':60}{'this code':>10}{chosen.against or '':>10}")
    print(f"{'all calls':60}", *(f"{sum(x['packages'].values()):10.0f}" for x in columns), sep="")
    for table, rows in (("packages", None), ("functions", chosen.functions)):
        for name, _ in Counter(columns[0][table]).most_common(rows):
            print(f"{name:60.60}", *(f"{x[table].get(name, 0):10.0f}" for x in columns), sep="")


if __name__ == "__main__":
    main()
