"""Random campaigns: cluster, workloads, faults and changes are drawn from the seed.

    python -m simulations.swarm --seeds 10000 --jobs 2            core depth
    python -m simulations.swarm --depth node --seeds 500 --jobs 2
    python -m simulations.swarm --minutes 3 --jobs 2              as many seeds as fit

All checkers watch every run, and ``simulations.workloads`` checks the results of the workflows. The
first failure is shrunk, and printed as a script for ``simulations/regressions``. Code 1 if anything
failed; with ``--marks`` also if a rare state was never reached. Ctrl-C ends the campaign early, and
reports the seeds so far.
"""

import argparse
import json
import logging
import multiprocessing
import signal
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from itertools import count, takewhile
from random import Random
from threading import Event

from attrs import evolve

from flowactor.simulation.as_python import script_of
from flowactor.simulation.campaign import Campaign, play, run_campaign
from flowactor.simulation.changes import Change
from flowactor.simulation.coverage import CHANGING, EXPECTED, RESHAPING, WITH_WORKERS
from flowactor.simulation.faults import KINDS, Wipe
from flowactor.simulation.generate.limits import draw_idle_runs, draw_late_code, draw_warm_seconds
from flowactor.simulation.generate.scenarios import draw_deviations, draw_fault_plan, draw_old
from flowactor.simulation.outcome import Outcome
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Act, Depth, Scenario
from flowactor.simulation.strike import Strike
from simulations.alerts import with_alerts
from simulations.at_most_once import with_at_most_once
from simulations.checkpoints import with_checkpoints
from simulations.child_runs import with_child_runs
from simulations.context_isolation import with_context_isolation
from simulations.continue_as_new import draw_continue_as_new
from simulations.execute_requests import with_execute_requests
from simulations.idempotency_keys import with_idempotency_keys
from simulations.interaction import draw_interaction
from simulations.key_limits import with_key_limits
from simulations.keyed_actors import draw_keyed_actors, draw_redelivery
from simulations.large_values import with_large_values
from simulations.membership import (
    MembershipPlan,
    draw_absences,
    draw_changes,
    draw_faults_of_changes,
    draw_membership,
    draw_orders,
    draw_shapes,
)
from simulations.misbehaving_code import with_misbehaving_code
from simulations.queues import app_path, with_queues
from simulations.repairs import with_repairs
from simulations.retention import with_retention
from simulations.retry_after import with_retry_after
from simulations.reused_ids import with_reused_ids
from simulations.secrecy import with_sealing, with_secrecy
from simulations.signal_ids import with_signal_ids
from simulations.split_membership import NODES, draw_split_membership
from simulations.step_cleanup import with_step_cleanup
from simulations.strict_queries import with_strict_queries
from simulations.type_descriptions import with_type_descriptions
from simulations.workers import with_workers
from simulations.workflows import app
from simulations.workloads import INVARIANTS, WORKLOADS, registers, updates, workload
from simulations.zones import with_machines_and_zones

HEALING_SECONDS = 90.0
ORDERS_SHARE = 0.7
"""Probability that a cluster with membership changes also creates groups and moves slots."""
PLAIN_SHARE = 0.5
"""Share of runs with none of the workloads below. These keep groups busy and add changes, so runs
with quiet groups or a fixed cluster would become rare. The shares below are of the other runs.
"""
KEYED_ACTORS_SHARE = 0.45
"""Share of runs that also have workloads of ``simulations.keyed_actors`` or ``continue_as_new``."""
REDELIVERY_SHARE = 0.1
"""Share of runs with actors whose messages fail and are redelivered."""
INTERACTION_SHARE = 0.35
"""Share of runs that also have workloads of ``simulations.interaction``."""
CHILD_RUNS_SHARE = 0.35
"""Share of runs that also have workloads of ``simulations.child_runs``."""
RETENTION_SHARE = 0.2
"""Share of runs that also have the workload of ``simulations.retention``."""
REPAIRS_SHARE = 0.25
"""Share of runs that also have workloads of ``simulations.repairs``."""
CHECKPOINTS_SHARE = 0.1
"""Share of runs that also have the workload of ``simulations.checkpoints``."""
AT_MOST_ONCE_SHARE = 0.2
"""Share of runs that also have the workload of ``simulations.at_most_once``."""
ALERTS_SHARE = 0.25
"""Share of the runs of the common app that also have the workload of ``simulations.alerts``."""
CONTEXT_ISOLATION_SHARE = 0.1
"""Share of runs that also have the workload of ``simulations.context_isolation``."""
RETRY_AFTER_SHARE = 0.1
"""Share of runs that also have the workload of ``simulations.retry_after``."""
STEP_CLEANUP_SHARE = 0.1
"""Share of runs that also have the workload of ``simulations.step_cleanup``."""
QUEUES_SHARE = 0.2
"""Share of runs that also have the workload of ``simulations.queues``."""
KEY_LIMITS_SHARE = 0.2
"""Share of the runs without queues or workers that have the workload of
``simulations.key_limits``.
"""
LARGE_VALUES_SHARE = 0.15
"""Share of runs that also have the workload of ``simulations.large_values``."""
SIGNAL_IDS_SHARE = 0.15
"""Share of runs that also have the workload of ``simulations.signal_ids``."""
TYPE_DESCRIPTIONS_SHARE = 0.15
"""Share of runs that also have the workload of ``simulations.type_descriptions``."""
IDEMPOTENCY_KEYS_SHARE = 0.1
"""Share of runs that also have the workload of ``simulations.idempotency_keys``."""
REUSED_IDS_SHARE = 0.05
"""Share of runs at core depth that also have the workload of ``simulations.reused_ids``."""
EXECUTE_REQUESTS_SHARE = 0.4
"""Share of runs at node depth that also have the workload of ``simulations.execute_requests``."""
MISBEHAVING_CODE_SHARE = 0.07
"""Share of runs that have workloads of ``simulations.misbehaving_code``, instead of that of
``queues``.
"""
WORKERS_SHARE = 0.3
"""Share of runs without ``misbehaving_code`` or ``queues`` that get workers
(``simulations.workers``).
"""
SEALING_SHARE = 0.25
"""Share of all runs without old nodes in which the nodes encrypt or compress values."""
SECRECY_SHARE = 0.3
"""Share of those that get the workload of ``simulations.secrecy``, unless they have another app."""
UPDATES_SHARE = 0.5
"""Share of runs at node depth that also have bursts of concurrent ``update()`` calls."""
ZONES_SHARE = 0.2
"""Share of runs at node depth that lose whole machines and zones (``simulations.zones``)."""
WAITING_RUNS = (0, 0, 2, None, None)
"""Allowances for waiting runs in memory, by frequency. None is never reached in a simulation."""
IDLE_SHARE = 0.2
"""Share of runs in which all work is done early, so that faults hit quiet groups."""
IDLE_RUN_SECONDS = 20.0
IDLE_AFTER_SECONDS = 2.0


def draw(seed: int) -> Scenario:
    """Draw a scenario without changes. Equal seeds give equal scenarios in every process."""
    rng = Random(f"swarm {seed}")
    nodes = rng.choice((1, 3, 3, 3, 5))
    return _draw(seed, rng, MembershipPlan(nodes, 0))


def draw_changing(seed: int) -> Scenario:
    """Draw a scenario for node depth. Half of them have cluster changes."""
    rng = Random(f"lineup {seed}")
    if rng.random() < 0.5:
        return draw(seed)
    return _draw(seed, Random(f"swarm {seed}"), draw_membership(rng), rng)


def draw_reshaping(seed: int) -> Scenario:
    """Draw a scenario for core depth. A third of them change the voters, and a quarter of those
    have two leaders with different memberships.
    """
    rng, scenario = Random(f"shapes {seed}"), draw(seed)
    if scenario.nodes < 3 or rng.random() > 1 / 3:
        return scenario
    if rng.random() < 1 / 4:
        split = draw_split_membership(rng)
        return evolve(
            scenario,
            nodes=NODES,
            acts=split.acts,
            faults=split.faults,
            changes=split.shapes,
            seconds=split.seconds,
            core=(),
            old=(),
            invariants=(),
        )
    return evolve(scenario, changes=draw_shapes(rng, scenario.nodes, scenario.seconds))


def draw_at(depth: Depth) -> Callable[[int], Scenario]:
    """The function that draws scenarios for this depth."""
    return partial(_draw_at, depth)


def with_updates(scenario: Scenario) -> Scenario:
    """Add three bursts of concurrent updates of one variable."""
    rng, acts = Random(f"updates {scenario.seed}"), scenario.acts
    for burst in range(3):
        acts += updates(round(rng.uniform(0, scenario.seconds), 3), first_value=100 * burst)
    return evolve(scenario, acts=tuple(sorted(acts, key=lambda act: act.at)))


def _is_plain(seed: int) -> bool:
    return Random(f"plain {seed}").random() < PLAIN_SHARE


def _draw_at(depth: Depth, seed: int) -> Scenario:
    scenario, rng = _draw_workloads(depth, seed), Random(f"has sealing {seed}")
    scenario = evolve(scenario, waiting_runs=Random(f"waiting runs {seed}").choice(WAITING_RUNS))
    if scenario.old or rng.random() >= SEALING_SHARE:
        return _maybe_with_alerts(scenario)
    if scenario.app is app and rng.random() < SECRECY_SHARE:
        scenario = with_secrecy(scenario, depth)
    return with_sealing(_maybe_with_alerts(scenario))


def _maybe_with_alerts(scenario: Scenario) -> Scenario:
    is_drawn = Random(f"has alerts {scenario.seed}").random() < ALERTS_SHARE
    is_possible = scenario.app is app and not _is_plain(scenario.seed)
    return with_alerts(scenario) if is_drawn and is_possible else scenario


def _draw_workloads(depth: Depth, seed: int) -> Scenario:
    # The strings only seed the random streams. Changing one changes the scenario of every seed.
    scenario = draw_reshaping(seed) if depth is Depth.CORE else draw_changing(seed)
    if depth is Depth.NODE and Random(f"has zones {seed}").random() < ZONES_SHARE:
        scenario = with_machines_and_zones(draw(seed))
    if _is_plain(seed):
        return scenario
    if depth is Depth.NODE and Random(f"has updates {seed}").random() < UPDATES_SHARE:
        scenario = with_updates(scenario)
    if Random(f"has filings {seed}").random() < RETENTION_SHARE:
        scenario = with_retention(scenario, depth)
    if (keyed := Random(f"accounts {seed}")).random() < KEYED_ACTORS_SHARE:
        acts = (
            *scenario.acts,
            *keyed.choice((draw_keyed_actors, draw_keyed_actors, draw_continue_as_new))(
                keyed, scenario.seconds
            ),
        )
        scenario = evolve(scenario, acts=tuple(sorted(acts, key=lambda act: act.at)))
        if depth is Depth.CORE and keyed.random() < 0.5:
            scenario = evolve(scenario, direct_messages=keyed.choice((1, 2)))
    if Random(f"has payouts {seed}").random() < AT_MOST_ONCE_SHARE:
        scenario = with_at_most_once(scenario, depth)
    if Random(f"has researches {seed}").random() < CHECKPOINTS_SHARE:
        scenario = with_checkpoints(scenario, depth)
    if Random(f"has tenants {seed}").random() < CONTEXT_ISOLATION_SHARE:
        scenario = with_context_isolation(scenario)
    if Random(f"has throttled {seed}").random() < RETRY_AFTER_SHARE:
        scenario = with_retry_after(scenario)
    if Random(f"has lingering {seed}").random() < STEP_CLEANUP_SHARE:
        scenario = with_step_cleanup(scenario, depth)
    if (failing := Random(f"mailrooms {seed}")).random() < REDELIVERY_SHARE:
        acts = (*scenario.acts, *draw_redelivery(failing, scenario.seconds))
        scenario = evolve(scenario, acts=tuple(sorted(acts, key=lambda act: act.at)))
    if Random(f"has repairs {seed}").random() < REPAIRS_SHARE:
        scenario = with_repairs(scenario, depth)
    if Random(f"has careless {seed}").random() < MISBEHAVING_CODE_SHARE:
        scenario = with_misbehaving_code(scenario, depth)
    elif Random(f"has queued {seed}").random() < QUEUES_SHARE:
        scenario = with_queues(scenario, depth)
    elif Random(f"has films {seed}").random() < WORKERS_SHARE:
        scenario = with_workers(scenario, depth)
    elif Random(f"has metered {seed}").random() < KEY_LIMITS_SHARE:
        scenario = with_key_limits(scenario, depth)
    if Random(f"has webhooks {seed}").random() < SIGNAL_IDS_SHARE:
        scenario = with_signal_ids(scenario, depth)
    if depth is Depth.CORE and Random(f"has piggies {seed}").random() < REUSED_IDS_SHARE:
        scenario = with_reused_ids(scenario)
    if Random(f"has wallets {seed}").random() < TYPE_DESCRIPTIONS_SHARE:
        scenario = with_type_descriptions(scenario)
    if Random(f"has tills {seed}").random() < IDEMPOTENCY_KEYS_SHARE:
        scenario = with_idempotency_keys(scenario, depth)
    if depth is Depth.NODE and Random(f"has executions {seed}").random() < EXECUTE_REQUESTS_SHARE:
        scenario = with_execute_requests(scenario)
    if Random(f"has documents {seed}").random() < LARGE_VALUES_SHARE:
        scenario = with_large_values(scenario, depth)
    has_families = Random(f"has families {seed}").random() < CHILD_RUNS_SHARE
    return with_child_runs(scenario, depth) if has_families else scenario


def _draw(seed: int, rng: Random, plan: MembershipPlan, changing: Random | None = None) -> Scenario:
    is_idle_soon = Random(f"night {seed}").random() < IDLE_SHARE
    seconds = rng.choice((4.0, 8.0, 15.0))
    seconds = IDLE_RUN_SECONDS if is_idle_soon else seconds
    drawn = draw_fault_plan(seed, nodes=plan.machines, kinds=tuple(KINDS), seconds=seconds)
    acts: list[Act] = []
    for number in range(1, rng.choice((1, 3, 6, 12)) + 1):
        at = round(rng.uniform(0, IDLE_AFTER_SECONDS if is_idle_soon else seconds / 2), 3)
        name = rng.choice(tuple(WORKLOADS))
        acts += workload(name, at, number=number, client=rng.randint(1, 4))
    if rng.random() < 0.5:
        every = rng.choice((0.05, 0.2))
        acts += registers(IDLE_AFTER_SECONDS if is_idle_soon else seconds, every=every)
    if (calling := Random(f"calls {seed}")).random() < INTERACTION_SHARE and not _is_plain(seed):
        acts += draw_interaction(calling, IDLE_AFTER_SECONDS if is_idle_soon else seconds)
    seconds = max(seconds, *(act.at for act in acts))
    changes: tuple[Change, ...] = ()
    faults = drawn.faults
    if plan.nodes == 1:
        # A node that founded a cluster alone would found a new one on an empty disk.
        faults = tuple(f for f in faults if not (isinstance(f, Wipe) and f.node == 1))
    if changing:
        changes = draw_changes(changing, plan, drawn.faults, seconds)
        if changing.random() < ORDERS_SHARE:
            changes += draw_orders(changing, plan, seconds)
        faults += draw_faults_of_changes(Random(f"blows {seed}"), plan, changes, faults, seconds)
        faults += draw_absences(Random(f"absences {seed}"), plan, changes, faults, seconds)
    return Scenario(
        app=app,
        nodes=plan.nodes,
        seed=seed,
        acts=drawn.beside(acts),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
        changes=changes,
        seconds=seconds,
        healing_seconds=HEALING_SECONDS,
        core=_core(changing, plan) if changing else drawn.core,
        old=draw_old(Random(f"versions {seed}"), plan.nodes),
        idle_runs=draw_idle_runs(Random(f"idle runs {seed}")),
        late_code=draw_late_code(Random(f"late code {seed}")),
        warm_seconds=draw_warm_seconds(Random(f"warm standbys {seed}")),
        invariants=INVARIANTS,
        sockets=rng.random() < 0.3,
        deviations=draw_deviations(Random(f"deviations {seed}")),
    )


def _core(rng: Random, plan: MembershipPlan) -> tuple[int, ...]:
    """In some runs, draw machines that recover while one or two others keep their faults. Whether
    they are a majority of each group is not known in advance.
    """
    left = 1 if plan.machines < 5 else rng.randint(1, 2)
    if plan.machines < 3 or rng.random() > 1 / 6:
        return ()
    return tuple(sorted(rng.sample(range(1, plan.machines + 1), plan.machines - left)))


def draw_strike(seed: int) -> Strike | None:
    """Draw an additional fault at a point of a workflow run; None in most runs. A crash at a random
    time seldom hits a step.
    """
    rng = Random(f"strike {seed}")
    if rng.random() < 0.6:
        return None
    kind = rng.choice(("owner-crash", "owner-crash", "partition"))
    return Strike(kind, int(2 ** rng.uniform(0, 8)), round(rng.uniform(0.1, 6), 3))


@contextmanager
def _without_retry_warnings() -> Iterator[None]:
    """Retries reuse calls on purpose, and their warnings would bury the report of a campaign."""

    def is_news(line: logging.LogRecord) -> bool:
        return not str(line.msg).startswith("the retry ")

    with ExitStack() as stack:
        for logger in map(logging.getLogger, ("flowactor", "flowactor.run")):
            logger.addFilter(is_news)
            stack.callback(logger.removeFilter, is_news)
        yield


def play_one(depth: Depth, scenario: Scenario) -> Outcome:
    """Simulate a drawn scenario, or one shrunk from it."""
    with _without_retry_warnings():
        return with_strict_queries(simulate(scenario, depth, strike=draw_strike(scenario.seed)))


def run(depth: Depth, seed: int) -> Outcome:
    """Draw and simulate one seed. Called in worker processes, too."""
    return next(play((seed,), draw_at(depth), partial(play_one, depth)))


@contextmanager
def outcomes(depth: Depth, seeds: Iterable[int], jobs: int) -> Iterator[Iterator[Outcome]]:
    """Simulate the seeds in ``jobs`` processes, and yield the outcomes in order."""
    if jobs == 1:
        yield map(partial(run, depth), seeds)
        return
    ignore_ctrl_c = partial(signal.signal, signal.SIGINT, signal.SIG_IGN)
    pool = ProcessPoolExecutor(jobs, multiprocessing.get_context("spawn"), ignore_ctrl_c)
    try:
        yield _in_order(pool, partial(run, depth), seeds, 4 * jobs)
    finally:
        pool.shutdown(cancel_futures=True)


def _in_order(
    pool: ProcessPoolExecutor, work: Callable[[int], Outcome], seeds: Iterable[int], ahead: int
) -> Iterator[Outcome]:
    """Keep at most ``ahead`` seeds submitted, because ``seeds`` may be endless."""
    waiting = []
    for seed in seeds:
        waiting.append(pool.submit(work, seed))
        if len(waiting) >= ahead:
            yield waiting.pop(0).result()
    for future in waiting:
        yield future.result()


def until(deadline: float, seeds: Iterable[int]) -> Iterator[int]:
    """Yield seeds until the deadline."""
    for seed in seeds:
        if time.monotonic() > deadline:
            return
        yield seed


def play_all(options: argparse.Namespace, interrupted: Event) -> Campaign:
    """Run the campaign."""
    depth = Depth(options.depth)
    seeds: Iterable[int] = range(options.first, options.first + options.seeds)
    if options.minutes:
        seeds = until(time.monotonic() + options.minutes * 60, count(options.first))
    seeds = takewhile(lambda _: not interrupted.is_set(), seeds)
    done = count(1)

    def print_progress(outcome: Outcome) -> None:
        number = next(done)
        if outcome.failure is not None:
            print(f"\rseed {outcome.seed} fails: {outcome.failure.checker}", file=sys.stderr)
        if sys.stderr.isatty():
            print(f"\r{number} seeds", end="", file=sys.stderr, flush=True)

    with outcomes(depth, seeds, options.jobs) as found:
        return run_campaign(
            found,
            draw_at(depth),
            partial(play_one, depth),
            script=lambda scenario, failure: script_of(
                scenario,
                app=app_path(scenario),
                depth=depth,
                failure=failure,
                strike=draw_strike(scenario.seed),
            ),
            now=time.perf_counter,
            keep_going=options.keep_going,
            budget=options.shrink,
            progress=print_progress,
        )


def report(campaign: Campaign, options: argparse.Namespace) -> int:
    """Print the result and return the exit code."""
    changing = RESHAPING if Depth(options.depth) is Depth.CORE else CHANGING
    expected = {**EXPECTED, **WITH_WORKERS, **changing}
    missing = campaign.marks.missing(expected)
    if options.json:
        print(json.dumps(campaign.as_dict()))
    else:
        for found in campaign.failures:
            print(f"seed {found.seed}: {found.failure.checker}: {found.failure.message}")
        if campaign.failures:
            print(f"\n{campaign.failures[0].schedule}")
        for name, times in campaign.marks.as_dict().items():
            print(f"{times:8}  {name}")
        if missing:
            print(f"never reached: {', '.join(missing)}")
        print(
            f"{options.depth}: {campaign.seeds} seeds, {len(campaign.failures)} failed;"
            f" {campaign.virtual_seconds:,.0f} virtual seconds in {campaign.real_seconds:.0f} s,"
            f" {campaign.per_second(campaign.seeds):.1f} seeds/s,"
            f" {campaign.per_second(campaign.events):,.0f} events/s"
        )
    return int(bool(campaign.failures) or (options.marks and bool(missing)))


def main() -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(
        prog="python -m simulations.swarm",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--depth", choices=[depth.value for depth in Depth], default="core")
    parser.add_argument("--seeds", type=int, default=200, help="number of seeds (default 200)")
    parser.add_argument("--first", type=int, default=0, help="first seed (default 0)")
    parser.add_argument(
        "--minutes", type=float, help="run for this many minutes instead of --seeds"
    )
    parser.add_argument("--jobs", type=int, default=1, help="number of processes")
    parser.add_argument("--shrink", type=int, default=300, help="most runs for shrinking a failure")
    parser.add_argument("--keep-going", action="store_true", help="continue after a failure")
    parser.add_argument(
        "--marks", action="store_true", help="fail if a rare state was never reached"
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    options = parser.parse_args()
    interrupted = Event()

    def interrupt(*_: object) -> None:
        interrupted.set()
        signal.signal(signal.SIGINT, before)  # the second one does not wait for the seed

    before = signal.signal(signal.SIGINT, interrupt)
    code = report(play_all(options, interrupted), options)
    signal.signal(signal.SIGINT, before)
    return code or (128 + signal.SIGINT if interrupted.is_set() else 0)


if __name__ == "__main__":
    sys.exit(main())
