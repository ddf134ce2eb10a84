"""``python -m simulations``: run the scenario tests and the regressions."""

import sys
import time
from pathlib import Path
from typing import Final

import click
from attrs import evolve, frozen
from rich.console import Console
from rich.table import Table

from flowactor.errors import ConfigurationError
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.outcome import Outcome
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.simulation.shrink import shrink
from flowactor.simulation.timeline import Timeline, render_html
from simulations import regressions
from simulations.regressions import Regression
from simulations.scenario_test import Run, ScenarioTest, check_known, find_stories, play, play_once

COUNTERS_SHOWN: Final = 4


class Board:
    """The table of results."""

    def __init__(self) -> None:
        self.failed = 0
        self._table: Final = Table(box=None, pad_edge=False)
        for title in ("", "runs", "events", "virtual s", "s"):
            self._table.add_column(title, justify="right" if title else "left")
        self._table.add_column("marks")

    def add(
        self,
        name: str,
        *,
        passed: bool,
        runs: int,
        events: int,
        virtual: float,
        real: float,
        coverage: str,
    ) -> None:
        """Add a result."""
        self.failed += not passed
        name = f"[{'green' if passed else 'red'}]{name}[/]"
        self._table.add_row(name, str(runs), str(events), f"{virtual:.0f}", f"{real:.1f}", coverage)

    def show(self, console: Console) -> None:
        """Print the table."""
        console.print(self._table)


@frozen
class Player:
    """Runs scenario tests and regressions.

    Attributes:
        console: failures are printed here at once.
        board: collects the results.
        depth, seeds: for scenario tests.
        keeping: shrink failures and store them as regressions.
        timelines: directory for timeline pages; None for no pages.
    """

    console: Console
    board: Board
    depth: Depth
    seeds: int
    keeping: bool
    timelines: Path | None

    def play(self, name: str, story: ScenarioTest) -> None:
        """Run a scenario test."""
        pages: list[Run] = []

        def on_run(run: Run) -> None:
            if not pages:
                pages.append(run)

        begun = time.perf_counter()
        played = play(story, seeds=self.seeds, depth=self.depth, on_run=on_run)
        self.board.add(
            name,
            passed=played.passed,
            runs=played.runs,
            events=played.events,
            virtual=played.virtual_seconds,
            real=time.perf_counter() - begun,
            coverage=_coverage_summary(played.coverage, played.missing),
        )
        for run in played.failures:
            self._print_run(name, run)
        if played.failures and self.keeping:
            self._keep(name, story, played.failures[0])
        for run in played.failures[:1] or pages:
            self._draw(name, run.scenario, run.outcome)

    def replay(self, name: str, once: Regression) -> None:
        """Run a regression."""
        begun = time.perf_counter()
        outcome = regressions.replay(once)
        self.board.add(
            name,
            passed=outcome.failure is None,
            runs=1,
            events=outcome.events,
            virtual=outcome.virtual_seconds,
            real=time.perf_counter() - begun,
            coverage=_coverage_summary(Coverage(outcome.marks), ()),
        )
        if outcome.failure is not None:
            self._print_run(name, Run(once.scenario, once.strike, outcome))
        self._draw(name, once.scenario, outcome)

    def _print_run(self, name: str, run: Run) -> None:
        failure = run.outcome.failure
        assert failure is not None
        struck = f", struck at point {run.strike.point}" if run.strike else ""
        self.console.print(
            f"{name}, seed {run.scenario.seed}{struck}: {failure.checker} at"
            f" {failure.at_seconds:.3f} s: {failure.message}",
            style="red",
            markup=False,
            highlight=False,
        )

    def _keep(self, name: str, story: ScenarioTest, run: Run) -> None:
        """Shrink a failed run and store it as a regression."""
        failure = run.outcome.failure
        assert failure is not None

        def again(smaller: Scenario) -> Outcome:
            tried = evolve(story, scenario=smaller)
            return play_once(tried, smaller.seed, self.depth, run.strike)

        shrunk = shrink(run.scenario, failure, again)
        path = regressions.add_script(
            Path(regressions.__file__).parent,
            f"{name}-seed-{run.scenario.seed}",
            shrunk.scenario,
            story.at(self.depth),
            shrunk.failure,
            run.strike,
        )
        self.console.print(f"stored as {path.name}, after {shrunk.executions} runs")

    def _draw(self, name: str, scenario: Scenario, outcome: Outcome) -> None:
        if self.timelines is None:
            return
        self.timelines.mkdir(parents=True, exist_ok=True)
        timeline = Timeline.of(
            outcome.lines,
            nodes=scenario.nodes,
            title=name,
            seed=scenario.seed,
            faults=scenario.faults,
            failure=outcome.failure,
        )
        page = self.timelines / f"{name}.html"
        page.write_text(render_html(timeline), encoding="utf-8")


def _coverage_summary(coverage: Coverage, missing: tuple[str, ...]) -> str:
    """The most frequent counters, or the missing ones if there are any."""
    if missing:
        return f"[red]never: {', '.join(missing)}[/]"
    shown = sorted(+coverage, key=lambda counter: (-coverage[counter], counter))
    return ", ".join(f"{counter} {coverage[counter]}" for counter in shown[:COUNTERS_SHOWN])


@click.command()
@click.argument("names", nargs=-1, metavar="[NAME]...")
@click.option("--depth", type=click.Choice([depth.value for depth in Depth]), default="core")
@click.option(
    "--seeds", type=click.IntRange(1), default=1, help="Number of seeds for each scenario."
)
@click.option("--first-seed", type=int, help="First seed; default: the scenario's own.")
@click.option("--seeds-only", is_flag=True, help="Run only the regressions.")
@click.option("--list", "listing", is_flag=True, help="Print the descriptions and run nothing.")
@click.option(
    "--keep", "keeping", is_flag=True, help="Shrink failures and store them as regressions."
)
@click.option(
    "--timeline",
    "timelines",
    type=click.Path(path_type=Path, file_okay=False),
    help="Directory for timeline pages: one per name, of its first failed or first run.",
)
def main(
    names: tuple[str, ...],
    depth: str,
    seeds: int,
    first_seed: int | None,
    seeds_only: bool,
    listing: bool,
    keeping: bool,
    timelines: Path | None,
) -> None:
    """Run all scenario tests and regressions, or those with the given names.

    Exits with 1 if one of them fails.
    """
    console, board = Console(), Board()
    stories, once = find_stories(), regressions.find_regressions()
    try:
        check_known(names, [*stories, *once])
    except ConfigurationError as error:
        raise click.UsageError(str(error)) from error
    chosen = [name for name in (*stories, *once) if not names or name in names]
    player = Player(console, board, Depth(depth), seeds, keeping, timelines)
    for name in chosen:
        text = stories[name][0] if name in stories else ""
        if listing:
            text = text or once[name].story
            console.print(f"[bold]{name}[/]")
            console.print(f"{text}\n", markup=False, highlight=False)
        elif name in once:
            player.replay(name, once[name])
        elif name in stories and not seeds_only:
            story = stories[name][1]
            first = story.scenario.seed if first_seed is None else first_seed
            player.play(name, evolve(story, scenario=evolve(story.scenario, seed=first)))
    if not listing:
        board.show(console)
    sys.exit(board.failed > 0)


if __name__ == "__main__":
    main()
