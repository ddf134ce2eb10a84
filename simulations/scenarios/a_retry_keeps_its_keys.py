"""A payment times out. It is retried with a new key, and then with the same key, between crashes.

The bank may have paid under the second key, so the last retry must not return to the first one.
A declined payment is retried in the same way. Its outcome is known, so its key takes another path.

Protects: a fork that keeps its keys gives a resumed step the key that it had last, on every node.
"""

from functools import partial

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Fork, Scenario, Start
from flowactor.simulation.world import World
from simulations.scenario_test import ScenarioTest


@fa.step(retry=fa.FAIL_ON_ERROR)
async def pay_without_answer() -> None:
    """Fail with an error that contains the idempotency key."""
    await trio.sleep(0.5)
    raise TimeoutError(fa.step_info().idempotency_key)


@fa.workflow
async def unanswered_payment() -> None:
    await pay_without_answer()


@fa.step
async def pay_and_be_declined() -> None:
    """Like ``pay_without_answer``, but the error is final."""
    await trio.sleep(0.5)
    raise fa.NonRetryableError(fa.step_info().idempotency_key)


@fa.workflow
async def declined_payment() -> None:
    await pay_and_be_declined()


def check_keys(world: World, prefix: str = "") -> None:
    """Only the last retry has the key of its origin. The ids of the runs begin with ``prefix``."""
    first, new, kept = (str(world.results[prefix + name]) for name in ("first", "new", "kept"))
    if new == first or kept != new:
        raise CheckFailed("results", f"the payment had the keys {first}, {new} and {kept}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([unanswered_payment, declined_payment]),
        acts=(
            Start(0, "unanswered_payment", "first"),
            Fork(3.0, "first", new_id="new"),
            Fork(6.0, "new", new_id="kept", keys="keep"),
            Start(0, "declined_payment", "declined-first"),
            Fork(3.0, "declined-first", new_id="declined-new"),
            Fork(6.0, "declined-new", new_id="declined-kept", keys="keep"),
        ),
        faults=tuple(Crash(node, 6.3, 6.8) for node in (1, 2, 3)),
        seconds=8.0,
        invariants=(check_keys, partial(check_keys, prefix="declined-")),
    ),
)
