"""Branches of a run share a bench: each waits until it is free, and then takes it.

All of them wait for the same condition, and the first to go on makes it false for the others. The
owners of the runs are killed meanwhile.

Protects: a branch that goes on finds its condition true, on each node and in each replay.
"""

from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app

JOBS = 12


def check_the_bench(world: World) -> None:
    """One job had it at a time, in the order in which they came."""
    for workflow_id, result in world.results.items():
        if result != (1, list(range(JOBS))):
            raise CheckFailed("bench", f"{workflow_id} came to {result}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=tuple(
            Start(
                1.5 + number / 8, "Workshop", f"workshop/{number}", (JOBS,), client=number % 4 + 1
            )
            for number in range(8)
        ),
        faults=(*let_lead(1), Crash(1, 1.9, 4.0), Crash(2, 4.5, 6.0)),
        invariants=(check_the_bench,),
    ),
    coverage=("leader changed",),
)
