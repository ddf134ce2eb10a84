"""Races found by trying every offset: both events fall into the same commit."""

import pytest

import flowactor as fa
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Scenario, Start


@fa.step(retry=fa.RetryPolicy(initial_interval=1, backoff_coefficient=1))
async def never() -> None:
    raise ValueError("not now")


@fa.workflow
class Impatient:
    """Gives up on a step after a while; its retry is due at about the same time."""

    async def run(self, seconds: float) -> str:
        with fa.move_on_after(seconds):
            await never()
        await fa.sleep(0.2)
        return "gave up"


@pytest.mark.long
def test_a_step_is_given_up_while_its_retry_falls_due():
    """If a retry is due while the code's decision to give up the step is not committed yet, no body
    begins, and the run continues.
    """
    results = {}
    outcome = simulate(
        Scenario(
            app=fa.App([Impatient]),
            nodes=3,
            acts=tuple(
                Start(
                    1.0 + number / 20,
                    "Impatient",
                    f"run-{number}",
                    (1.0 + number / 2000,),
                    client=number % 4 + 1,
                )
                for number in range(60)
            ),
            seconds=8.0,
            invariants=(lambda world: results.update(world.results),),
        )
    )
    assert outcome.failure is None
    assert set(results.values()) == {"gave up"}
    assert len(results) == 60
