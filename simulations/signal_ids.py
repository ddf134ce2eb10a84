"""A workload in which several runs relay the same events as signals with ids.

The receiver continues as new after every event. At node depth, each relay also queries the
receiver, and hash slots migrate meanwhile. The receiver is also sent signals that it cannot handle,
which would park it if they were accepted.
"""

from contextlib import suppress
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.limits import NANOSECONDS
from flowactor.machine.interaction.id_spans import DAY_NS
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import ClockJump
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.world import World
from simulations.child_runs import moves_near

NAME: Final = "webhooks"
EVENTS: Final = 5
RELAYS: Final = 3


@fa.workflow
class HookReceiver:
    """Returns the events that it has received."""

    def __init__(self) -> None:
        self.events: list[int] = []
        self.is_closed = False

    async def run(self, earlier: list[int]) -> list[int]:
        self.events[:0] = earlier
        await fa.wait_condition(lambda: self.is_closed or len(self.events) > len(earlier))
        if self.is_closed:
            return self.events
        return fa.continue_as_new(self.run, self.events)

    @fa.signal
    def event(self, number: int) -> None:
        self.events.append(number)

    @fa.signal
    def close(self) -> None:
        self.is_closed = True

    @fa.query
    def received(self) -> list[int]:
        return self.events


@fa.workflow
class HookRelay:
    """Sends every event. Returns the events that a query failed to see after they were sent."""

    async def run(self, receiver_id: str, queries: bool) -> list[int]:
        receiver, unseen = fa.get_handle(receiver_id), []
        for number in range(EVENTS):
            await fa.sleep(fa.random().choice((0, 0, 0.1, 0.8)))
            await receiver.signal(HookReceiver.event, number, id=f"event-{number}")
            try:
                if queries and number not in await receiver.query(HookReceiver.received):
                    unseen.append(number)
            except fa.WorkflowMisuse:
                queries = False  # this run started before the cluster was upgraded
        return unseen


@fa.workflow
class Webhooks:
    """Returns the received events, followed by each relay's result."""

    async def run(self, queries: bool) -> list[list[int]]:
        receiver = await fa.start_child(HookReceiver.run, [], id=f"{NAME}.receiver")
        unseen = await fa.gather(
            *(fa.execute_child(HookRelay.run, receiver.id, queries) for _ in range(RELAYS))
        )
        with suppress(fa.NotFound, fa.Overloaded):
            await receiver.signal("unknown")
        with suppress(fa.InvalidInput, fa.Overloaded):
            await receiver.signal("event", "not a number")
        await receiver.signal(HookReceiver.close)
        return [await receiver.result(), *unseen]


WORKFLOWS: Final = (HookReceiver, HookRelay, Webhooks)


def check_signal_ids(world: World) -> None:
    """Each event is delivered exactly once, and a query sees the signals that precede it."""
    expected = [list(range(EVENTS)), *[[]] * RELAYS]
    if (outcome := world.results.get(NAME, expected)) != expected:
        raise CheckFailed("results", f"{NAME} ended with {outcome!r}, not with {expected}")


def check_signal_ids_after_a_day(world: World) -> None:
    """If a clock jumps by a day, signal ids may expire, and an event be delivered again."""
    expected = [list(range(EVENTS)), *[[]] * RELAYS]
    outcome = world.results.get(NAME, expected)
    if not isinstance(outcome, list) or [list(dict.fromkeys(outcome[0])), *outcome[1:]] != expected:
        raise CheckFailed("results", f"{NAME} ended with {outcome!r}, not with {expected}")


def with_signal_ids(scenario: Scenario, depth: Depth) -> Scenario:
    """Add this workload to a scenario."""
    rng = Random(f"webhooks {scenario.seed}")
    at = round(rng.uniform(0, scenario.seconds / 3), 3)
    start = Start(at, "Webhooks", NAME, (depth is Depth.NODE,))
    moves = moves_near(rng, [start], scenario.seconds) if depth is Depth.NODE else ()
    jumped = sum(abs(fault.seconds) for fault in scenario.faults if isinstance(fault, ClockJump))
    check = check_signal_ids if jumped * NANOSECONDS < DAY_NS else check_signal_ids_after_a_day
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, start), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check),
        changes=(*scenario.changes, *moves),
    )
