"""Tests that declared schedules follow a rolling deploy, whatever crashes and moves accompany it.

The deploy renames one schedule, gives a second one another argument, and leaves a third as it is.
An operator has deleted the third one before. No app has a release number.
"""

from collections import defaultdict
from random import Random
from typing import Final

import trio
from attrs import frozen

import flowactor as fa
from flowactor.identity import SCHEDULE_TYPE
from flowactor.simulation.changes import Change, Restart
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.orders import Split, Tune
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from flowactor.workflow import App

DEPLOYED_AT: Final = 8.0
"""A node that starts after this time runs the new app."""
INSPECTED_AT: Final = 75.0
"""The deploy is over by then, even if a node has had to wait for a second snapshot transfer."""
INSPECTED_SECONDS: Final = 11


@fa.workflow
async def job(label: str) -> tuple[str, float]:
    return label, fa.time_ns() / 1e9


@fa.workflow
async def operator() -> None:
    await fa.get_actor(SCHEDULE_TYPE, "deleted").update("remove")


@fa.workflow
async def inspection() -> float:
    began = fa.time_ns() / 1e9
    await fa.sleep(INSPECTED_SECONDS)
    return began


def _app(**labels: str) -> fa.App:
    schedules = [fa.Schedule(name, fa.call(job, label), every=5) for name, label in labels.items()]
    return fa.App([job, operator, inspection], schedules=schedules)


old_app: Final = _app(billing="billing", cleanup="after 7 days", deleted="deleted")
new_app: Final = _app(invoices="invoices", cleanup="after 90 days", deleted="deleted")


@frozen(kw_only=True)
class ScenarioWithDeploy(Scenario):
    """The nodes run ``old_app`` until their first start after ``DEPLOYED_AT``."""

    def app_of(self, node: int) -> App:  # noqa: ARG002
        return self.app if trio.current_time() >= DEPLOYED_AT else old_app


def check_what_runs(world: World) -> None:
    """After the deploy, exactly the schedules of the new app run, except the deleted one."""
    labels = defaultdict[str, set[str]](set)
    for workflow_id, result in world.results.items():
        name, is_scheduled, _ = workflow_id.partition("@")
        if is_scheduled and result[1] >= world.results["inspection"]:
            labels[name].add(result[0])
    if labels != {"invoices": {"invoices"}, "cleanup": {"after 90 days"}}:
        raise CheckFailed("declared schedules", f"after the deploy, these ran: {dict(labels)}")


def draw_deploy(seed: int) -> Scenario:
    """Draw a deploy for node depth. A node crashes meanwhile, and the group may be split."""
    rng = Random(f"deploy {seed}")
    restarts = []
    for position, node in enumerate(rng.sample((1, 2, 3), 3)):
        at = round(DEPLOYED_AT + 1 + 5 * position + rng.random(), 3)
        restarts.append(Restart(node, at, at + rng.choice((0.5, 2.5))))
    changes: list[Change] = [*restarts]
    if rng.random() < 0.5:
        changes += (Tune((("slots_per_move", 1024),), 0.5), Split(0, round(rng.uniform(8, 20), 3)))
    # One node crashes while another is being restarted.
    crashed, restarted = rng.sample(restarts, 2)
    crash_at = round(restarted.at + rng.random(), 3)
    return ScenarioWithDeploy(
        app=new_app,
        seed=seed,
        changes=tuple(changes),
        faults=(Crash(crashed.node, crash_at, crash_at + 1),),
        acts=(Start(4, "operator", "operator"), Start(INSPECTED_AT, "inspection", "inspection")),
        seconds=INSPECTED_AT + INSPECTED_SECONDS,
        invariants=(check_what_runs,),
        sockets=False,
    )
