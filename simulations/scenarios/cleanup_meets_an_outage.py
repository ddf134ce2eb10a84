"""A run times out, and all nodes crash during its cleanup.

They return only after the time for the cleanup has passed.

Protects: a run that has lost that time to an outage gets it again.
"""

import flowactor as fa
from flowactor.limits import CLEANUP_SECONDS
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Scenario, Start
from simulations.scenario_test import ScenarioTest
from simulations.timed_out_runs import check_released, held_seat, reservation

BACK_AT = CLEANUP_SECONDS + 15.0

STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([reservation, held_seat]),
        acts=(Start(2.0, "reservation", "reservation", (1.0,)),),
        faults=tuple(Crash(node, 4.0, BACK_AT) for node in (1, 2, 3)),
        seconds=BACK_AT + 1,
        invariants=(check_released,),
        sockets=False,
    ),
)
