"""A workload whose values need a description of their types, also while old nodes are upgraded.

The workflow checks that its values keep their types and their meaning.
"""

import enum
from dataclasses import dataclass
from decimal import Decimal
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import World, current_world

RUNS: Final = 4


class Standing(enum.IntEnum):
    NEW = enum.auto()
    PAID = enum.auto()


@dataclass
class Wallet:
    balance: Decimal
    standing: Standing


@fa.step(retry=fa.RetryPolicy(initial_interval=0.05))
async def top_up(wallet: Wallet) -> Wallet:
    """Its first attempt fails after a heartbeat."""
    fa.heartbeat(wallet)
    await current_world().ledger("wallets").record(repr(wallet), seconds=0.1)
    if fa.step_info().attempt == 1:
        raise ConnectionError("the bank is offline")
    return Wallet(wallet.balance + Decimal("0.50"), Standing.PAID)


@fa.workflow
class Saving:
    async def run(self, rounds: int) -> Wallet:
        wallet = Wallet(Decimal("1.00"), Standing.NEW)
        for _ in range(rounds):
            wallet = await top_up(wallet)
            await fa.sleep(0.5)
        return wallet


WORKFLOWS: Final = (Saving,)
_POSSIBLE: Final = frozenset(
    repr(Wallet(Decimal("1.00") + n * Decimal("0.50"), Standing.PAID if n else Standing.NEW))
    for n in range(RUNS)
)


def check_type_descriptions(world: World) -> None:
    """Every attempt got a wallet with its types."""
    for effect in world.ledger("wallets").entries:
        if effect.value not in _POSSIBLE:
            raise CheckFailed("wallets", f"a step got {effect.value}")


def with_type_descriptions(scenario: Scenario) -> Scenario:
    """Add this workload."""
    rng, seconds = Random(f"wallets {scenario.seed}"), min(scenario.seconds, 20.0) / 2
    starts = [
        Start(round(rng.uniform(0, seconds), 3), "Saving", f"wallet/{number}", (number + 1,))
        for number in range(RUNS)
    ]
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *starts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_type_descriptions),
    )
