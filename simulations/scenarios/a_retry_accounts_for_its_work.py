"""A job gives its only seat to the third guest, because two bookings fail with the same message.
Its retry seats the first guest, and nodes crash while it asks about the third.

Protects: a retry begins at the call whose error the run has raised, reruns a closing call that is
declared so, and does not complete without a finished call until an operator accepts that.
"""

import flowactor as fa
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Resume, Scenario, Start
from simulations.forks import RIGHT, SoldOut
from simulations.scenario_test import ScenarioTest
from simulations.scenarios.a_saga_is_retried import check_retry

_ACCEPTED_AT = 9.0


@fa.step(retry=fa.RetryPolicy(non_retryable_error_types=(SoldOut,)))
async def book(guest: str, first_run: str) -> None:
    if guest != "cid" and fa.step_info().run_id == first_run:
        raise SoldOut


@fa.step(after_repair="rerun")
async def print_guest_list() -> str:
    return fa.step_info().run_id


@fa.workflow
async def last_seat() -> str:
    first = fa.workflow_info().run_id
    began = fa.now()
    errors = []
    await fa.sleep(0.05)
    for guest in ("ann", "bob", "cid"):
        try:
            await book(guest, first)
            break
        except SoldOut as error:
            errors.append(error)
    printed_in = await print_guest_list()
    if errors:
        raise errors[0]
    if (fa.now() - began).total_seconds() < _ACCEPTED_AT - 3:
        return "it has completed without asking about Cid's seat"
    return RIGHT if printed_in != first else "it has kept the old guest list"


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([last_seat]),
        acts=(
            Start(0, "last_seat", "seat"),
            Fork(3.0, "seat", new_id="retry"),
            *(Resume(at, "retry", 3, "reuse", "its end") for at in (_ACCEPTED_AT, 12.0)),
        ),
        faults=(Crash(1, 4.2, 5.0), Crash(2, 9.0, 9.8)),
        seconds=14.0,
        invariants=(check_retry,),
    ),
)
