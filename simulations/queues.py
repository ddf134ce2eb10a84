"""Tests a queue, a debounce and a schedule."""

import datetime as dt
import logging
import operator
from collections import Counter
from dataclasses import dataclass, field
from itertools import pairwise
from random import Random
from typing import Annotated, Final, TypedDict

from attrs import evolve

import flowactor as fa
from flowactor.flows import Hold, Next, NextAll, edge, flow
from flowactor.identity import DEBOUNCE_TYPE, QUEUE_TYPE, SCHEDULE_TYPE
from flowactor.levels import ISOLATED_NODES
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Act, Depth, Pause, Resume, Scenario, Start
from flowactor.simulation.world import World
from flowactor.workflow import has_level
from flowactor.workflow.starting.schedules import Overlap
from simulations import key_limits, misbehaving_code, secrecy, workers, workflows
from simulations.child_runs import moves_near

CONCURRENCY: Final = 2
QUIET: Final = 0.3
CATCH_UP: Final = 10
"""With the default of an hour, a leap of the clock would make the schedule catch up on 7,200 times,
which takes minutes to simulate.
"""


def _is_news(line: logging.LogRecord) -> bool:
    """False for the times that this workload's schedules leave out after nearly every fault."""
    return not line.getMessage().startswith(("schedule beat has left", "schedule plan has left"))


logging.getLogger("flowactor.run").addFilter(_is_news)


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


@fa.workflow
class Draft:
    async def run(self, number: int) -> int:
        return number


@fa.workflow
class Litter:
    """Starts children under one key at once. The second start is refused."""

    async def run(self) -> None:
        names = ("puppy:0", "litter", "puppy:1", "puppy:2", "puppy:3")
        runs = (fa.execute_child(Draft.run, 0, id=name, queue="booth", key="pen") for name in names)
        await fa.gather(*runs, return_exceptions=True)


@fa.workflow
class Typist:
    """Sends what ``Client.debounce`` sends, with pauses around the quiet time. Its runs share a key
    with a run that makes them wait in their queue for a while.
    """

    async def run(self, pauses: list[float]) -> list[tuple[str, int]]:
        """Return the run of each call, and the call whose arguments that run had."""
        debounce, names = fa.get_actor(DEBOUNCE_TYPE, "Draft/draft"), []
        await fa.start_child(Idler.run, queue="booth", key="draft", timeout=3 * QUIET)
        for number, pause in enumerate(pauses):
            start = fa.call(Draft.run, number, queue="booth", key="draft").to_bytes()
            name, _ = await debounce.update("call", start, QUIET, 3 * QUIET)
            names.append(name)
            await fa.sleep(pause)
        return [(name, await fa.get_handle(name).result()) for name in names]


@fa.workflow
class Host:
    """Holds the only slot of its key, and waits for a child that needs it. Its attribute ``queue``
    names another queue.
    """

    async def run(self) -> bool:
        """Return whether the queue has noticed the deadlock."""
        fa.set_attributes(queue="club")
        await fa.start_child(Idler.run, queue="booth", key="host")
        for attempt in range(12):
            if (await fa.get_actor(QUEUE_TYPE, "booth").update("view"))["deadlocked"]:
                return True
            await fa.sleep(2**attempt / 4)
        return False


@fa.workflow
class Planner:
    """Changes a schedule between two calendars with the same times, while times are due."""

    async def run(self, pauses: list[float]) -> bool:
        """Return whether each of the times has had an outcome."""
        actor, call = fa.get_actor(SCHEDULE_TYPE, "plan"), fa.call(Draft.run, 0)
        first = fa.Schedule("plan", call, every=1, jitter=1, catch_up=2, overlap="allow_all")
        calendars = (first, evolve(first, every=None, cron="* * * * * *"))
        for number, pause in enumerate(pauses):
            await actor.update("put", calendars[number % 2], False)
            await fa.sleep(pause)
        view = await actor.update("view")
        times = [dt.datetime.fromisoformat(event["time"]) for event in view["recent"]]
        await actor.update("remove")
        return all(later - time == dt.timedelta(seconds=1) for time, later in pairwise(times))


class Votes(TypedDict):
    votes: Annotated[Counter[str], operator.iadd]


async def _call_voters(_: Votes, pauses: list[float]) -> NextAll[float]:
    return NextAll(pauses)


async def _vote(_: Votes, pause: float) -> Next[None]:
    await fa.sleep(pause)
    return Next(None, {"votes": Counter(yes=1)})


async def _scribble(context: Votes, _: None) -> Hold:
    context["votes"]["yes"] = 0
    return Hold()


_EDGES: Final = (edge(_call_voters, _vote), edge(_vote, _scribble))
Voting = flow("Voting", _call_voters, *_EDGES, context=Votes(votes=Counter()))


@fa.workflow
class Ballot:
    """Runs a flow whose rule and nodes change the context in place."""

    async def run(self, pauses: list[float]) -> bool:
        """Return whether each vote has counted once."""
        votes = (await Voting.call(pauses)).context["votes"]["yes"]
        return votes == len(pauses) or not has_level(ISOLATED_NODES)


def club(rate: int, shards: int, overlap: Overlap) -> fa.App:
    """The app of the swarm with this workload. ``rate`` is per half second; 0 is no limit."""
    limit = fa.Rate(rate, per=0.5) if rate else None
    own = (Door, Guest, Idler, Bouncer, Draft, Litter, Typist, Host, Planner, Ballot)
    beat = fa.call(Guest.run, "beat", "")
    return fa.App(
        [*(known.cls for known in workflows.app.definitions), *own],
        name=f'club({rate}, {shards}, "{overlap}")',
        queues=[
            fa.Queue("club", concurrency=CONCURRENCY, per_key=1, rate=limit, shards=shards),
            fa.Queue("booth", per_key=1),
        ],
        schedules=[fa.Schedule("beat", beat, every=0.5, overlap=overlap, catch_up=CATCH_UP)],
    )


def app_path(scenario: Scenario) -> str:
    """How a script gets the app of a scenario of the swarm."""
    name = scenario.app.name
    module = {
        "club": __name__,
        "crm": key_limits.__name__,
        "ward": misbehaving_code.__name__,
        "studio": workers.__name__,
        "vault": secrecy.__name__,
        "scheduled_vault": secrecy.__name__,
    }.get(name.partition("(")[0])
    return f"{module}:{name}" if module else f"{workflows.__name__}:app"


def check_debounced(world: World) -> None:
    """Each run of the debounce had the arguments of the last call that it was promised to."""
    calls = world.results.get("typist", [])
    if not isinstance(calls, list):
        raise CheckFailed("results", f"typist ended with {calls!r}")
    last = {name: number for number, (name, _) in enumerate(calls)}
    if any(had != last[name] for name, had in calls):
        raise CheckFailed("results", f"a debounced run lacks the last arguments: {calls}")


def check_queues(world: World) -> None:
    """No guest has met too many others, or one of its own key."""
    for name, inside in world.results.items():
        if name.startswith(("guest:", "beat@")) and not (
            isinstance(inside, list) and len(set(inside)) == len(inside) <= CONCURRENCY
        ):
            raise CheckFailed("results", f"{name} ended with {inside!r}")


def check_verdicts(world: World) -> None:
    """The runs that check a rule themselves have found it to hold."""
    for name in ("host", "planner", "ballot"):
        if (verdict := world.results.get(name, True)) is not True:
            raise CheckFailed("results", f"{name} ended with {verdict!r}")


def delayed_drafts(rng: Random, begin: float) -> list[Start]:
    """Runs of one key that fall due within milliseconds, in any of the groups."""
    start = Start(begin, "Draft", "", (0,), queue="booth", key="later")
    return [
        evolve(start, id=f"later:{number}", delay=rng.randint(2000, 2020) / 1000, client=number)
        for number in range(1, 5)
    ]


def with_queues(scenario: Scenario, depth: Depth, keyless_share: float = 0.25) -> Scenario:
    """Add the workload. Nodes of the first release have no queues. In some scenarios, the guests
    have no keys.
    """
    if scenario.old:
        return scenario
    rng = Random(f"queued {scenario.seed}")
    app = club(
        rng.choice((0, 2)),
        rng.choice((1, 1, 2)),
        rng.choice(("skip", "buffer_one", "buffer_all")),
    )
    begin = round(rng.uniform(0, scenario.seconds / 3), 3)
    acts: list[Act] = [Start(begin, "Bouncer", "bouncer")]
    has_keys = Random(f"keys {scenario.seed}").random() >= keyless_share
    for number in range(6):
        at, key = round(begin + rng.random(), 3), rng.choice("abc") * has_keys
        name = f"guest:{number}"
        start = Start(at, "Guest", name, ("club", key or name), client=1 + number % 3)
        acts.append(evolve(start, queue="club", key=key, priority=rng.randrange(2)))
        if rng.random() < 0.3:
            acts += [
                Pause(at, start.id, client=start.client),
                Resume(at + 0.1, start.id, client=start.client),
            ]
    typing = Random(f"typist {scenario.seed}")
    pauses = [round(typing.uniform(0, 1.3 * QUIET), 3) for _ in range(6)]
    acts.append(Start(begin, "Typist", "typist", (pauses,)))
    acts += [
        Start(begin, "Host", "host", queue="booth", key="host"),
        Start(begin, "Planner", "planner", ([2 * pause + 0.3 for pause in pauses],)),
        Start(begin, "Litter", "litter"),
        Start(begin, "Ballot", "ballot", (pauses,)),
    ]
    if (delays := Random(f"delays {scenario.seed}")).random() < 0.4:
        acts += delayed_drafts(delays, begin)
    scenario = evolve(
        scenario,
        app=app,
        acts=tuple(sorted((*scenario.acts, *acts), key=lambda act: act.at)),
        invariants=(*scenario.invariants, check_queues, check_debounced, check_verdicts),
    )
    if depth is Depth.CORE:
        return evolve(scenario, direct_messages=rng.choice((0, 1, scenario.direct_messages)))
    return evolve(scenario, changes=(*scenario.changes, *moves_near(rng, acts, scenario.seconds)))
