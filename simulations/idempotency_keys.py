"""A workload in which several clients use the same idempotency keys, some with other arguments.

Each start would replace the run if its key were forgotten, and each cancellation would end another
run. A signal with an outbox's key would reach another run too. At node depth, hash slots migrate
meanwhile. The checker I62 judges the answers.
"""

from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.identity import UNIQUE_ID_PREFIX
from flowactor.limits import MESSAGE_ID_SECONDS
from flowactor.simulation.faults import ClockJump
from flowactor.simulation.scenario import Act, Cancel, Depth, Scenario, Signal, Start, Update
from simulations.child_runs import moves_near

NAME: Final = "keyed-till"
CANCELLED: Final = "cancelled-till"
KEYS: Final = 3
REQUESTS_PER_KEY: Final = 3


@fa.workflow
class KeyedTill:
    """Adds up what it is paid for a while."""

    def __init__(self) -> None:
        self.cents = 0

    async def run(self, cents: int, seconds: float) -> int:
        await fa.sleep(seconds)
        return self.cents + cents

    @fa.update
    def pay(self, cents: int) -> int:
        self.cents += cents
        return self.cents

    @fa.signal
    def tip(self, cents: int) -> None:
        self.cents += cents


WORKFLOWS: Final = (KeyedTill,)


def with_idempotency_keys(scenario: Scenario, depth: Depth) -> Scenario:
    """Add this workload, unless old nodes would ignore the keys or a clock would expire them."""
    jumped = sum(abs(fault.seconds) for fault in scenario.faults if isinstance(fault, ClockJump))
    if scenario.old or jumped + scenario.seconds >= MESSAGE_ID_SECONDS / 2:
        return scenario
    rng, seconds = Random(f"tills {scenario.seed}"), min(scenario.seconds, 15.0) / 2

    def at() -> float:
        return round(rng.uniform(0, seconds), 3)

    def cents() -> int:
        return rng.choice((1, 1, 2))

    acts: list[Act] = []
    for client in range(1, REQUESTS_PER_KEY + 1):
        start = Start(at() / 2, "KeyedTill", NAME, (cents(), seconds), client=client)
        acts.append(evolve(start, if_running="replace", if_closed="replace", idempotency_key="0"))
        for key in map(str, range(KEYS)):
            acts.append(Signal(at(), NAME, "tip", (cents(),), client, idempotency_key=key))
            acts.append(Update(at(), NAME, "pay", (cents(),), "", client, idempotency_key=key))
    for client in range(1, REQUESTS_PER_KEY + 1):
        begins = round(seconds * (client - 1) / REQUESTS_PER_KEY, 3)
        start = Start(begins, "KeyedTill", CANCELLED, (0, seconds), client=client)
        acts.append(evolve(start, if_running="replace", if_closed="replace"))
        tip = Signal(round(begins + seconds / 12, 3), CANCELLED, "tip", (client,), client)
        acts.append(evolve(tip, idempotency_key=f"{UNIQUE_ID_PREFIX}0"))
        acts.append(Cancel(round(begins + seconds / 6, 3), CANCELLED, client, idempotency_key="0"))
    moves = moves_near(rng, acts[:1], scenario.seconds) if depth is Depth.NODE else ()
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        changes=(*scenario.changes, *moves),
    )
