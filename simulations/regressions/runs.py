"""Regressions of steps, timers and owners."""

import flowactor as fa
from flowactor.simulation.changes import Reshape
from flowactor.simulation.faults import Block, ClockJump, Crash, DiskSlow, Pause, Reorder, SlowLink
from flowactor.simulation.scenario import Cancel, Read, Scenario, Signal, Start, Write
from flowactor.simulation.strike import Strike
from flowactor.simulation.world import current_world
from simulations.forks import check_forks
from simulations.regressions import Regression, variable_acts
from simulations.workflows import app
from simulations.workloads import check_bookings

ATTEMPT_NUMBER_REUSED = Regression(
    story=(
        "A mutant let a new owner repeat a step under the attempt number of the old owner. Every "
        "start of a step body has a number of its own."
    ),
    scenario=Scenario(
        app=app,
        seed=23,
        acts=(Start(at=1.0, workflow="Stubborn", id="stubborn/1"),),
        faults=(Pause(node=1, at=2.0),),
        seconds=4.0,
    ),
)


@fa.step
async def pay() -> int:
    """Takes 0.1 s; returns the number of the payment."""
    return await current_world().ledger("payments").record(seconds=0.1)


@fa.workflow
class Nap:
    """Pays, and sleeps for 0.3 s."""

    async def run(self) -> None:
        await pay()
        await fa.sleep(0.3)


TIMER_DUE_WHEN_SET = Regression(
    story=(
        "A timer was already due when it was recorded, and never fired on an idle cluster. A log "
        "entry now also fires the timers that its own operations set."
    ),
    scenario=Scenario(
        app=fa.App([Nap]), seed=3, acts=(Start(at=0.5, workflow="Nap", id="a"),), seconds=2.0
    ),
    strike=Strike(kind="partition", point=3),
)

STEP_AFTER_CANCELLATION_REQUESTS = """
0 x=0 1, 0 z? 4, 0.3 y~1005 4, 0.3 x~2 3, 0.5 y? 4, 0 z=1009 1, 0 x=1010 1, 0.5 x? 3, 1 z? 4,
1 y=1015 1, 0 z? 2, 0 y=1018 1, 1.2 y=6 3, 0.9 x? 1, 1.3 x? 1, 1.2 y? 1, 1.2 y? 4, 1.4 x~8 1,
2 y? 1
"""
STEP_AFTER_CANCELLATION = Regression(
    story=(
        "An owner that was cut off began a step after its run had been cancelled elsewhere. Steps "
        "run at least once, so the check accepts a late effect from another node."
    ),
    scenario=Scenario(
        app=app,
        seed=16378,
        acts=(
            *variable_acts(STEP_AFTER_CANCELLATION_REQUESTS),
            Start(at=1.0, workflow="Stubborn", id="stubborn/4", client=4),
            Start(at=1.1, workflow="Collect", id="collect/3", arguments=(12,), client=3),
            Signal(at=1.0, id="collect/3", name="give", arguments=(2,)),
            Start(at=3.0, workflow="Table", id="table/5"),
            Signal(at=2.0, id="collect/3", name="give", arguments=(11,)),
            Cancel(at=4.0, id="table/5"),
        ),
        faults=(
            DiskSlow(node=1, seconds=0.4, at=0.0),
            SlowLink(source=1, target=2, seconds=1.0, at=1.1, until=2.1),
            SlowLink(source=2, target=1, seconds=2.0, at=0.0),
            Reorder(source=1, target=3, at=2.5),
            Reorder(source=2, target=3, at=2.2, until=3.2),
            SlowLink(source=1, target=2, seconds=1.0, at=3.0),
            Crash(node=2, at=5.0, until=6.0),
            Block(source=1, target=3, at=6.0),
        ),
        seconds=8.0,
        healing_seconds=90.0,
        invariants=(check_bookings,),
    ),
    strike=Strike(kind="owner-crash", point=2, seconds=3.452),
)

LEADER_CLOCK_BEHIND_ITS_LOG = Regression(
    story=(
        "A node became leader before it had applied its predecessor's entries, and its clock "
        "stayed behind their stamps. Timers were late, and fa.now() was earlier than the end of a "
        "start delay. A leader now moves its clock forward to the entries that it applies."
    ),
    scenario=Scenario(
        app=app,
        seed=6582,
        acts=(
            Write(at=0.0, name="x", value=3, client=4),
            Read(at=0.1, name="y", client=4),
            Start(
                at=1.0, workflow="Computation", id="computation/1", arguments=(2, 3, 4), client=4
            ),
            Start(at=1.0, workflow="WakeUpCall", id="forked/call", delay=3.0),
        ),
        faults=(ClockJump(node=3, seconds=-3.0, at=0.0),),
        changes=(Reshape(voters=(2, 3), at=2.399, until=2.575),),
        seconds=5.0,
        healing_seconds=90.0,
        invariants=(check_forks,),
    ),
    strike=Strike(kind="owner-crash", point=1, seconds=3.533),
)
