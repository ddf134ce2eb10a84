"""A quiet cluster notices the loss of a node.

All groups are quiet: they send no heartbeats and count no ticks. First the leader is cut off.
Later, when all groups are quiet again, a follower that owns runs is paused. Both times silence is
the only sign, and other nodes must notice it without being asked for anything. In between a timer
falls due, and at the end a client sends a write.

Protects: a quiet group wakes when a node is lost, when a timer is due, and when a client asks.
Source: cockroachdb/cockroach#104057; tikv/tikv#16429.
"""

from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Pause
from flowactor.simulation.scenario import Scenario, Start, Write
from simulations.expectations import leader_is_replaced
from simulations.fault_scripts import cut_off, let_lead
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import MONTH_SECONDS, app
from simulations.workloads import INVARIANTS

GONE = 9.0
STILL = 24.0
NOTICED = 3.0
"""Seconds until a loss must be handled. An active cluster needs 2, for a lease or an election."""


def the_isolated_leader_steps_down(record: Record) -> None:
    """Node 1 is isolated and must have stepped down."""
    roles = [role for at, node, role, _ in record.roles if node == 1 and at <= GONE + NOTICED]
    if roles[-1] == "leader":
        raise CheckFailed("asleep", f"isolated node 1 still leads {NOTICED:g} s later")


def a_paused_node_owns_nothing(record: Record) -> None:
    """The runs of the paused node 2 must have new owners."""
    for name in record.run_ids:
        owned = [owner.node for owner in record.owners(name) if owner.at <= STILL + NOTICED]
        if owned[-1] == 2:
            raise CheckFailed("asleep", f"node 2 still owns {name} after a pause of {NOTICED:g} s")


STORY = ScenarioTest(
    scenario=Scenario(
        app=app,
        acts=(
            *(Start(1.6, "Month", f"night/{n}", (MONTH_SECONDS,), client=n) for n in range(1, 7)),
            Start(1.7, "Timers", "night/timers", ([0.5, 15.0, 30.0],)),
            Write(40.0, "morning", 1),
        ),
        faults=(*let_lead(1), cut_off(1, at=GONE, until=14.0), Pause(2, STILL, 33.0)),
        seconds=40.0,
        invariants=INVARIANTS,
    ),
    coverage=("group went quiet", "quiet group woken by a silence"),
    expectations=(
        leader_is_replaced(1, at=GONE, within=NOTICED),
        the_isolated_leader_steps_down,
        a_paused_node_owns_nothing,
    ),
)
