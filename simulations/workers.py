"""A workload whose steps run on workers, which are crashed, paused and partitioned.

It has an app of its own, so that other seeds do not pay for idle workers.
"""

from collections import Counter
from contextlib import suppress
from random import Random
from typing import Final

import trio
from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import WORKER_KINDS
from flowactor.simulation.generate.scenarios import draw_worker_faults
from flowactor.simulation.scenario import Act, Cancel, Depth, Scenario, Start
from flowactor.simulation.workers.labels import worker_names
from flowactor.simulation.world import World, current_world
from simulations import workflows
from simulations.child_runs import moves_near

PREFIX: Final = "film/"
QUICKLY: Final = fa.RetryPolicy(initial_interval=0.01, maximum_interval=0.5)
FRAME_SECONDS: Final = 0.4
LINES: Final = 6
subtitles: Final = fa.Stream("subtitles", int)


@fa.step(on="gpu", heartbeat=2, retry=QUICKLY)
async def render(film: str, frames: int) -> str:
    """Takes long enough to be adopted, and resumes from its last heartbeat."""
    for frame in range(fa.last_heartbeat(int) or 0, frames):
        await trio.sleep(FRAME_SECONDS)
        fa.heartbeat(frame + 1)
    return f"{film}: {frames} frames"


@fa.step(on="gpu", slots=2, retry=QUICKLY)
async def narrate(film: str) -> str:
    """Streams its lines. They may repeat after a fault, but none may be missing."""
    for line in range(fa.last_heartbeat(int) or 0, LINES):
        subtitles.send(line)
        fa.heartbeat(line + 1)
        await trio.sleep(FRAME_SECONDS)
    return f"{film}: narrated"


@fa.step(on="gpu", heartbeat=1.2, retry=QUICKLY)
async def grade(film: str) -> str:
    """Hangs in its first attempt, and is still cleaning up when the next attempt begins."""
    if fa.step_info().attempt == 1:
        try:
            await trio.sleep_forever()
        finally:
            with trio.CancelScope(shield=True):
                await trio.sleep(0.2)
    return f"{film}: graded"


@fa.step(on="gpu", schedule_to_close=0.5)
async def preview(film: str) -> str:
    """Often runs out of time while it waits for a worker."""
    await trio.sleep(0.1)
    return film


@fa.step(on="gpu", at_most_once=True)
async def publish(film: str) -> None:
    await current_world().ledger("premieres").record((film, "published"), seconds=0.2)


@fa.step(on="gpu", retry=fa.RetryPolicy(maximum_attempts=1))
async def broadcast(show: str) -> None:
    """A single attempt that takes long enough to be adopted."""
    await current_world().ledger("premieres").record((show, "broadcast"))
    await trio.sleep(2)


@fa.workflow
class Show:
    """Is broadcast once, or has an unknown outcome."""

    async def run(self) -> None:
        with suppress(fa.StepOutcomeUnknown):
            await broadcast(fa.workflow_info().workflow_id)


@fa.workflow
class Film:
    """Runs more steps at once than its workers have slots for."""

    async def run(self, frames: int) -> list[str]:
        film = fa.workflow_info().workflow_id
        parts = await fa.gather(render(film, frames), narrate(film), grade(film), render(film, 1))
        with suppress(fa.StepTimedOut):
            await preview(film)
        with suppress(fa.StepOutcomeUnknown):
            await publish(film)
        return list(parts)


studio: Final = fa.App(
    [*(known.cls for known in workflows.app.definitions), Film, Show], name="studio"
)


def check_workers(world: World) -> None:
    """Each film ends with its own results and all of its subtitles, and is published only once."""
    for (name, _), times in Counter(world.ledger("premieres").values).items():
        if times > 1:
            raise CheckFailed("films", f"{name} was published {times} times")
    for name in world.unfinished:
        if name.startswith(PREFIX):
            raise CheckFailed("films", f"{name} never ends")
    for name, result in world.results.items():
        if not name.startswith(PREFIX) or result is fa.RunStatus.CANCELLED:
            continue
        parts = (f"{name.rpartition('-')[2]} frames", "narrated", "graded", "1 frames")
        if result != [f"{name}: {part}" for part in parts]:
            raise CheckFailed("films", f"{name} ended with {result!r}")
        if set(lines := world.streams.get((name, subtitles.name), ())) != set(range(LINES)):
            raise CheckFailed("films", f"the subtitles of {name} have a gap: {lines}")


def with_workers(scenario: Scenario, depth: Depth) -> Scenario:
    """Add films, workers and their faults. At node depth groups split and slots move.

    All nodes have the current version, because older ones refuse workers.
    """
    random, seconds = Random(f"films {scenario.seed}"), scenario.seconds
    acts: list[Act] = []
    for number in range(random.randint(1, 3)):
        frames, begins = random.choice((3, 8, 20)), round(random.uniform(0, seconds / 2), 3)
        name = f"{PREFIX}{number}-{frames}"
        acts.append(Start(begins, "Film", name, (frames,)))
        if random.random() < 0.2:
            acts.append(Cancel(round(random.uniform(begins, seconds), 3), name, 2))
    workers = list(worker_names(studio))
    faults = draw_worker_faults(
        scenario.seed, workers, nodes=scenario.nodes, kinds=WORKER_KINDS, seconds=seconds
    )
    moves = moves_near(random, acts, seconds) if depth is Depth.NODE else []
    acts.append(Start(acts[0].at, "Show", "show"))
    return evolve(
        scenario,
        app=studio,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        faults=tuple(sorted((*scenario.faults, *faults), key=lambda fault: fault.at)),
        changes=(*scenario.changes, *moves),
        invariants=(*scenario.invariants, check_workers),
        old=(),
        worker_slots=random.choice((1, 2, 4)),
        worker_lease_seconds=random.choice((1.0, 3.0, 3.0, 6.0)),
    )
