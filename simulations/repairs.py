"""Workloads that are paused, delayed, replaced, forked and imported. Checkers: I90 to I94."""

from collections.abc import Callable, Iterator
from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import (
    Act,
    Bulk,
    Depth,
    Fork,
    Pause,
    Reimport,
    Resume,
    Scenario,
    Start,
    Terminate,
)
from flowactor.simulation.world import World
from simulations import forks
from simulations.child_runs import moves_near

PREFIX: Final = "repair/"
SHELVES: Final = "shelf/"
IMPORTED: Final = "imported/"
FORKS_SHARE: Final = 0.5
"""Share of these runs that also have the workloads of ``simulations.forks``."""


class Cracked(Exception):
    """Only a fork gets past this."""


@fa.step(retry=fa.RetryPolicy(initial_interval=0.2))
async def shape_pot(size: int) -> int:
    await trio.sleep(size % 4 / 10)
    if size % 3 == 0 and fa.step_info().attempt == 1:
        raise OSError("the clay is too wet")
    return size


@fa.step(retry=fa.RetryPolicy(non_retryable_error_types=(Cracked,)))
async def fire_pot(first_run: str) -> int:
    await trio.sleep(0.1)
    if fa.step_info().run_id == first_run:
        raise Cracked
    return 100


@fa.workflow
class Glaze:
    async def run(self, size: int) -> int:
        return await shape_pot(size)


@fa.workflow
class Pottery:
    """Returns 110. If it ``cracks``, only its forks do."""

    async def run(self, cracks: bool, at_once: bool) -> int:
        first_run = fa.workflow_info().run_id if cracks else ""
        size = fa.random().randrange(1000)
        total = await shape_pot(size) - size
        await fa.sleep(0.1)
        if at_once:
            parts = await fa.gather(
                shape_pot(4), fire_pot(first_run), fa.execute_child(Glaze.run, 3)
            )
            total += sum(parts)
        else:
            total += await fa.execute_child(Glaze.run, 7) + await fire_pot(first_run)
        return total + await shape_pot(3)


@fa.workflow
class Shelf:
    """Returns how often it was dusted. One bulk operation does that."""

    def __init__(self) -> None:
        self.dusted = 0

    async def run(self, seconds: float) -> int:
        await fa.sleep(seconds)
        return self.dusted

    @fa.signal
    def dust(self) -> None:
        self.dusted += 1


WORKFLOWS: Final = (Glaze, Pottery, Shelf, *forks.WORKFLOWS)


def check_repairs(world: World) -> None:
    """Whatever was done to a pottery, it has its result, has cracked, or was terminated."""
    for name, end in world.results.items():
        if name.startswith("bulk-") and not (
            isinstance(end, fa.BulkReport) and end.done == end.total
        ):
            raise CheckFailed("results", f"{name} ended with {end!r}")
        if name.startswith(SHELVES) and end not in (0, 1):
            raise CheckFailed("results", f"{name} got the signal of a bulk operation {end} times")
        is_right = end in (110, fa.RunStatus.TERMINATED) or "Cracked" in repr(end)
        # A fork under another id shares the child that is under way, which its origin may cancel.
        is_right |= name.count("/") > 1 and "WorkflowCancelled" in repr(end)
        if name.startswith((PREFIX, IMPORTED)) and not is_right:
            raise CheckFailed("results", f"{name} ended with {end!r}")


def with_repairs(scenario: Scenario, depth: Depth) -> Scenario:
    """Add some of these workloads. At node depth groups split and slots move meanwhile."""
    rng = Random(f"repairs {scenario.seed}")
    acts: list[Act] = []
    for number in range(rng.randint(2, 4)):
        begins = rng.uniform(0, scenario.seconds / 2)

        def moment(after: float, begins: float = begins) -> float:
            return round(min(begins + after, scenario.seconds), 3)

        acts += _pottery(rng, f"{PREFIX}{number}", moment)
    for action in ("pause", "resume", "fork") if depth is Depth.NODE else ():
        acts.append(Bulk(rng.choice(acts).at, PREFIX, action, 2))
    if depth is Depth.NODE:
        acts += _reimported(rng, scenario.seconds)
        acts += dusting(rng.choice(acts).at, scenario.seconds)
    if Random(f"has forked {scenario.seed}").random() < FORKS_SHARE:
        scenario = forks.with_forks(scenario)
    moves = moves_near(rng, acts, scenario.seconds) if depth is Depth.NODE else []
    return evolve(
        scenario,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_repairs),
        changes=(*scenario.changes, *moves),
    )


def _pottery(rng: Random, name: str, moment: Callable[[float], float]) -> Iterator[Act]:
    start = Start(moment(0), "Pottery", name, (rng.random() < 0.7, rng.random() < 0.5))
    yield evolve(start, delay=rng.choice((None, None, 0.3)))
    for _ in range(rng.choice((0, 2, 6))):
        after = rng.randrange(20) / 10 + rng.uniform(0, 0.02)  # when steps end
        yield Pause(moment(after), name, 2)
        yield Resume(moment(after + rng.choice((0.002, 0.2, 1.5))), name, 2)
    for number in range(rng.choice((2, 5))):
        at = moment(rng.uniform(0.5, 5))
        kinds: tuple[Act, ...] = (
            Fork(at, name, client=3),
            Fork(at, name, rng.choice((None, "shape_pot")), f"{name}/{number}", 3),
            evolve(start, at=at, if_running="replace", if_closed="retry", client=4),
            Terminate(at, name),
        )
        yield rng.choices(kinds, (4, 2, 2, 1))[0]


def _reimported(rng: Random, seconds: float) -> Iterator[Act]:
    """Runs that are imported after their end, and forked after that or meanwhile."""
    for name in (f"{IMPORTED}0", f"{IMPORTED}1"):
        at = round(rng.uniform(seconds / 2, seconds), 3)
        yield Start(round(at / 8, 3), "Pottery", name, (rng.random() < 0.7, False))
        yield Reimport(at, name, rng.choice((0, 0.01, 0.05, 5)), 3)
        yield Fork(round(min(at + rng.choice((0.02, 1)), seconds), 3), name, client=4)


def dusting(at: float, seconds: float, shelves: int = 3) -> Iterator[Act]:
    """Shelves that stay open for ``seconds``, and a signal to all of them."""
    for number in range(shelves):
        yield Start(round(at / 2, 3), "Shelf", f"{SHELVES}{number}", (seconds,))
    yield Bulk(at, SHELVES, "signal", 2, "dust")
