"""Tests that calls keep their idempotency keys after a restore. Runs pay through one actor while
backups are made, and the restored cluster repeats the payments in another order.
"""

from dataclasses import dataclass
from random import Random
from typing import Final

import flowactor as fa
from flowactor.simulation.checks.features.backups import DISTINCT_CALLS
from flowactor.simulation.faults import Disaster
from flowactor.simulation.generate.scenarios import draw_fault_plan
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import current_world
from flowactor.workflow.steps.definition import keyed_as

SECONDS: Final = 3.0
BEGIN: Final = 1.0
PAYMENTS: Final = 4


@fa.step
async def charge(cents: int) -> None:
    """All calls have the same arguments. Only their context tells them apart."""
    call = (fa.current_context()["payment"], fa.step_info().workflow_type, cents)
    await current_world().ledger(DISTINCT_CALLS).record(call, key=fa.step_info().idempotency_key)


@fa.step
async def charge_fee(cents: int, _due: float) -> None:
    """As for a prepared task, its call contains a time that a restore changes."""
    call = (fa.current_context()["payment"], "fee", cents)
    await current_world().ledger(DISTINCT_CALLS).record(call, key=fa.step_info().idempotency_key)


@fa.workflow
class Receipt:
    async def run(self) -> None:
        await charge(100)


@fa.actor
@dataclass
class Cashier:
    """Charges for each message, and lets a child charge too."""

    key: str

    @fa.signal
    async def pay(self) -> None:
        await charge(100)
        await fa.start_child(Receipt.run, on_parent_close="abandon")


@fa.workflow
class Payer:
    """Pays at its own pace, and continues as new after each payment."""

    async def run(self, pause: float, left: int) -> None:
        await fa.sleep(pause)
        with fa.context(payment=f"{fa.workflow_info().workflow_id} {left}"):
            await charge(100)
            await fa.get_actor(Cashier, "only").signal(Cashier.pay)
            await keyed_as(charge_fee, 5)(5, fa.now().timestamp())
        if left > 1:
            fa.continue_as_new(self.run, pause, left - 1)


APP: Final = fa.App([Payer, Cashier, Receipt])


def draw_restored_keys(seed: int) -> Scenario:
    """Three payers on three nodes. Odd seeds add random faults."""
    rng = Random(f"payers {seed}")
    pauses = [round(rng.uniform(0.1, 0.4), 3) for _ in range(3)]
    kinds = ("crash", "partition")
    faults = draw_fault_plan(seed, nodes=3, kinds=kinds, seconds=SECONDS).faults if seed % 2 else ()
    return Scenario(
        app=APP,
        nodes=3,
        seed=seed,
        acts=tuple(
            Start(BEGIN, "Payer", f"payer {number}", (pause, PAYMENTS))
            for number, pause in enumerate(pauses)
        ),
        faults=tuple(sorted((Disaster(BEGIN, BEGIN + 0.8), *faults), key=lambda fault: fault.at)),
        seconds=SECONDS,
        sockets=False,
    )
