"""Runs send messages between two groups while their slots move back and forth. A disk fills up, and
a node crashes.

Protects: outboxes, lanes and the tables of children move with their slots.
"""

from flowactor.simulation.faults import Crash, DiskFull
from flowactor.simulation.orders import Found, Shift, Tune
from flowactor.simulation.scenario import Scenario
from simulations.families import check_families, each_family
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=each_family(3.5),
        changes=(
            Tune((("automatic", 0), ("balanced", 0)), 0.5),
            Found((1, 2, 3), 1.5),
            *(Shift(1 - turn // 2 % 2, 3.25 + turn / 4, 2, turn % 2) for turn in range(7)),
        ),
        faults=(DiskFull(2, 4.6, 5.0), Crash(1, 5.5, 6.0)),
        seconds=7.0,
        invariants=(check_families,),
        sockets=False,
    ),
    marks=("message moved with its sender",),
)
