"""Clients send sequences of signals while two leaders are killed and links break.

Clients retry requests without an answer. Each acknowledged signal is handled once. A signal sent
after the answer to an earlier one is handled after it.

Protects: each request of a session is applied once; a run receives its signals in order.
"""

from flowactor.simulation.faults import Crash, Reset
from flowactor.simulation.scenario import Scenario
from simulations.expectations import signals_in_order
from simulations.fault_scripts import cut_off, deafen, let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workload

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=tuple(
            act
            for number in range(1, 7)
            for act in workload("collect", 1 + number / 4, number=number, client=number)
        ),
        faults=(
            *let_lead(1),
            *deafen(1, at=2.2, until=2.5),
            Crash(1, 2.5, 4.0),
            *let_lead(2, at=2.5),
            Reset(2, 3, 3.4),
            Crash(2, 4.2, 6.0),
            cut_off(3, at=6.2, until=7.0),
        ),
        invariants=INVARIANTS,
    ),
    coverage=("duplicate answered", "leader changed"),
    expectations=(signals_in_order,),
)
