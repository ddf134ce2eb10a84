"""A step ends the process of its node, each time that it runs. Other runs go on beside it.

Their processes die under them again and again, but only the culprit is parked.

Protects: a run that kills processes is parked after three of them, and no innocent run is.
"""

from typing import Final

import trio

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Scenario, Start
from flowactor.simulation.world import end_process
from simulations.run_record import Record
from simulations.scenario_test import ScenarioTest
from simulations.workflows import app
from simulations.workloads import INVARIANTS, workloads

KILLER: Final = "killer"
DEATHS: Final = 3


@fa.step
async def kill() -> None:
    """End the process while others wait beside it."""
    await trio.sleep(0.1)
    end_process()


@fa.workflow(version=1)
class Kills:
    """Never gets beyond its step."""

    async def run(self) -> None:
        await kill()


@fa.step
async def wait() -> None:
    """Longer than any process lives beside the killer."""
    await trio.sleep(4)


@fa.workflow(version=1)
class Waits:
    """Is at work whenever the killer strikes."""

    async def run(self) -> None:
        await wait()


def parked_after_three(record: Record) -> None:
    """The run was tried until it was parked, and not again."""
    deaths = record.stopped("a step ended it")
    if len(deaths) != DEATHS:
        raise CheckFailed("deaths", f"{len(deaths)} processes died, at {deaths}")


STORY = ScenarioTest(
    scenario=Scenario(
        app=fa.App([*(known.cls for known in app.definitions), Kills, Waits]),
        acts=(
            *(Start(1.2, "Waits", f"waits {number}") for number in range(4)),
            Start(1.5, "Kills", KILLER),
            *workloads(every=0.5),
        ),
        seconds=10.0,
        invariants=INVARIANTS,
    ),
    coverage=("owner killed in a step", "step repeated"),
    expectations=(parked_after_three,),
    open_ended=(KILLER,),
)
