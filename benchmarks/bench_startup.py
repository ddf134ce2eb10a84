"""How long a process takes to start: the command line, and a module that defines workflows.

Each case runs in a new process with warm ``.pyc`` files. The figure is the median CPU time of the
whole process. With ``--against``, another checkout runs the same cases in alternating rounds.

    python benchmarks/bench_startup.py [--against CHECKOUT] [--quick] [--json]
"""

import argparse
import json
import os
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from common import machine, versions
from rich.console import Console
from rich.table import Table

import flowactor as fa

MODULE = """
import flowactor as fa

emails = fa.Queue("emails", concurrency=4)
client = fa.sync.connect("127.0.0.1:7400")

@fa.step(retry=fa.RetryPolicy(maximum_attempts=3))
def charge(order: str) -> int:
    return len(order)

@fa.workflow
class Checkout:
    async def run(self, order: str) -> int:
        await fa.sleep(1)
        return await charge(order)

app = fa.App([Checkout], queues=[emails])
"""


def cpu_seconds(arguments: list[str], checkout: Path, directory: str) -> float:
    """Run Python with flowactor from ``checkout``. Its ``.pyc`` files go to ``directory``."""
    environment = os.environ | {"PYTHONPATH": str(checkout), "PYTHONPYCACHEPREFIX": directory}
    environment.pop("PYTHONDONTWRITEBYTECODE", None)
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [sys.executable, *arguments]
    subprocess.run(command, env=environment, cwd=directory, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(checkouts: list[Path], rounds: int) -> dict[str, list[float]]:
    """The median seconds of each case, for each checkout."""
    with tempfile.TemporaryDirectory() as directory:
        config = fa.NodeConfig(data=Path(directory, "data"), listen="127.0.0.1:0", bootstrap=True)
        with fa.sync.Node(fa.App([]), config) as node:
            cases = {
                "flowactor --help": ["-m", "flowactor", "--help"],
                "a module that defines workflows": ["-c", MODULE],
                "flowactor list": ["-m", "flowactor", "list", "--connect", node.address],
            }
            medians = {}
            for name, arguments in cases.items():
                _warm_up, *timed = (
                    [cpu_seconds(arguments, checkout, directory) for checkout in checkouts]
                    for _ in range(1 + rounds)
                )
                medians[name] = [statistics.median(each) for each in zip(*timed, strict=True)]
            return medians


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--against", type=Path, metavar="CHECKOUT", help="compare with this code")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of a table")
    parser.add_argument("--quick", action="store_true", help="3 rounds instead of 11")
    chosen = parser.parse_args()
    others = [chosen.against.resolve()] if chosen.against else []
    medians = measure([Path(fa.__file__).parents[1], *others], 3 if chosen.quick else 11)
    rows = [
        {"name": name, "cpu_seconds": ours}
        | ({"other_cpu_seconds": theirs[0], "ratio": ours / theirs[0]} if theirs else {})
        for name, (ours, *theirs) in medians.items()
    ]
    if chosen.json:
        about = {"benchmark": "start-up", "machine": machine(), "versions": versions()}
        print(json.dumps(about | {"rows": rows}))
        return
    table = Table("", "CPU s", *(("other CPU s", "ratio") if others else ()), title="start-up")
    for name, *numbers in (row.values() for row in rows):
        table.add_row(name, *(f"{number:.2f}" for number in numbers))
    Console().print(table)


if __name__ == "__main__":
    main()
