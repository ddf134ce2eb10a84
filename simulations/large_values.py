"""A workload that passes large values from step to step, so that they are stored as deltas.

The run continues as new a few times, and at node depth its hash slot migrates meanwhile. It is
also forked. In some scenarios, an actor's large attribute also grows until the actor has deleted a
part of its history.
"""

from dataclasses import dataclass
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.errors import Refused
from flowactor.limits import ACTOR_HISTORY_ROWS, LARGE_BYTES_MIN
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Depth, Fork, Scenario, Start
from flowactor.simulation.world import World
from simulations.child_runs import moves_near

NAME: Final = "documents"
ROUNDS: Final = 3
TEXT: Final = ",".join(map(str, range(1100)))
NOTEBOOK_SHARE: Final = 0.25
_NOTES_AT_ONCE: Final = 30


@fa.step
async def revise(text: str) -> str:
    """Change the middle of a text, and keep its length and both ends."""
    return _revised(text)


@fa.step
async def revise_in_checkpoint(text: str) -> str:
    try:
        return await fa.compute("revise", _revised, text)
    except Refused:  # the cluster is held at a level without checkpoints
        return _revised(text)


@fa.step
async def differences(first: str, second: str) -> int:
    return sum(one != other for one, other in zip(first, second, strict=True))


def _revised(text: str) -> str:
    middle = len(text) // 2
    return text[:middle] + chr(ord(text[middle]) + 1) + text[middle + 1 :]


@fa.workflow
class Document:
    """Passes on its input, the latest result, an earlier result, and a changed result."""

    async def run(self, text: str, rounds: int) -> str:
        first = await revise(text)
        second = await revise(first)
        await fa.sleep(fa.random().choice((0, 0.1, 0.8)))
        counts = await fa.gather(
            differences(first, second), differences(second, second), differences(text, first)
        )
        third = await revise_in_checkpoint(_revised(second))
        if list(counts) != [1, 0, 1]:
            return f"the steps found {counts} differences"
        return fa.continue_as_new(self.run, third, rounds - 1) if rounds > 1 else third


@fa.workflow
class Archive:
    """Keeps its large input by continuing as new, so that the simulator checks its digest."""

    async def run(self, pages: dict[str, str]) -> None:
        if pages:
            fa.continue_as_new(self.run, {})


@fa.workflow
class Archivist:
    """Starts a child whose input is large, and is a dict in another order than its first form."""

    async def run(self) -> None:
        await fa.execute_child(Archive.run, {"z": "z" * LARGE_BYTES_MIN, "a": "a"})


@fa.actor
@dataclass
class Notebook:
    """Has a large attribute that grows with each message."""

    key: str
    text: str = TEXT

    @fa.signal
    def note(self, number: int) -> None:
        self.text += f";{number}"


@fa.workflow
class Diarist:
    """Sends so many messages that the actor deletes its oldest rows."""

    async def run(self) -> None:
        notebook = fa.get_actor(Notebook, "diary")
        for first in range(0, 2 * ACTOR_HISTORY_ROWS, _NOTES_AT_ONCE):
            numbers = range(first, first + _NOTES_AT_ONCE)
            await fa.gather(*(notebook.signal(Notebook.note, number) for number in numbers))


WORKFLOWS: Final = (Document, Archive, Archivist, Notebook, Diarist)


def check_large_values(world: World) -> None:
    """Every step has received exactly the text that the code gave it."""
    expected = TEXT
    for _ in range(4 * ROUNDS):
        expected = _revised(expected)
    for name in (NAME, "copy"):
        if (outcome := world.results.get(name, expected)) != expected:
            raise CheckFailed("results", f"{name} ended with {outcome!r}, not with {expected!r}")


def with_large_values(scenario: Scenario, depth: Depth, share: float = NOTEBOOK_SHARE) -> Scenario:
    """Add this workload to a scenario. ``share`` is the probability that it has the actor."""
    rng = Random(f"documents {scenario.seed}")
    start = Start(round(rng.uniform(0, scenario.seconds / 3), 3), "Document", NAME, (TEXT, ROUNDS))
    archive = Start(start.at, "Archivist", "archivist", ())
    fork = Fork(round(start.at + rng.uniform(0.3, 3), 3), NAME, "differences", "copy")
    moves = moves_near(rng, [start], scenario.seconds) if depth is Depth.NODE else ()
    diary = [Start(start.at, "Diarist", "diarist", ())] if rng.random() < share else []
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, start, archive, fork, *diary), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_large_values),
        changes=(*scenario.changes, *moves),
    )
