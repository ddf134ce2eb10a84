"""A payment times out, and cleanup follows. Two retries ask for its key, between crashes.

The first operator chooses a new key, and the second keeps that one.

Protects: a call that cleanup may have undone gets the key that an operator has chosen for it.
"""

import flowactor as fa
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Resume, Scenario, Start
from simulations.scenario_test import ScenarioTest
from simulations.scenarios.a_retry_keeps_its_keys import check_keys, pay_without_answer


@fa.step
async def void_payment() -> None: ...


@fa.workflow
async def voided_payment() -> None:
    try:
        await pay_without_answer()
    except TimeoutError:
        await void_payment()
        raise


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([voided_payment]),
        acts=(
            Start(0, "voided_payment", "first"),
            Fork(3.0, "first", new_id="new", keys="keep"),
            Resume(5.0, "new", 3, "rerun"),
            Fork(10.0, "new", new_id="kept", keys="keep"),
            Resume(12.0, "kept", 3, "reuse"),
        ),
        faults=tuple(Crash(node, at, at + 0.5) for node in (1, 2, 3) for at in (5.3, 12.3)),
        seconds=16.0,
        invariants=(check_keys,),
    ),
)
