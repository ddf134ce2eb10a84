"""Runs send messages between two groups while their slots move, a sixth at a time.

The moves overlap and all disks are slow, so senders move while their targets are frozen. Then a
disk fills up, and a node crashes.

Protects: outboxes, lanes and the tables of children move with their slots.
"""

from flowactor.simulation.faults import Crash, DiskFull, DiskSlow
from flowactor.simulation.orders import Found, Shift, Tune
from flowactor.simulation.scenario import Scenario
from simulations.child_runs import check_child_runs, each_family
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=tuple(act for wave in range(4) for act in each_family(3.5 + wave * 0.3, wave)),
        changes=(
            Tune((("automatic", 0), ("balanced", 0)), 0.5),
            Found((1, 2, 3), 1.5),
            *(Shift(1, 3.6 + turn / 8, 6, turn) for turn in range(5)),
        ),
        faults=(
            *(DiskSlow(node, 0.04, 3.5, 8.0) for node in (1, 2, 3)),
            DiskFull(2, 6.6, 7.0),
            Crash(1, 7.5, 8.0),
        ),
        seconds=8.0,
        invariants=(check_child_runs,),
        sockets=False,
    ),
    coverage=("message moved with its sender",),
)
