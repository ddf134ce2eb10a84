"""Wall clocks jump an hour ahead and an hour back, on the leader and on followers.

Log time comes from the leaders' timestamps and never goes back, so a jump back stops nothing. When
a majority of the clocks is an hour ahead, log time follows: timers fire that much earlier, and
sessions that were idle for so long expire. No lease is lost, because leases are counted in ticks.

Protects: time in replicated state comes only from the log.
Source: flowactor/cluster/group/log_clock.py.
"""

from flowactor.simulation.faults import ClockJump, Crash
from flowactor.simulation.scenario import Scenario
from simulations.expectations import term_stays
from simulations.fault_scripts import let_lead
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, registers, workloads

STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *workloads(every=0.1),
            *registers(6, begin=1.5),
            *workloads(begin=7.0, every=0.1, number=2, clients=(5, 6, 7, 8)),
        ),
        faults=(
            *let_lead(1),
            ClockJump(1, -3600, 2.0),
            ClockJump(2, 3600, 3.0),
            ClockJump(1, 7200, 6.3),
            ClockJump(1, -3600, 8.0),
            Crash(1, 9.0, 10.5),
        ),
        seconds=12.0,
        invariants=INVARIANTS,
    ),
    coverage=("leader changed",),
    expectations=(term_stays(1.6, 9.0),),
)
