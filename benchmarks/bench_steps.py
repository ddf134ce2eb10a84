"""The main benchmark: an asyncio caller whose workflows pass real values through five steps.

The node is embedded in the caller's process, or runs as one or three processes of its own. The
defaults take about five minutes, and twice as long with --against. It needs Linux and Pydantic.

    python benchmarks/bench_steps.py
    python benchmarks/bench_steps.py --against main --setups embedded --values integer model
    python benchmarks/bench_steps.py --encrypt --values model dict --plain
"""

import argparse
from contextlib import ExitStack
from pathlib import Path

from comparison.rounds import (
    Case,
    Results,
    System,
    alternate,
    flowactor_system,
    parser_with_rounds,
    positive,
)
from comparison.workload import PASSED, VALUES
from support.common import checkout, describe_machine
from support.tables import print_table

FIGURES = {
    "steps_per_second": "Steps per second",
    "cpu_ms_per_step": "CPU time per step in ms, for the caller and all nodes",
    "run_ms": "Median duration of a run in ms",
    "peak_mb": "Peak memory in MB, for the caller and all nodes",
}


def cases_of(chosen: argparse.Namespace) -> list[Case]:
    return [
        Case(name, style, load)
        for name in chosen.values
        for style in (("async", "plain") if name in chosen.plain else ("async",))
        for load in ([chosen.large_load] if VALUES[name].is_large else chosen.loads)
    ]


def label(case: Case) -> list[str]:
    return [VALUES[case.value].title + ", plain steps" * (case.style == "plain"), str(case.load)]


def report(
    results: Results, cases: list[Case], systems: list[System], earlier: dict[System, System]
) -> None:
    headings = ["value", "runs at once", *(system.title for system in systems)]
    for figure, title in FIGURES.items():
        rows = [
            label(case) + [results.median(system, case, figure) for system in systems]
            for case in cases
        ]
        print_table(title, headings, rows)
        if earlier:
            rows = [
                label(case)
                + [results.ratio((now, case), (old, case), figure) for now, old in earlier.items()]
                for case in cases
            ]
            print_table("The same, as a multiple of the figure to compare with", headings, rows)


def main() -> None:
    parser = parser_with_rounds(__doc__, PASSED, seconds=1.0)
    add = parser.add_argument
    add(
        "--plain",
        nargs="*",
        choices=VALUES,
        default=["model", "work"],
        help="values to repeat with `def`",
    )
    add("--large-load", type=positive, default=2, help="runs at once for 100 KB and more")
    add("--against", metavar="COMMIT", help="compare with a commit, or the checkout in a folder")
    add("--encrypt", action="store_true", help="use keys, and compare with nodes without keys")
    chosen = parser.parse_args()
    cases, plan, earlier = cases_of(chosen), {}, {}
    systems = [flowactor_system(setup) for setup in chosen.setups]
    if chosen.encrypt:
        systems = [
            each._replace(
                title=f"{each.title}, encrypted", arguments=(*each.arguments, "--encrypt")
            )
            for each in systems
        ]
    with ExitStack() as stack:
        code: Path | None = chosen.against and stack.enter_context(checkout(chosen.against))
        for setup, system in zip(chosen.setups, systems, strict=True):
            plan[system], old = cases, flowactor_system(setup)
            if code:
                old = old._replace(title=f"{old.title}, {chosen.against}", code=code)
            if old != system:
                plan[old], earlier[system] = cases, old
        results = alternate(plan, chosen)
    print(f"{describe_machine()}. Medians of {chosen.rounds} rounds of {chosen.seconds} s.")
    report(results, cases, systems, earlier)
    results.exit_if_incomplete()


if __name__ == "__main__":
    main()
