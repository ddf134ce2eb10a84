"""One schedule ends after three runs and another at a given time, while the nodes crash in turn.

Both have exactly three times within their bounds, and both must start three runs. A third
schedule skips the dates of all its times, and must start none.

Protects: the bounds of a schedule, and its count of runs, survive a change of the owner.
"""

import datetime as dt

from attrs import evolve

import flowactor as fa
from flowactor.identity import SCHEDULE_TYPE
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest

RUNS = 3


@fa.workflow
async def tick() -> None:
    pass


@fa.workflow
async def organizer() -> None:
    since = fa.now().replace(microsecond=0) + dt.timedelta(seconds=3)
    until = since + dt.timedelta(seconds=RUNS - 1)
    dated = fa.Schedule(
        "dated", fa.call(tick), every=1, overlap="allow_all", since=since, until=until
    )
    for schedule in (
        fa.Schedule("counted", fa.call(tick), every=1, overlap="allow_all", runs=RUNS),
        dated,
        evolve(dated, name="skipped", skip=[since.date(), until.date()]),
    ):
        await fa.get_actor(SCHEDULE_TYPE, schedule.name).update("put", schedule, False)
    await fa.sleep(9)


def check_runs(world: World) -> None:
    """Each schedule has started exactly the runs that its bounds allow."""
    for name, runs in (("counted", RUNS), ("dated", RUNS), ("skipped", 0)):
        if (count := sum(each.startswith(f"{name}@") for each in world.results)) != runs:
            raise CheckFailed("results", f"the schedule {name} has started {count} runs")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([tick, organizer]),
        acts=(Start(0, "organizer", "organizer"),),
        faults=tuple(Crash(node, 1.5 * node + 1, 1.5 * node + 1.5) for node in (1, 2, 3)),
        seconds=10.0,
        invariants=(check_runs,),
    ),
)
