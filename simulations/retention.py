"""A workload of runs with search attributes and short retention periods.

``checks.features.retention`` checks their rows, and ``checks.runs`` their deletion.
"""

from contextlib import suppress
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.simulation.scenario import Depth, Scenario, Start
from simulations.child_runs import moves_near


@fa.workflow
class Letter:
    async def run(self, number: int) -> None:
        fa.set_attributes(stage="sent", draft=None)
        await fa.variable("stamps", number)
        await fa.sleep(number / 10)
        if number % 3 == 0:
            raise ValueError("no such address")


@fa.workflow
class PostOffice:
    """Must learn how each letter ended, even if the letter is deleted before its result arrives."""

    async def run(self, seconds: list[int]) -> None:
        async with fa.open_nursery() as nursery:
            for number, kept in enumerate(seconds):
                nursery.start_soon(self._send, number, kept)
        fa.set_attributes(letters=len(seconds))

    async def _send(self, number: int, kept: int) -> None:
        retention = fa.Retention(completed=kept or None, failed=kept + 2)
        with suppress(fa.WorkflowFailed):
            await fa.execute_child(
                Letter.run, number, attributes={"draft": True, "to": number}, retention=retention
            )


WORKFLOWS: Final = (Letter, PostOffice)


def with_retention(scenario: Scenario, depth: Depth) -> Scenario:
    """Add this workload to a scenario. At node depth, hash slots also migrate while it runs."""
    rng = Random(f"filings {scenario.seed}")  # changing this string would change every seed
    at, kept = round(rng.uniform(0, scenario.seconds / 3), 3), rng.choices((0, 1, 1, 4), k=8)
    start = Start(at, "PostOffice", "post office", (kept,))
    acts = tuple(sorted((*scenario.acts, start), key=lambda act: act.at))
    moves = moves_near(rng, [start], scenario.seconds) if depth is Depth.NODE else ()
    return evolve(scenario, acts=acts, changes=(*scenario.changes, *moves))
