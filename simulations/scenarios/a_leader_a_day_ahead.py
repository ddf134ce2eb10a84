"""The leader's wall clock jumps ahead by a day while a run sleeps for an hour.

Other runs continue, so the leader stamps batches. The run must still sleep for its full hour: the
clocks of the other 2 nodes do not confirm that a day has passed.

Protects: one wrong wall clock fires no timer early.
Source: flowactor/cluster/group/log_clock.py.
"""

from typing import Final

from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import ClockJump
from flowactor.simulation.scenario import Scenario, Start
from simulations.fault_scripts import let_lead
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS

HOUR: Final = 3600.0
BEGUN: Final = 1.5
LEAP: Final = 3.0


def the_wrong_clock_leads(record: Record) -> None:
    """The node with the wrong clock must lead, or this scenario tests nothing."""
    if (leader := record.leader_at(10.0)) != 1:
        raise CheckFailed("day ahead", f"node {leader} leads, not node 1")


def wakes_after_an_hour(record: Record) -> None:
    """The run wakes after an hour, never early and at most 6 seconds late."""
    at, _ = record.closed["hour"]
    if not BEGUN + HOUR <= at < BEGUN + HOUR + 6:
        raise CheckFailed("day ahead", f"the run slept until {at} s")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            Start(BEGUN, "Month", "hour", (HOUR,)),
            Start(LEAP + 1, "Month", "moment", (1.0,), client=2),
        ),
        faults=(*let_lead(1), ClockJump(1, 24 * HOUR, LEAP)),
        seconds=10.0,
        invariants=INVARIANTS,
    ),
    expectations=(the_wrong_clock_leads, wakes_after_an_hour),
)
