"""A backfill of twenty slow runs is stopped after a few of them, while the nodes crash in turn.

The runs start one after the other, so most times are still waiting when the stop arrives.

Protects: the times that a stop reports as dropped start no run, also after a change of the owner.
"""

import datetime as dt

import flowactor as fa
from flowactor.identity import SCHEDULE_TYPE
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest

TIMES = 20


@fa.workflow
async def report() -> None:
    await fa.sleep(0.5)


@fa.workflow
async def operator() -> int:
    """Returns how many times of the backfill were not dropped."""
    schedule = fa.get_actor(SCHEDULE_TYPE, "yearly")
    await schedule.update("put", fa.Schedule("yearly", fa.call(report), cron="0 0 1 7 *"), False)
    first = dt.datetime(1980, 1, 1, tzinfo=dt.UTC)
    times = await schedule.update("backfill", first, first.replace(year=first.year + TIMES))
    await fa.sleep(1)
    dropped = await schedule.update("stop_backfill")
    await fa.sleep(8)
    return int(times - dropped)


def check_runs(world: World) -> None:
    """Exactly the times that were not dropped have started a run."""
    kept = world.results["operator"]
    # The backfill covers the last century. The schedule also starts runs for the present.
    started = sum(each.startswith("yearly@19") for each in world.results)
    if started != kept or started == TIMES:
        raise CheckFailed("results", f"the backfill has started {started} runs, and kept {kept}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([report, operator]),
        acts=(Start(0, "operator", "operator"),),
        faults=tuple(Crash(node, 1.5 * node, 1.5 * node + 0.5) for node in (1, 2, 3)),
        seconds=10.0,
        invariants=(check_runs,),
    ),
)
