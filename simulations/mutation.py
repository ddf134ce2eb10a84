"""Tests the checkers of the simulator with mutants: known bugs that a simulation has to find.

    python -m simulations.mutation [NAME ...] [--seeds N] [--shrink RUNS] [--jobs N] [--list]
                                   [--only KIND] [--part NUMBER COUNT] [--json]

For each mutant of ``simulations/mutants``, seeds are simulated until a checker fails or the budget
of the mutant is spent. The controls are flowactor without any bug: all of their seeds have to pass.
The exit code is 0 if all mutants were caught and all controls passed.
"""

import json
import multiprocessing
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor, as_completed
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from types import FrameType
from typing import Final

import click
from attrs import asdict, evolve, frozen
from rich.console import Console
from rich.progress import Progress
from rich.table import Table

from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.simulation.shrink import shrink
from simulations.mutants import CONTROLS, MUTANTS, Mutant
from simulations.strict_queries import with_strict_queries

ROOT: Final = Path(__file__).parents[1]
CPU_SECONDS_MAX: Final = 60.0
"""Processor time for one simulation: many times what any takes."""
HANG: Final = "hang"
BROKEN: Final = frozenset(
    {"AttributeError", "ImportError", "NameError", "QueryFailed", "TypeError"}
)
"""A simulation that fails with one of these shows a mutant that does not fit the code."""
UNUSED: Final = "never called"
PYTEST_FAILED: Final = 1
"""The exit code if tests were run and some failed."""
LINE_WIDTH: Final = 160
"""Of a table that is written to a file."""


@frozen
class Verdict:
    """The result of one mutant.

    Attributes:
        name, rule: of the mutant.
        seeds: how many were simulated; 0 if a test had to catch it.
        checker, message: what caught it; empty if nothing did.
        shrunk: the size of the smallest scenario that was found to fail.
        as_expected: a mutant was caught, or a control passed.
        seconds: of processor time that it took.
    """

    name: str
    rule: str
    seeds: int
    checker: str = ""
    message: str = ""
    shrunk: str = ""
    as_expected: bool = False
    seconds: float = 0.0


def judge(mutant: Mutant, *, seeds: int | None = None, shrink_runs: int = 0) -> Verdict:
    """Simulate a mutant until it is caught.

    Args:
        mutant: the mutant, or a control.
        seeds: the budget; None: that of the mutant.
        shrink_runs: simulations that may be spent on a smaller scenario that fails, too.

    Raises:
        CalledProcessError: the test that has to catch it cannot be run.
    """
    begun = _cpu_seconds()
    if mutant.test:
        found = _test(mutant)
    else:
        with mutant.applied() as use, _cpu_guard():
            found = _simulate(mutant, mutant.seeds if seeds is None else seeds, shrink_runs)
        if mutant.wrong and not use.calls:
            found = evolve(found, checker=UNUSED, message="no simulation called the wrong function")
    is_caught = bool(found.checker) and found.checker not in (*BROKEN, UNUSED)
    return evolve(
        found,
        as_expected=is_caught if mutant.wrong else not found.checker,
        seconds=round(_cpu_seconds() - begun, 1),
    )


def _cpu_seconds() -> float:
    """Processor time of this process and of those that it waited for."""
    return sum(os.times()[:4])


def _simulate(mutant: Mutant, seeds: int, shrink_runs: int) -> Verdict:
    for seed in range(seeds):
        scenario = mutant.workload.draw(seed)
        failure = _run(mutant.workload.depth, scenario).failure
        if failure is not None:
            shrunk = ""
            if shrink_runs and failure.checker != HANG:
                shrunk = _shrink(mutant.workload.depth, scenario, failure, shrink_runs)
            return Verdict(
                mutant.name, mutant.rule, seed + 1, failure.checker, failure.message, shrunk
            )
    return Verdict(mutant.name, mutant.rule, seeds)


def _shrink(depth: Depth, scenario: Scenario, failure: Failure, runs: int) -> str:
    small = shrink(scenario, failure, partial(_run, depth), budget=runs).scenario
    return f"{len(small.faults)} faults, {len(small.acts)} acts, {small.nodes} nodes"


def _test(mutant: Mutant) -> Verdict:
    """Run the test that has to catch the mutant, in a process of its own."""
    command = [sys.executable, "-m", "pytest", "--numprocesses=0", "-m", ""]  # long ones, too
    command += ["-p", "simulations.mutants.pytest_plugin"]
    found = subprocess.run(  # noqa: S603  # a test of this project
        [*command, mutant.test],
        cwd=ROOT,
        env={**os.environ, "MUTANT": mutant.name},
        capture_output=True,
        text=True,
        check=False,
    )
    if found.returncode not in (0, PYTEST_FAILED):
        raise subprocess.CalledProcessError(found.returncode, command, found.stdout, found.stderr)
    checker = mutant.test.rpartition("::")[2] if found.returncode else ""
    return Verdict(mutant.name, mutant.rule, 0, checker, mutant.test if checker else "")


# -- simulations that never end -------------------------------------------------------------------


class _Hung(BaseException):
    """No code between the endless loop and ``_run`` may handle it."""


def _raise_hung(_signal: int, _frame: FrameType | None) -> None:
    raise _Hung


@contextmanager
def _cpu_guard() -> Iterator[None]:
    before = signal.signal(signal.SIGVTALRM, _raise_hung)
    try:
        yield
    finally:
        signal.signal(signal.SIGVTALRM, before)


def _run(depth: Depth, scenario: Scenario) -> Outcome:
    """``simulate``; a run that exceeds ``CPU_SECONDS_MAX`` fails."""
    signal.setitimer(signal.ITIMER_VIRTUAL, CPU_SECONDS_MAX)
    try:
        return with_strict_queries(simulate(scenario, depth))
    except (_Hung, BaseExceptionGroup) as error:
        if isinstance(error, BaseExceptionGroup) and not error.subgroup(_Hung):
            raise
        failure = Failure(HANG, f"no end after {CPU_SECONDS_MAX:g} s of CPU time", 0.0)
        return Outcome(
            seed=scenario.seed, digest="", failure=failure, events=0, virtual_seconds=0.0
        )
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)


# -- the command ----------------------------------------------------------------------------------


def _find(name: str) -> Mutant:
    for mutant in (*CONTROLS, *MUTANTS):
        if mutant.name == name:
            return mutant
    raise click.UsageError(f"there is no mutant {name!r}: --list shows all of them")


def select(names: Sequence[str], only: str | None, number: int, count: int) -> list[Mutant]:
    """Choose what to judge. The parts are dealt out in turn, so they share the slow workloads."""
    chosen = [_find(name) for name in names] or [*CONTROLS, *MUTANTS]
    if only:
        chosen = [each for each in chosen if (each.wrong is None) == (only == "controls")]
    if number > min(count, len(chosen)):
        raise click.UsageError(f"part {number} of {count} is empty: choose a lower number")
    return chosen[number - 1 :: count]


def _judge_named(name: str, seeds: int | None, shrink_runs: int) -> Verdict:
    """``judge`` for another process: functions of mutants cannot be sent there."""
    return judge(_find(name), seeds=seeds, shrink_runs=shrink_runs)


def _judge_all(
    names: Sequence[str], jobs: int, *, seeds: int | None, shrink_runs: int
) -> list[Verdict]:
    """Judge all of these, ``jobs`` at a time, and print each verdict at once."""
    console = Console(stderr=True)
    spawn = multiprocessing.get_context("spawn")
    with ProcessPoolExecutor(jobs, spawn) as pool, Progress(console=console, transient=True) as bar:
        judged = [pool.submit(_judge_named, name, seeds, shrink_runs) for name in names]
        try:
            for done in bar.track(as_completed(judged), len(judged), description="Mutants"):
                bar.console.print(*_row(done.result()))
        except BaseException:
            pool.shutdown(wait=False, cancel_futures=True)
            raise
        return [each.result() for each in judged]


def _row(verdict: Verdict) -> tuple[str, ...]:
    outcome = "caught" if verdict.checker else "not caught"
    if verdict.checker in (*BROKEN, UNUSED):
        outcome = "broken mutant"
    if verdict.rule == "-":
        outcome = "failed" if verdict.checker else "passed"
    return (
        verdict.name,
        verdict.rule,
        f"[{'green' if verdict.as_expected else 'red'}]{outcome}[/]",
        verdict.checker,
        str(verdict.seeds),
        f"{verdict.seconds:g}",
        verdict.shrunk,
    )


def _table(*titles: str) -> Table:
    table = Table(box=None, pad_edge=False)
    for title in titles:
        table.add_column(title, overflow="fold")
    return table


@click.command(help=__doc__.split("\n")[0])
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option("--seeds", type=click.IntRange(1), help="Budget; default: that of each mutant.")
@click.option("--shrink", default=0, help="Runs to shrink the failing scenario with.")
@click.option("--jobs", default=1, show_default=True, help="Processes.")
@click.option(
    "--only", type=click.Choice(["mutants", "controls"]), help="Leave out the other kind."
)
@click.option(
    "--part",
    type=click.IntRange(1),
    nargs=2,
    default=(1, 1),
    metavar="NUMBER COUNT",
    help="Divide them into COUNT parts, and judge one part.",
)
@click.option("--list", "listing", is_flag=True, help="List the mutants; simulate nothing.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object.")
def main(
    names: Sequence[str],
    seeds: int | None,
    shrink: int,
    jobs: int,
    only: str | None,
    part: tuple[int, int],
    listing: bool,
    as_json: bool,
) -> None:
    """Judge the mutants that were named, or all of them and the controls."""
    console = Console()
    if not console.is_terminal:
        console = Console(width=LINE_WIDTH)
    chosen = select(names, only, *part)
    if listing:
        table = _table("mutant", "rule", "what goes wrong")
        for mutant in chosen:
            table.add_row(mutant.name, mutant.rule, mutant.story)
        console.print(table)
        return
    chosen_names = [mutant.name for mutant in chosen]
    verdicts = _judge_all(chosen_names, jobs, seeds=seeds, shrink_runs=shrink)
    as_expected = all(verdict.as_expected for verdict in verdicts)
    if as_json:
        found = {"verdicts": [asdict(verdict) for verdict in verdicts], "as_expected": as_expected}
        click.echo(json.dumps(found))
    else:
        table = _table("mutant", "rule", "outcome", "checker", "seeds", "s", "shrunk to")
        for verdict in verdicts:
            table.add_row(*_row(verdict))
        console.print(table)
    sys.exit(0 if as_expected else 1)


if __name__ == "__main__":
    main()
