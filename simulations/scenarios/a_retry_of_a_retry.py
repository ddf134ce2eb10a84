"""A run and its first two retries fail. The third retry completes while a node is down.

The second retry takes over the id of the first, and the other two have new ids.

Protects: a completed fork repairs all the runs that it descends from, whatever their ids.
"""

import flowactor as fa
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Scenario, Start
from simulations.scenario_test import ScenarioTest


@fa.step(retry=fa.FAIL_ON_ERROR)
async def export_report() -> None:
    if fa.step_info().workflow_id != "last":
        raise ConnectionError("the archive is down")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([export_report]),
        acts=(
            Start(1.5, "export_report", "first"),
            Fork(4.0, "first", new_id="second"),
            Fork(5.0, "second"),
            Fork(6.0, "second", new_id="last"),
        ),
        faults=(Crash(1, 6.0, 8.0),),
        seconds=10.0,
    ),
    open_ended=("first", "second"),
)
