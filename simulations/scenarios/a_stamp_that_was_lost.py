"""A leader stamps a batch a minute ahead, loses it, and leads again.

Nobody hears node 1 any more when its clock and that of node 3 are set a minute ahead: two of three
clocks, so it believes them. The batch with that stamp is truncated. When the next timer is due,
node 1 leads an idle cluster. It must propose a batch for the timer, although the lost stamp was
later.

Protects: timer_fires_once: a timer does not wait until something else happens.
"""

from typing import Final

from flowactor.simulation.faults import ClockDrift, ClockOffset
from flowactor.simulation.scenario import Scenario, Start
from simulations.fault_scripts import cut_off, let_lead, mute
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS

HASTY: Final = 4.0
"""Pace of a clock by which a node is likely to lead next; all timers are due that much sooner."""

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=tuple(
            Start(1.5, "Timers", f"quiet-{client}", ([0.8, 12.0],), client=client)
            for client in (1, 2, 3)
        ),
        faults=(
            *let_lead(1),
            *mute(1, at=1.9, until=5.0),
            ClockOffset(1, 60.0, 1.9, 5.0),
            ClockOffset(3, 60.0, 1.9, 5.0),
            ClockDrift(2, HASTY, 1.9, 2.8),
            cut_off(2, at=8.2, until=9.4),
            ClockDrift(3, 0.6, 8.2, 9.4),
        ),
        seconds=15.0,
        invariants=INVARIANTS,
    ),
    coverage=("follower truncated",),
)
