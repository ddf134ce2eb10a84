"""Workloads of code that loops, exits or kills its process, and of what keeps such code in bounds:
a supervisor, a schedule that ends its own runs, and a queue with a tight rate.
"""

import logging
import sys
from random import Random
from typing import Any, Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Depth, Scenario, Signal, Start
from flowactor.simulation.world import World, end_process
from flowactor.workflow.starting.schedules import Overlap
from simulations import workflows
from simulations.child_runs import moves_near

RESTARTS: Final = 2
RUSHERS: Final = 8
POLLER_SHARE: Final = 0.15
"""Small, because an endless loop takes seconds of processor time until it is ended."""


def _is_news(line: logging.LogRecord) -> bool:
    """The restarts of a patient are intended, and would bury the report of a campaign."""
    return line.module != "supervisor" or "'Patient-" not in line.getMessage()


logging.getLogger("flowactor.run").addFilter(_is_news)


@fa.step
async def leave() -> None:
    sys.exit(3)


@fa.step
async def kill() -> None:
    await trio.sleep(0.1)
    end_process()


@fa.workflow
class Quitter:
    """Calls ``sys.exit``, in a step or in its own code."""

    async def run(self, in_step: bool) -> None:
        await workflows.add(1, 1)
        if in_step:
            await leave()
        else:
            sys.exit(3)


@fa.workflow
class Killer:
    async def run(self) -> None:
        await kill()


@fa.workflow
class Sleeper:
    """Never ends by itself, and takes a while to clean up."""

    async def run(self) -> None:
        try:
            await fa.sleep_forever()
        finally:
            with fa.CancelScope(shield=True):
                await fa.sleep(0.2)


@fa.actor
class Roll:
    """Counts the runs of a supervisor's child."""

    def __init__(self) -> None:
        self.runs = 0

    @fa.update
    def add(self, runs: int) -> int:
        self.runs += runs
        return self.runs


@fa.workflow
class Patient:
    """Exits in its first runs."""

    async def run(self, roll: str, exits: int) -> None:
        if await fa.get_actor(Roll, roll).update(Roll.add, 1) <= exits:
            sys.exit(3)


@fa.workflow
class Nurse:
    """Returns how often its patient ran. One that exits too often has a sibling to be stopped."""

    async def run(self, strategy: Any, exits: int) -> tuple[int, bool]:
        roll, has_given_up = workflows.me(), False
        sibling = fa.call(Sleeper.run) if exits > RESTARTS else fa.call(workflows.Fibonacci.run, 3)
        patient = fa.call(Patient.run, roll, exits)
        try:
            await fa.supervise(
                patient, sibling, strategy=strategy, max_restarts=RESTARTS, within=10**9
            )
        except fa.WorkflowFailed:
            has_given_up = True
        return await fa.get_actor(Roll, roll).update(Roll.add, 0), has_given_up


def ward(overlap: Overlap) -> fa.App:
    """The app of the swarm with these workloads."""
    own = (Quitter, Killer, Sleeper, Roll, Patient, Nurse)
    return fa.App(
        [*(known.cls for known in workflows.app.definitions), *own],
        name=f'ward("{overlap}")',
        queues=[fa.Queue("rush", rate=fa.Rate(2, per=0.5))],
        schedules=[fa.Schedule("round", fa.call(Sleeper.run), every=1, overlap=overlap)],
    )


def check_misbehaving_code(world: World) -> None:
    """Each run has the end that its code deserves. Only a killer stays open."""
    for name, outcome in world.results.items():
        if name.startswith("careless:") and not _is_right(name.split(":")[1:], outcome):
            raise CheckFailed("results", f"{name} ended with {outcome!r}")
    for name, run in world.unfinished.items():
        if name.startswith("careless:") and name != "careless:killer":
            raise CheckFailed("ends", f"{name} never ends: it waits at {run.waits_at}")


def _is_right(name: list[str], outcome: Any) -> bool:
    match name:
        case ["poller", how]:
            return isinstance(outcome, fa.EndlessLoop) or (how, outcome) == ("told", 1)
        case ["quitter", "step"]:
            return isinstance(outcome, fa.NonRetryableError) and "SystemExit" in str(outcome)
        case ["quitter", "code"]:
            return isinstance(outcome, fa.StepFailed) and outcome.error_type.endswith("SystemExit")
        case ["nurse", exits]:
            return bool(outcome == (min(int(exits), RESTARTS) + 1, int(exits) > RESTARTS))
        case ["rusher", _]:
            return bool(outcome == "pong")
    return False


def with_misbehaving_code(scenario: Scenario, depth: Depth) -> Scenario:
    """Add some of these workloads. Nodes of the first release cannot run them."""
    if scenario.old:
        return scenario
    rng = Random(f"careless {scenario.seed}")

    def start(workflow: str, name: str, *arguments: Any) -> Start:
        at = round(rng.uniform(0, scenario.seconds / 2), 3)
        return Start(at, workflow, f"careless:{name}", arguments, client=rng.randint(1, 4))

    exits = rng.randint(1, RESTARTS + 1)
    strategy = rng.choice(("one_for_one", "one_for_all", "rest_for_one"))
    acts: list[Act] = [
        start("Quitter", "quitter:step", True),
        start("Quitter", "quitter:code", False),
        start("Nurse", f"nurse:{exits}", strategy, exits),
    ]
    if rng.random() < 0.5:
        acts.append(start("Killer", "killer"))
    if rng.random() < POLLER_SHARE:
        how = rng.choice(("told", "alone"))
        acts.append(poller := start("Poller", f"poller:{how}", 1))
        if how == "told":
            acts.append(Signal(poller.at, poller.id, "finish", client=poller.client))
    for number in range(RUSHERS):
        rusher = start("PingPong", f"rusher:{number}", "ping")
        at, key = round(acts[0].at + number / 20, 3), rng.choice("ab")
        acts.append(evolve(rusher, at=at, queue="rush", key=key, priority=rng.randrange(2)))
    scenario = evolve(
        scenario,
        app=ward(rng.choice(("cancel_other", "terminate_other"))),
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_misbehaving_code),
    )
    if depth is Depth.CORE:
        return evolve(scenario, direct_messages=rng.choice((0, 1, scenario.direct_messages)))
    return evolve(scenario, changes=(*scenario.changes, *moves_near(rng, acts, scenario.seconds)))
