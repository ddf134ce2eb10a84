"""A workload of a queue and a schedule, and how the swarm draws it."""

from dataclasses import dataclass, field
from random import Random
from typing import Final

from attrs import evolve

import flowactor as fa
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Depth, Pause, Resume, Scenario, Start
from flowactor.simulation.world import World
from simulations.families import moves_near

__all__ = ["check_queued", "with_queued"]

CONCURRENCY: Final = 2


@fa.actor
@dataclass
class Door:
    """Sees who is inside at the same time, without trusting any clock."""

    inside: list[str] = field(default_factory=list)

    @fa.update
    def enter(self, key: str) -> list[str]:
        self.inside.append(key)
        return self.inside

    @fa.update
    def leave(self, key: str) -> None:
        self.inside.remove(key)


@fa.workflow
class Guest:
    async def run(self, door: str, key: str) -> list[str]:
        """Return who was inside when it came."""
        inside = await fa.get_actor(Door, door).update(Door.enter, key)
        await fa.sleep(0.6)
        await fa.get_actor(Door, door).update(Door.leave, key)
        return inside


@fa.workflow
class Idler:
    async def run(self) -> None:
        await fa.sleep(1000)


@fa.workflow
class Bouncer:
    """Ends queued runs in every way, while they wait or after."""

    async def run(self) -> None:
        runs = [await fa.start_child(Idler.run, queue="club", timeout=0.5) for _ in range(3)]
        await fa.gather(
            runs[0].terminate(), runs[1].cancel(), runs[2].result(), return_exceptions=True
        )


def check_queued(world: World) -> None:
    """No guest has met too many others, or one of its own key."""
    for name, inside in world.results.items():
        if name.startswith(("guest:", "beat@")) and not (
            isinstance(inside, list) and len(set(inside)) == len(inside) <= CONCURRENCY
        ):
            raise CheckFailed("results", f"{name} ended with {inside!r}")


def with_queued(scenario: Scenario, depth: Depth) -> Scenario:
    """Add the workload. Nodes of the first release have no queues."""
    if scenario.old:
        return scenario
    chance = Random(f"queued {scenario.seed}")
    rate, shards = chance.choice((None, fa.Rate(2, per=0.5))), chance.choice((1, 1, 2))
    beat = fa.call(Guest.run, "beat", "")
    app = fa.App(
        [*(known.cls for known in scenario.app.definitions), Door, Guest, Idler, Bouncer],
        queues=[fa.Queue("club", concurrency=CONCURRENCY, per_key=1, rate=rate, shards=shards)],
        schedules=[
            fa.Schedule(
                "beat", beat, every=0.5, overlap=chance.choice(("skip", "buffer_one", "buffer_all"))
            )
        ],
    )
    begin = round(chance.uniform(0, scenario.seconds / 3), 3)
    acts: list[Act] = [Start(begin, "Bouncer", "bouncer")]
    for number in range(6):
        at, key = round(begin + chance.random(), 3), chance.choice("abc")
        start = Start(at, "Guest", f"guest:{number}", ("club", key), client=1 + number % 3)
        acts.append(evolve(start, queue="club", key=key, priority=chance.randrange(2)))
        if chance.random() < 0.3:
            acts += [
                Pause(at, start.id, client=start.client),
                Resume(at + 0.1, start.id, client=start.client),
            ]
    scenario = evolve(
        scenario,
        app=app,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_queued),
    )
    if depth is Depth.CORE:
        return evolve(scenario, direct_messages=chance.choice((0, 1, scenario.direct_messages)))
    return evolve(
        scenario, changes=(*scenario.changes, *moves_near(chance, acts, scenario.seconds))
    )
