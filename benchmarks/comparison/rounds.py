"""Measures the workload on several systems in alternating rounds, and prints Markdown tables.

Each system starts on an empty folder in every round, and only one runs at a time. The order is
reversed from round to round, so that a machine whose speed drifts favors no system.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from comparison.workload import VALUES

BENCHMARKS = Path(__file__).resolve().parents[1]
SETUPS = {"embedded": 0, "one": 1, "three": 3}
"""The number of node processes in each way of running flowactor."""


class Case(NamedTuple):
    value: str
    style: str
    load: int


class System(NamedTuple):
    """A ``system_*.py`` script. ``code`` is the checkout from which it imports flowactor."""

    title: str
    script: str
    arguments: tuple[str, ...]
    python: str = sys.executable
    code: Path | None = None


def flowactor_system(setup: str, code: Path = BENCHMARKS.parent) -> System:
    title = {"embedded": "embedded", "one": "one node", "three": "three nodes"}[setup]
    return System(title, "system_flowactor.py", (str(SETUPS[setup]),), code=code)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return int(text)


def parser_with_rounds(
    description: str | None, values: Iterable[str], seconds: float
) -> argparse.ArgumentParser:
    """A parser with the options that both benchmarks have."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    add = parser.add_argument
    add("--setups", nargs="+", choices=SETUPS, default=list(SETUPS), help="how flowactor runs")
    add("--values", nargs="+", choices=VALUES, default=list(values), help="what the steps pass")
    add("--loads", nargs="+", type=positive, default=[1, 32], help="runs at once")
    add("--rounds", type=positive, default=3)
    add("--seconds", type=float, default=seconds, help="for each case in each round")
    add("--json", type=Path, metavar="FILE", help="also save the figures of every round")
    return parser


class Results:
    """The figures of each system and case, by round. A system that failed has gaps."""

    def __init__(self) -> None:
        self._rounds: dict[tuple[System, Case], dict[int, dict[str, float]]] = defaultdict(dict)
        self.failures: list[str] = []

    def add(self, system: System, case: Case, number: int, figures: dict[str, float]) -> None:
        self._rounds[system, case][number] = figures

    def median(self, system: System, case: Case, figure: str) -> str:
        values = [each[figure] for each in self._rounds[system, case].values()]
        if not values:
            return "failed"
        value = statistics.median(values)
        return f"{value:,.{0 if value >= 100 else 1 if value >= 10 else 2}f}"

    def ratio(self, one: tuple[System, Case], other: tuple[System, Case], figure: str) -> str:
        """The ratio of the two medians, with the lowest and the highest ratio of a single round."""
        first, second = self._rounds[one], self._rounds[other]
        ratios = [first[n][figure] / second[n][figure] for n in first if n in second]
        if not ratios:
            return "failed"
        ours = statistics.median(each[figure] for each in first.values())
        theirs = statistics.median(each[figure] for each in second.values())
        return f"{ours / theirs:.2f} ({min(ratios):.2f}-{max(ratios):.2f})"

    def exit_if_incomplete(self) -> None:
        if self.failures:
            raise SystemExit("\n".join(["Some rounds are missing:", *self.failures]))

    def save(self, path: Path) -> None:
        rows = [
            {"system": system.title, **case._asdict(), "rounds": list(rounds.values())}
            for (system, case), rounds in self._rounds.items()
        ]
        path.write_text(json.dumps(rows, indent=1))


def alternate(plan: dict[System, list[Case]], chosen: argparse.Namespace) -> Results:
    results = Results()
    for number in range(chosen.rounds):
        for system in reversed(plan) if number % 2 else plan:
            print(f"round {number + 1} of {chosen.rounds}: {system.title}", file=sys.stderr)
            try:
                for case, figures in measure(system, plan[system], chosen.seconds):
                    results.add(system, case, number, figures)
            except ChildProcessError as error:  # the other systems' figures are still useful
                results.failures.append(f"round {number + 1}: {error}")
    if chosen.json:
        results.save(chosen.json)
    return results


def measure(
    system: System, cases: Sequence[Case], seconds: float
) -> Iterator[tuple[Case, dict[str, float]]]:
    import_paths = [str(path) for path in (BENCHMARKS, system.code) if path]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(import_paths)}
    with (
        tempfile.TemporaryDirectory(prefix="flowactor-bench-") as folder,
        subprocess.Popen(
            [system.python, BENCHMARKS / "comparison" / system.script, folder, *system.arguments],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            env=environment,
        ) as process,
    ):

        def answer() -> dict[str, float]:
            for line in process.stdout:
                with suppress(ValueError):  # an engine may print other lines
                    return json.loads(line)
            raise ChildProcessError(f"{system.title} failed with exit code {process.wait()}")

        answer()
        for case in cases:
            print(json.dumps(case._asdict() | {"seconds": seconds}), file=process.stdin, flush=True)
            yield case, answer()
