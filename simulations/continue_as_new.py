"""Tests continue-as-new, with a run that restarts often while its child sends numbered messages.

Some of these runs move to a second version of their workflow halfway through.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, AskQuery, Start
from flowactor.simulation.world import World

PATIENCE: Final = 7 * 86_400
"""Seconds to wait for a message. It is longer than any jump of a clock in the swarm."""


@fa.workflow
class Tally:
    """Fails unless it gets each number once and in order, and then the result of its child."""

    def __init__(self) -> None:
        self.count = 0

    async def run(self, bursts: list[int], count: int = 0, child: str = "") -> None:
        self.count = count
        if not child:
            child = (await fa.start_child(Teller.run, fa.workflow_info().workflow_id, bursts)).id
            fa.continue_as_new(self.run, bursts, self.count, child)
        if count == sum(bursts):
            assert await fa.get_handle(child).result() == count
            return
        assert await fa.wait_condition(lambda: self.count > count, PATIENCE), "a message is lost"
        try:
            fa.continue_as_new(self.run, bursts, self.count, child)
        finally:
            await fa.sleep(count % 3 / 20)  # more messages arrive meanwhile

    @fa.signal
    def tell(self, number: int) -> None:
        assert number == self.count, f"message {number} comes in place of {self.count}"
        self.count += 1

    @fa.update
    def ask(self, number: int) -> None:
        self.tell(number)

    @fa.query
    def counted(self) -> int:
        return self.count


@fa.workflow(name="MovingTally", version=1)
class MovingTally(Tally):
    """Like ``Tally``, but moves to version 2 once it has received half of the messages."""

    async def run(self, bursts: list[int], count: int = 0, child: str = "") -> None:
        self.count = count
        if not child:
            child = (await fa.start_child(Teller.run, fa.workflow_info().workflow_id, bursts)).id
        assert await fa.wait_condition(lambda: self.count > count, PATIENCE), "a message is lost"
        try:
            if 2 * self.count >= sum(bursts):
                fa.continue_as_new(MovedTally.run, child, sum(bursts), self.count)
            fa.continue_as_new(self.run, bursts, self.count, child)
        finally:
            await fa.sleep(count % 3 / 20)  # more messages arrive meanwhile


@fa.workflow(name="MovingTally", version=2)
class MovedTally(Tally):
    """Takes different arguments, so the run fails on a node that still uses version 1."""

    async def run(self, child: str, total: int, count: int) -> None:  # type: ignore[override]
        self.count = count
        assert fa.workflow_info().version == 2
        assert await fa.wait_condition(lambda: self.count == total, PATIENCE), "a message is lost"
        assert await fa.get_handle(child).result() == total


@fa.workflow
class Teller:
    """Each burst has a history of its own."""

    async def run(self, tally: str, bursts: list[int], sent: int = 0) -> int:
        if not bursts:
            return sent
        async with fa.open_nursery() as nursery:
            for number in range(sent, sent + bursts[0]):
                nursery.start_soon(self._send, tally, number)
        await fa.sleep(fa.random().random() ** 3)
        return fa.continue_as_new(self.run, tally, bursts[1:], sent + bursts[0])

    async def _send(self, tally: str, number: int) -> None:
        if number % 4:
            await fa.get_handle(tally).signal(Tally.tell, number)
        else:
            await fa.get_handle(tally).update(Tally.ask, number)


WORKFLOWS: Final = (Tally, MovingTally, MovedTally, Teller)


def draw_continue_as_new(rng: Random, seconds: float) -> Iterator[Act]:
    """One such pair."""
    at, name = round(rng.uniform(0, seconds / 2), 3), f"continuing/{rng.randrange(100)}"
    bursts = [rng.randint(1, 3) for _ in range(5)]
    workflow = "MovingTally" if sum(bursts) % 2 else "Tally"
    yield Start(at, workflow, name, (bursts,), version=1)
    yield AskQuery(at + 0.1, name, "counted")


def check_continue_as_new(world: World) -> None:
    """None of them fails."""
    for name, outcome in world.results.items():
        if name.startswith("continuing/") and outcome is not None:
            raise CheckFailed("results", f"{name} ended with {outcome!r}")
