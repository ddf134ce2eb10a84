"""A workload in which further runs begin to match while a limited bulk operation starts.

Each row of shelves has one operation, which may signal as many shelves as the row had at first. The
client refuses it if it sees more. The late shelves start just after the client has counted, so that
only the operation itself can notice them.
"""

from collections.abc import Iterator
from random import Random
from typing import Final

from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Crash
from flowactor.simulation.scenario import Act, Bulk, Scenario, Start
from flowactor.simulation.world import World
from simulations.workflows import app

CONFIRMED: Final = 2
_ROWS: Final = 4
_SHELF_SECONDS: Final = 10


def check_bulk_limits(world: World) -> None:
    """An operation signals no more shelves than were confirmed."""
    for row in range(_ROWS):
        ends = [end for name, end in world.results.items() if name.startswith(_prefix(row))]
        if (signalled := ends.count(1)) > CONFIRMED:
            raise CheckFailed("results", f"{signalled} runs were signalled, not {CONFIRMED}")


def draw_bulk_limits(seed: int) -> Scenario:
    """Return a scenario for node depth. One node crashes around the time of the operations."""
    rng = Random(f"bulk limits {seed}")
    acts = [act for row in range(_ROWS) for act in _row(rng, row)]
    crash_at = round(rng.uniform(2, 4), 3)
    return Scenario(
        app=app,
        seed=seed,
        seconds=5.0,
        acts=tuple(sorted(acts, key=lambda act: act.at)),
        faults=(Crash(rng.randint(1, 3), crash_at, crash_at + 0.5),),
        invariants=(check_bulk_limits,),
    )


def _row(rng: Random, row: int) -> Iterator[Act]:
    prefix = _prefix(row)
    at = 2 + row / 4
    for number in range(CONFIRMED):
        yield Start(1, "Shelf", f"{prefix}{number}", (_SHELF_SECONDS,))
    yield Bulk(at, prefix, "signal", 2, "dust", at_most=CONFIRMED)
    delay = rng.choice((0, 0.002, 0.005, 0.01, 0.02, 0.05))
    yield Start(at + delay, "Shelf", f"{prefix}late", (_SHELF_SECONDS,))


def _prefix(row: int) -> str:
    return f"row-{row}/"
