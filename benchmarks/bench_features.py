"""Each feature through each interface, at a small size N and at ten times that.

It finds costs that grow faster than their input, or that are far above the same work through
another interface. The CPU time is the sum for the caller, the commands that it runs, and one node.
"Growth" is the CPU time at 10 N divided by the time at N. It is 10 for a linear cost, and less if
there is a fixed cost. The last column is the cost of each further item, without the fixed cost.

A round takes about two minutes. Words select the cases whose interface or title contains one of
them. With --against, the two versions take turns, and each gets a new node in every round.

    python benchmarks/bench_features.py
    python benchmarks/bench_features.py dashboard schedule --against COMMIT --rounds 3
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from comparison.rounds import BENCHMARKS, positive
from features import clients, programs, web  # noqa: F401  # they register their cases
from features.bench import CASES, Case, Cost, open_bench
from support.common import checkout, describe_machine, progress
from support.tables import print_table

FACTOR = 10
Round = list[tuple[Cost, Cost]]
"""The costs of each case, at its two sizes."""


def measure(cases: list[Case]) -> Round:
    costs = []
    with tempfile.TemporaryDirectory() as folder, open_bench(Path(folder)) as bench:
        for case in cases:
            found = []
            for size in (1, case.size, FACTOR * case.size):  # the first warms up
                case.function(bench, size)
                found.append(bench.cost)
            costs.append(tuple(found[1:]))
            cpu = " and ".join(f"{1000 * each.cpu_seconds:,.0f}" for each in costs[-1])
            progress(f"{case.interface}, {case.title}: {cpu} ms of CPU time")
    return costs


def measure_version(code: Path) -> Round:
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, (code, BENCHMARKS)))}
    command = [sys.executable, __file__, *sys.argv[1:], "--measure"]
    costs = json.loads(subprocess.check_output(command, env=environment))
    return [(Cost(*small), Cost(*large)) for small, large in costs]


def report(title: str, cases: list[Case], rounds: list[Round]) -> None:
    rows = []
    for case, *costs in zip(cases, *rounds, strict=True):
        small, large = (
            Cost(*map(statistics.median, zip(*at_size, strict=True)))
            for at_size in zip(*costs, strict=True)
        )
        times = [f"{1000 * x:,.0f}, {1000 * y:,.0f}" for x, y in zip(small, large, strict=True)]
        growth = large.cpu_seconds / small.cpu_seconds
        each = (large.cpu_seconds - small.cpu_seconds) / ((FACTOR - 1) * case.size)
        rows.append([*case[:3], *times, f"{growth:.1f}", f"{1e6 * each:,.0f}"])
    headings = ["interface", "case", "N", "ms at N, 10 N", "CPU ms at N, 10 N", "growth"]
    print_table(title, [*headings, "CPU µs per item"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("words", nargs="*", metavar="WORD")
    parser.add_argument("--rounds", type=positive, default=1, help="the table has their medians")
    parser.add_argument("--against", metavar="COMMIT", help="compare with a commit or a checkout")
    parser.add_argument("--measure", action="store_true", help=argparse.SUPPRESS)
    chosen = parser.parse_args()
    words = chosen.words or [""]
    cases = [x for x in CASES if any(word in f"{x.interface}, {x.title}" for word in words)]
    if not cases:
        parser.error("no case contains any of these words")
    if chosen.measure:
        print(json.dumps(measure(cases)))
        return
    with checkout(chosen.against or str(BENCHMARKS.parent)) as other:
        versions = {"This code": BENCHMARKS.parent}
        if chosen.against:
            versions[chosen.against] = other
        results: dict[str, list[Round]] = {title: [] for title in versions}
        for number in range(chosen.rounds):
            for title in reversed(versions) if number % 2 else versions:
                progress(f"round {number + 1}: {title}")
                results[title].append(measure_version(versions[title]))
    print(describe_machine())
    for title, rounds in results.items():
        report(title, cases, rounds)


if __name__ == "__main__":
    main()
