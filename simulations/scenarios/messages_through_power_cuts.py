"""Runs send messages over slow disks while the power fails again and again.

Most power cuts fall between a delivery and its settlement, so the next leader delivers again.

Protects: each message is handled once and in order; children end by their policy.
"""

from flowactor.simulation.faults import DiskSlow, PowerCut
from flowactor.simulation.scenario import Scenario
from simulations.child_runs import check_child_runs, each_family
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app

NODES = (1, 2, 3)

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=each_family(1.5),
        faults=(
            *(DiskSlow(node, 0.04, 1.0, 10.0) for node in NODES),
            *(PowerCut(NODES, at, at + 0.1) for at in (2.5, 4.5, 6.5, 8.5)),
        ),
        seconds=10.0,
        direct_messages=0,
        invariants=(check_child_runs,),
        sockets=False,
    ),
    coverage=("message waited in an outbox",),
)
