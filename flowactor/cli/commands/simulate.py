"""``simulate``: runs workflows on a simulated cluster with injected faults.

``--exhaustive`` tries every strike on a scenario without other faults, which the code calls
``quiet``.

``_Session`` has a method for each mode:

- ``play`` runs a campaign, and shrinks a scenario that fails. The fault schedule in its report is
  Python code that repeats the failure.
- ``repeat`` simulates one seed, and prints its timeline.
- ``strike`` simulates the scenario without faults (the baseline), and then each strike.
"""

import os
import sys
import textwrap
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import click
from attrs import frozen
from click.core import ParameterSource
from rich.console import Console
from rich.progress import (
    BarColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    Task,
    TextColumn,
)
from rich.text import Text

from flowactor.cli.commands.simulate_plan import SimulationPlan
from flowactor.cli.exit_codes import Exit
from flowactor.cli.hash_seed import fix_hash_seed
from flowactor.cli.options import Seconds, call_to_exit, check_json, json_option
from flowactor.cli.output import Output, is_terminal
from flowactor.cluster.system_clock import SystemClock
from flowactor.errors import ConfigurationError
from flowactor.limits import NANOSECONDS
from flowactor.simulation.campaign import Campaign, FailedSeed, run_campaign
from flowactor.simulation.coverage import EXPECTED
from flowactor.simulation.exhaustive import (
    Exhaustive,
    baseline_of,
    seconds_of_strikes,
    strike_everywhere,
    strikes_of,
)
from flowactor.simulation.faults import KINDS, parse_kinds
from flowactor.simulation.outcome import ENDLESS, Outcome
from flowactor.simulation.real_steps.run import NOT_COMPARED
from flowactor.simulation.scenario import Depth, Scenario
from flowactor.simulation.shrink import BUDGET
from flowactor.simulation.strike import STRIKES, Strike
from flowactor.simulation.timeline import Timeline, render_html, render_svg, render_text

SEEDS: Final = 100
REAL_STEPS_NOTICE: Final = (
    "real steps: your steps run many times, and their effects on databases and servers are real"
)

LISTED_MAX: Final = 5
"""Maximum number of listed locations at which runs wait forever, and of errors with which they
fail.
"""

EPILOG: Final = f"""\b
Faults:
  {textwrap.fill(", ".join(KINDS), 76, subsequent_indent="  ", break_on_hyphens=False)}

\b
Exhaustive:
{chr(10).join(f"  {kind:12} {what}" for kind, what in STRIKES.items())}

\b
Examples:
  python -m flowactor simulate orders:app --workflow ProcessOrder --input '["lamp"]'
  python -m flowactor simulate orders:app --faults crash,partition --seeds 10000
  python -m flowactor simulate orders:app --seed 17
  python -m flowactor simulate orders:app --exhaustive owner-crash
  python -m flowactor simulate orders:app --fake orders:charge=fakes:charge
  python -m flowactor simulate orders:app --real-steps --setup checks:reset --state checks:rows
"""


def check_kinds(_: click.Context, __: click.Parameter, value: str) -> tuple[str, ...]:
    """Parse kinds of faults. An unknown one is a usage error."""
    try:
        return parse_kinds(value)
    except ConfigurationError as error:
        raise click.BadParameter(str(error)) from error


def check_input(context: click.Context, parameter: click.Parameter, value: str) -> str:
    """Read and validate the arguments. Stdin can be read only once, so the process must have its
    final hash seed by then.
    """
    if value == "-":
        fix_hash_seed(os.environ, os.execve)
    return check_json(context, parameter, value)


def check_timeline(_: click.Context, __: click.Parameter, value: Path | None) -> Path | None:
    """Check that the timeline can be written, before hours of simulation."""
    if value is None:
        return None
    if value.suffix not in {".html", ".svg"}:
        raise click.BadParameter(f"{value}: end the name with .html or .svg")
    if not os.access(value.parent, os.W_OK | os.X_OK):
        missing = "is not writable" if value.parent.is_dir() else "is not a folder"
        raise click.BadParameter(f"{value} cannot be written: {value.parent} {missing}")
    return value


def refuse_unused(context: click.Context, chosen: str, unused: tuple[str, ...]) -> None:
    """Reject options that would be ignored."""
    for name in unused:
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            option = next(p for p in context.command.params if p.name == name).opts[0]
            raise click.UsageError(f"{option} has no effect with {chosen}: remove one of them")


positive = Seconds(finite=True, positive=True)


@click.command(epilog=EPILOG)
@click.argument("app_path", metavar="MODULE:APP")
@click.option(
    "--workflow",
    default="",
    metavar="TYPE",
    help="The workflow to test. Needed if the App has several.",
)
@click.option(
    "--input",
    default="[]",
    metavar="JSON",
    callback=check_input,
    help="Arguments of the workflow: an array, or a single argument; - reads stdin, @FILE a file.",
)
@click.option(
    "--seeds", type=click.IntRange(1), default=SEEDS, show_default=True, help="Number of seeds."
)
@click.option("--first-seed", type=int, default=0, show_default=True, help="The first seed.")
@click.option("--seed", type=int, help="Only run this seed, and show what happens.")
@click.option(
    "--faults",
    "kinds",
    default="all",
    show_default=True,
    metavar="KIND[,KIND]",
    callback=check_kinds,
    help="The kinds of faults to inject (see below), all or none. Each simulation uses some"
    " of them, and a few use none.",
)
@click.option(
    "--nodes", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of nodes."
)
@click.option(
    "--depth",
    type=click.Choice([depth.value for depth in Depth]),
    default=Depth.CORE.value,
    show_default=True,
    help="core: fast, without real nodes. node: complete nodes.",
)
@click.option(
    "--seconds",
    type=positive,
    default=10.0,
    show_default=True,
    help="Simulated time during which faults happen.",
)
@click.option(
    "--healing-seconds",
    type=positive,
    default=60.0,
    show_default=True,
    help="Simulated time after the faults, within which everything must recover and end.",
)
@click.option("--cancels", is_flag=True, help="Also cancel or terminate some runs.")
@click.option(
    "--resolve",
    metavar="JSON",
    default="",
    callback=lambda context, option, text: text and check_json(context, option, text),
    help="Answer the first promise of each run with this value. The promise stays open if"
    " the value has the wrong type, or if it is created long after --seconds.",
)
@click.option(
    "--invariant",
    "invariants",
    multiple=True,
    metavar="MODULE:FUNCTION",
    help="Your own check, called with the simulated world after each run. May be repeated.",
)
@click.option(
    "--fake",
    "fakes",
    multiple=True,
    metavar="MODULE:STEP=MODULE:FAKE",
    help="Run the function FAKE instead of a step, or instead of the lifespan. May be repeated.",
)
@click.option(
    "--real-steps",
    is_flag=True,
    help="Run your steps and lifespan unchanged. They really use the databases and servers that"
    " they are configured for, many times over, so point them at test systems. Needs --setup.",
)
@click.option(
    "--setup",
    default="",
    metavar="MODULE:FUNCTION",
    help="With --real-steps: resets your test database and mock servers before each run.",
)
@click.option(
    "--state",
    default="",
    metavar="MODULE:FUNCTION",
    help="With --real-steps: returns the outside state, such as the rows of a table. After each"
    " run, it must be the same as after a run without faults.",
)
@click.option(
    "--worker-app",
    default="",
    metavar="MODULE:APP",
    help="The App of the workers, if MODULE:APP only declares their steps. Two workers are"
    " simulated for each label, and the faults crash, pause and partition also affect them.",
)
@click.option(
    "--exhaustive",
    type=click.Choice(list(STRIKES)),
    help="Instead of seeds: repeat one run with a fault at every position of its history."
    " The fault is injected before and after each commit, and inside each step. 'crash'"
    " kills each node in turn, and 'partition' cuts off the owner.",
)
@click.option("--keep-going", is_flag=True, help="Continue after the first failure.")
@click.option(
    "--shrink",
    "budget",
    type=click.IntRange(0),
    default=BUDGET,
    show_default=True,
    help="Maximum number of runs for reducing a failure. 0: do not reduce it.",
)
@click.option(
    "--timeline",
    type=click.Path(path_type=Path, dir_okay=False, writable=True),
    callback=check_timeline,
    help="HTML or SVG file for the timeline of the failure, or of --seed. Default:"
    " flowactor-seed-N.html. Its folder must exist.",
)
@click.option(
    "--jobs",
    type=click.IntRange(1),
    default=1,
    show_default=True,
    help="Number of parallel processes. This does not affect the results.",
)
@json_option
def simulate(
    seeds: int,
    first_seed: int,
    seed: int | None,
    exhaustive: str | None,
    keep_going: bool,
    budget: int,
    timeline: Path | None,
    jobs: int,
    depth: str,
    as_json: bool,
    **plan: Any,
) -> None:
    """Test a workflow against simulated failures.

    Runs it on a simulated cluster in which nodes, networks, clocks and disks fail. Each seed gives
    different faults. Checks the guarantees of flowactor and your own --invariant functions. The
    first failure is reduced to the shortest schedule that still fails, and printed as Python. Exit
    code 1 if anything failed.

    A seed gives the same simulation in every process, as long as the code, the options and the
    versions of Python and Trio are the same.
    """
    context = click.get_current_context()
    if exhaustive is not None:
        refuse_unused(context, "--exhaustive", ("seeds", "first_seed", "kinds", "cancels"))
    elif seed is not None:
        refuse_unused(context, "--seed", ("seeds", "first_seed"))
    if plan["real_steps"] and jobs > 1:
        raise click.UsageError("--real-steps needs --jobs 1: the runs would share your database")
    fix_hash_seed(os.environ, os.execve)
    session = _Session(
        SimulationPlan(depth=Depth(depth), **plan),
        Output(as_json),
        timeline,
        jobs,
        keep_going,
        budget,
    )

    def body() -> Exit:
        session.plan.check()
        session.announce()
        try:
            if exhaustive is not None:
                return session.strike(exhaustive, seed or 0)
            if seed is not None:
                return session.repeat(seed)
            return session.play(range(first_seed, first_seed + seeds))
        except KeyboardInterrupt:
            # Tasks that a run left behind print errors when they are collected. They do not matter
            # any more.
            sys.unraisablehook = lambda _: None
            raise

    call_to_exit(body, session.output)


@frozen(eq=False)
class _Session:
    """One invocation of the command.

    The private fields are the options of the same names, and ``_budget`` is ``--shrink``. In the
    methods, a ``page`` is the file with a timeline, and a ``point`` is where a strike may happen.
    """

    plan: SimulationPlan
    output: Output
    _timeline: Path | None
    _jobs: int
    _keep_going: bool
    _budget: int

    def announce(self) -> None:
        """Warn that the steps have real effects. A program that reads JSON is not told."""
        if self.plan.real_steps and not self.output.as_json:
            self.output.text(REAL_STEPS_NOTICE)
        elif self.plan.real_steps and is_terminal(sys.stderr):
            self.output.complain(REAL_STEPS_NOTICE)

    # -- many seeds -------------------------------------------------------------------------------

    def play(self, seeds: range) -> Exit:
        """Simulate these seeds."""
        with (
            self._progress() as progress,
            self.plan.outcomes(seeds, self._jobs) as outcomes,
        ):
            runs = progress.add_task("seeds", total=len(seeds))
            shrinking = progress.add_task("shrinking", total=self._budget, visible=False)
            campaign = run_campaign(
                outcomes,
                self.plan.draw,
                self.plan.run,
                script=self.plan.script,
                now=_now,
                keep_going=self._keep_going,
                budget=self._budget,
                progress=lambda _: progress.advance(runs),
                shrinking=lambda state: progress.update(
                    shrinking, completed=state.executions, visible=True
                ),
            )
        # ``points`` counts the positions in the histories at which a fault could have struck.
        if not campaign.points and not campaign.failures:
            raise ConfigurationError(
                "the workflow made no progress in any seed: nothing was tested"
            )
        page = self._page_of_failure(campaign)
        if self.output.as_json:
            self.output.document(campaign.as_dict() | {"timeline": page and str(page)})
        else:
            self._report(campaign, page)
        return _exit(not campaign.failures)

    def _page_of_failure(self, campaign: Campaign) -> Path | None:
        """Write the timeline of the first failure, in its reduced form."""
        if not campaign.failures:
            return None
        found = campaign.failures[0]
        if (found.failure.checker == ENDLESS or found.is_refusal) and self._timeline is None:
            return None  # it would show nothing, and an endless run would take as long again
        scenario = found.shrunk.scenario if found.shrunk else self.plan.draw(found.seed)
        return self._draw_page(scenario, self.plan.watch(scenario), f"seed {found.seed}")

    def _report(self, campaign: Campaign, page: Path | None) -> None:
        text = self.output.text
        for found in campaign.failures[:1]:
            self._report_failure(found)
            if page is not None:
                text(f"timeline: {page}")
            text(f"repeat:   {self.plan.command('--seed', str(found.seed))}")
            text("")
        for found in campaign.failures[1:]:
            failure = found.failure
            self.output.message(f"seed {found.seed} failed: {failure.checker}: {failure.message}")
        missed = len(campaign.marks.missing())
        text(
            f"{campaign.seeds - len(campaign.failures)} of {campaign.seeds} seeds passed: "
            f"{campaign.virtual_seconds:,.0f} virtual seconds in {campaign.real_seconds:.1f} s, "
            f"{campaign.per_second(campaign.seeds):,.1f} seeds/s, "
            f"{campaign.per_second(campaign.events):,.0f} events/s; "
            f"{len(EXPECTED) - missed} of {len(EXPECTED)} rare states reached"
        )
        self._report_runs(campaign.runs, campaign.waiting, campaign.failed)
        self._report_uncompared(campaign.marks)

    def _report_uncompared(self, coverage: Mapping[str, int]) -> None:
        if count := coverage.get(NOT_COMPARED):
            self.output.text(
                f"the state was not compared in {count} of the runs, because the timing of signals"
                " or cancellations changed which steps ran, or an at-most-once step was interrupted"
            )

    def _report_runs(
        self, runs: int, waiting: Mapping[str, int], failed: Mapping[str, int]
    ) -> None:
        """Point out runs that never ended or that failed, because little of them was tested."""
        if failed:
            self.output.text(
                f"{sum(failed.values())} of {runs} workflow runs failed, with {_most(failed)}"
            )
        if waiting:
            self.output.text(
                f"{sum(waiting.values())} of {runs} workflow runs never ended; "
                f"they wait at {_most(waiting)}"
            )

    def _report_failure(self, found: FailedSeed) -> None:
        text = self.output.text
        shrunk = found.shrunk
        failure = found.failure
        self.output.message(f"seed {found.seed} failed: {failure.checker}: {failure.message}")
        if found.is_refusal:
            return
        if shrunk is not None:
            small = "the smallest schedule" if shrunk.minimal else "the smallest schedule so far"
            scenario = shrunk.scenario
            text(
                f"{small} that fails this way, after {shrunk.executions} runs: "
                f"{_count(scenario.faults, 'fault')}, {_count(scenario.acts, 'act')}, "
                f"{scenario.nodes} node{'s' if scenario.nodes > 1 else ''}"
            )
        text("")
        self.output.block(found.schedule)

    # -- one seed ---------------------------------------------------------------------------------

    def repeat(self, seed: int) -> Exit:
        """Simulate one seed and show what happens."""
        scenario = self.plan.draw(seed)
        # A campaign of one seed gives the same JSON as ``play``. Its callback captures the outcome.
        outcomes: list[Outcome] = []
        campaign = run_campaign(
            map(self.plan.watch, (scenario,)),
            lambda _: scenario,
            self.plan.run,
            script=self.plan.script,
            now=_now,
            budget=0,
            progress=outcomes.append,
        )
        (outcome,) = outcomes
        page = self._draw_page(scenario, outcome, f"seed {seed}") if self._timeline else None
        if self.output.as_json:
            self.output.document(campaign.as_dict() | {"timeline": page and str(page)})
            return _exit(outcome.failure is None)
        if not any(found.is_refusal for found in campaign.failures):
            self.output.block(render_text(_picture(scenario, outcome, f"seed {seed}")))
        if page is not None:
            self.output.text(f"timeline: {page}")
        self.output.text(f"digest:   {outcome.digest}")
        self._verdict(f"seed {seed}", outcome)
        self._report_runs(outcome.runs, outcome.waiting, outcome.failed)
        self._report_uncompared(outcome.marks)
        return _exit(outcome.failure is None)

    def _verdict(self, what: str, outcome: Outcome) -> None:
        failure = outcome.failure
        verdict = "passed" if failure is None else f"failed: {failure.checker}: {failure.message}"
        self.output.message(
            f"{what} {verdict} ({outcome.virtual_seconds:g} virtual seconds, "
            f"{outcome.events:,} events)"
        )

    # -- every position ---------------------------------------------------------------------------

    def strike(self, kind: str, seed: int) -> Exit:
        """Simulate one run, with a fault at each of its positions."""
        scenario = self.plan.quiet(seed)
        baseline = baseline_of(scenario, self.plan.run)
        points = 0 if baseline.failure else baseline.points
        strikes = strikes_of(scenario, kind, points, seconds_of_strikes(baseline))
        with (
            self._progress() as progress,
            self.plan.struck(seed, strikes, self._jobs) as outcomes,
        ):
            runs = progress.add_task("positions", total=len(strikes))
            result = strike_everywhere(
                scenario,
                kind,
                baseline,
                lambda _: outcomes,
                seconds=seconds_of_strikes(baseline),
                script=lambda failure, strike: self.plan.script(scenario, failure, strike),
                # The report lists every position that fails, even without --keep-going.
                keep_going=True,
                progress=lambda _: progress.advance(runs),
            )
        page = self._page_of_strike(scenario, result)
        if self.output.as_json:
            self.output.document(result.as_dict() | {"timeline": page and str(page)})
        else:
            self._report_strikes(result, page)
        return _exit(result.passed)

    def _page_of_strike(self, scenario: Scenario, result: Exhaustive) -> Path | None:
        if result.passed:
            return None
        strike = result.failed[0].strike if result.failed else None
        title = f"{result.kind} at point {strike.point}" if strike else "without faults"
        return self._draw_page(scenario, self.plan.watch(scenario, strike), title)

    def _report_strikes(self, result: Exhaustive, page: Path | None) -> None:
        text = self.output.text
        failed = result.failed
        if result.baseline.failure is not None:
            self._verdict("the run without faults", result.baseline)
        if failed:
            rows = [
                (
                    blow.strike.point,
                    _victim_of(blow.strike),
                    blow.failure.checker if blow.failure else "",
                    blow.failure.message if blow.failure else "",
                )
                for blow in failed
            ]
            self.output.table("failed", ("point", "node", "checker", "message"), rows)
            text("")
            self.output.block(failed[0].schedule)
        if page is not None:
            text(f"timeline: {page}")
        text(
            f"{result.kind}: {result.baseline.points} positions, {len(result.results)} runs, "
            f"{len(result.results) - len(failed)} passed, {len(failed)} failed"
        )
        self._report_runs(result.runs, result.waiting, result.failed_with)
        self._report_uncompared(result.marks)

    # -- shared -----------------------------------------------------------------------------------

    def _draw_page(self, scenario: Scenario, outcome: Outcome, title: str) -> Path:
        """Write the timeline of a run, as SVG or HTML depending on the file name.

        Raises:
            ConfigurationError: the file cannot be written.
        """
        path = self._timeline or Path(f"flowactor-seed-{scenario.seed}.html")
        render = render_svg if path.suffix == ".svg" else render_html
        try:
            path.write_text(render(_picture(scenario, outcome, title)), encoding="utf-8")
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from error
        return path

    @contextmanager
    def _progress(self) -> Iterator[Progress]:
        """A progress bar on stderr, only on a terminal."""
        on_terminal = is_terminal(sys.stderr)
        console = Console(stderr=True, force_terminal=on_terminal)
        columns = (TextColumn("{task.description}"), BarColumn(), MofNCompleteColumn(), _Rate())
        quiet = self.output.as_json or not on_terminal
        with Progress(*columns, console=console, transient=True, disable=quiet) as progress:
            yield progress


class _Rate(ProgressColumn):
    """The number of runs per second, once it is known."""

    def render(self, task: Task) -> Text:
        return Text("" if task.speed is None else f"{task.speed:,.1f}/s")


def _picture(scenario: Scenario, outcome: Outcome, title: str) -> Timeline:
    return Timeline.of(
        outcome.lines,
        nodes=scenario.nodes,
        title=title,
        seed=scenario.seed,
        faults=scenario.faults,
        failure=outcome.failure,
    )


def _victim_of(strike: Strike) -> int | str:
    """What the fault hits. A strike that names no node hits the run's owner."""
    if strike.kind == "worker-crash":
        return "workers"
    return strike.node or "owner"


def _count(items: tuple[object, ...], noun: str) -> str:
    return f"1 {noun}" if len(items) == 1 else f"{len(items)} {noun}s"


def _now() -> float:
    return SystemClock().monotonic_ns() / NANOSECONDS


def _exit(passed: bool) -> Exit:
    return Exit.OK if passed else Exit.RUN_ENDED_BADLY


def _most(counted: Mapping[str, int]) -> str:
    """The most frequent items with their numbers, and how many more there are."""
    ranked = sorted(counted.items(), key=lambda item: (-item[1], item[0]))
    named = "; ".join(f"{what} ({number})" for what, number in ranked[:LISTED_MAX])
    more = f"; {len(ranked) - LISTED_MAX} more" if len(ranked) > LISTED_MAX else ""
    return named + more
