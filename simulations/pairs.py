"""Tries features in pairs: Hypothesis generates workflows that nest them, and faults.

    python -m simulations.pairs --examples 1000 --seed 1
    python -m simulations.pairs --examples 100 --depth node --all

Each example runs without faults and with them. Its results, effects and streams must be the same.
A failure is shrunk. The command prints the pairs that no example has reached, and with ``--all`` it
then exits with code 1. A pair is reached if one step has both features, or runs within both.
"""

import argparse
import sys
from collections import Counter
from collections.abc import Iterator
from itertools import combinations
from typing import Any, Final

import hypothesis
from attrs import evolve, frozen
from hypothesis import strategies as st

import flowactor as fa
from flowactor.simulation.faults import DOWN, Crash, Disaster, Fault, Pause
from flowactor.simulation.generate.scenarios import lost_nodes
from flowactor.simulation.run import simulate
from flowactor.simulation.scenario import Depth, Scenario, Start
from flowactor.simulation.sealing import Rotation, Sealing
from flowactor.simulation.strike import Strike
from flowactor.simulation.world import World
from flowactor.testing import fault_schedules
from flowactor.testing.hypothesis_tracer import unexplained
from simulations import programs
from simulations.programs import DEPTH_MAX, PATHS, PROGRESS, Part, features_of

SECONDS: Final = 4.0
NODES: Final = 3
OF_STEPS: Final = (
    *("checkpoints", "heartbeats", "streams", "promises", "at-most-once", "workers", "blobs"),
    *("retries", "queued steps", "awaited cleanups"),
)
OF_RUNS: Final = ("continue-as-new", "queues", "retention")
CONTAINERS: Final = {
    "children": (*OF_RUNS, "parallel"),
    "updates": (*OF_RUNS, "parallel"),
    "forks": ("continue-as-new", "queues"),  # its parent could miss a result that is not kept
    "alerts": (*OF_RUNS, "parallel"),
    "actors": ("parallel",),
    "sagas": (),
}
"""The kinds of parts that have a body, and their possible flags."""
OF_CLUSTERS: Final = ("schedules", "encryption", "upgrades", "restores")
FEATURES: Final = frozenset({*OF_STEPS, *OF_RUNS, *CONTAINERS, *OF_CLUSTERS})

Pair = tuple[str, str]

APART: Final = frozenset({("encryption", "upgrades"), ("alerts", "upgrades")})
"""Before an upgrade is complete, a node with keys refuses to start, and no alert is started."""


@frozen
class Example:
    """A program, the features of its cluster, and what goes wrong."""

    program: Part
    cluster: frozenset[str]
    seed: int = 0
    faults: tuple[Fault, ...] = ()
    strike: Strike | None = None
    idle_runs: int | None = None

    def pairs(self) -> set[Pair]:
        """The features that meet in this example."""

        def chains(part: Part, outer: set[str]) -> Iterator[set[str]]:
            yield outer
            for each in part["body"]:
                yield from chains(each, outer | features_of(each))

        every = chains(self.program, {*self.cluster, *self.program["flags"]})
        return {pair for chain in every for pair in combinations(sorted(chain & FEATURES), 2)}


# -- generating -------------------------------------------------------------------------------


def features_at(depth: Depth) -> frozenset[str]:
    """Only whole nodes make backups, and let a step fork a run."""
    return FEATURES if depth is Depth.NODE else FEATURES - {"forks", "restores"}


def _some(draw: st.DrawFn, names: tuple[str, ...]) -> list[str]:
    return [name for name in names if draw(st.booleans())]


def _part(
    draw: st.DrawFn, kinds: list[str], kind: str, level: int, *, in_actor: bool = False
) -> Part:
    if kind == "step":  # an actor cannot have promises
        flags = _some(draw, tuple(x for x in OF_STEPS if x != "promises" or not in_actor))
        return {"kind": kind, "flags": flags, "body": []}
    possible = st.sampled_from(["step", *kinds] if level < DEPTH_MAX else ["step"])
    in_actor = kind == "actors" or (in_actor and kind == "sagas")
    inner = draw(st.lists(possible, min_size=1, max_size=2))
    body = [_part(draw, kinds, each, level + 1, in_actor=in_actor) for each in inner]
    return {"kind": kind, "flags": _some(draw, CONTAINERS[kind]), "body": body}


def _without_resumed_checkpoints(part: Part) -> None:
    """A run that starts before the upgrade is complete numbers its checkpoints as 0.3.0 does, which
    is wrong for a loop that resumes from a heartbeat.
    """
    if "checkpoints" in part["flags"] and "heartbeats" in part["flags"]:
        part["flags"].remove("checkpoints" if "blobs" in part["flags"] else "heartbeats")
    for each in part["body"]:
        _without_resumed_checkpoints(each)


def _has_alerts(part: Part) -> bool:
    return part["kind"] == "alerts" or any(map(_has_alerts, part["body"]))


@st.composite
def examples(draw: st.DrawFn, depth: Depth) -> Example:
    """Programs with their clusters and faults."""
    features = features_at(depth)
    program = _part(draw, [kind for kind in CONTAINERS if kind in features], "children", 1)
    program["flags"] = [flag for flag in program["flags"] if flag != "retention"]
    cluster = set(_some(draw, tuple(name for name in OF_CLUSTERS if name in features)))
    if {"encryption", "upgrades"} <= cluster:
        cluster.remove(draw(st.sampled_from(["upgrades", "encryption"])))
    if _has_alerts(program):
        cluster.discard("upgrades")
    if "upgrades" in cluster:
        _without_resumed_checkpoints(program)
    faults = draw(fault_schedules(seconds=SECONDS, max_size=4, workers=("gpu-1", "gpu-2")))
    kinds = st.sampled_from(["owner-crash", "partition"])
    strike = draw(st.none() | st.builds(Strike, kinds, st.integers(1, 150), st.just(2.0)))
    seed, idle_runs = draw(st.integers(0, 999)), draw(st.sampled_from([None, 0]))
    return Example(program, frozenset(cluster), seed, faults, strike, idle_runs)


# -- running ----------------------------------------------------------------------------------


def _queue_of(example: Example) -> str | None:
    return programs.QUEUES[0].name if "queues" in example.program["flags"] else None


def _plain(example: Example) -> Scenario:
    start = Start(0.5, "Job", "job", (example.program, "", []), queue=_queue_of(example))
    return Scenario(
        app=programs.app_of(), nodes=1, acts=(start,), seconds=1, horizon_seconds=30, sockets=False
    )


def _troubled(example: Example) -> Scenario:
    scenario = evolve(
        _plain(example),
        nodes=NODES,
        seed=example.seed,
        faults=example.faults,
        seconds=SECONDS + 2,
        healing_seconds=120,
        idle_runs=example.idle_runs,
    )
    if "schedules" in example.cluster:
        call = fa.call(programs.Job.run, example.program, "", [], queue=_queue_of(example))
        app = programs.app_of([fa.Schedule("job", call, every=3, catch_up=6)])
        scenario = evolve(scenario, app=app, acts=())
    if "encryption" in example.cluster:
        scenario = evolve(scenario, sealing=Sealing(compress=True, rotations=(Rotation(1.5),)))
    if "upgrades" in example.cluster:  # the upgrade is complete once every node is back
        restart = Crash(1, SECONDS + 0.5, SECONDS + 1)
        ended = (_ended(fault) for fault in scenario.faults if not lost_nodes([fault]))
        scenario = evolve(scenario, old=(1,), faults=(*ended, restart))
    if "restores" in example.cluster:
        scenario = evolve(scenario, faults=(Disaster(0.0, SECONDS), *scenario.faults))
    return scenario


def _ended(fault: Any) -> Fault:
    """The fault, without lasting beyond ``SECONDS``."""
    is_endless = isinstance(fault, (*DOWN, Pause)) and fault.until is None
    ended: Fault = evolve(fault, until=SECONDS + 0.1) if is_endless else fault
    return ended


def _play(scenario: Scenario, depth: Depth, strike: Strike | None = None) -> World:
    worlds: list[World] = []
    with unexplained():
        outcome = simulate(evolve(scenario, invariants=(worlds.append,)), depth, strike=strike)
    assert outcome.failure is None, outcome.failure
    return worlds[0]


def _observed(world: World, root: str) -> dict[str, Any]:
    """What one root run and its descendants have done, as if its id were ``job``."""

    def own(texts: Any) -> list[str]:
        return sorted(text.replace(root, "job") for text in texts if text.startswith(root))

    def sent(stream: fa.Stream[str]) -> list[str]:
        return own(x for (_, name), xs in world.streams.items() if name == stream.name for x in xs)

    return {
        "result": repr(world.results.get(root, world.unfinished.get(root))).replace(root, "job"),
        **{name: own(world.ledger(name).values) for name in ("effects", "beginnings", "excuses")},
        "marks": sent(PATHS),
        "progress": sorted(set(sent(PROGRESS))),
    }


def check(example: Example, depth: Depth) -> bool:
    """Compare the example with its program's run on a single node without faults. Return False if
    the faults have kept the program from starting.

    Raises:
        AssertionError: they differ, or one of the simulator's checkers has failed.
    """
    calm = _play(_plain(example), depth)
    assert isinstance(calm.results.get("job"), list), (calm.results, calm.unfinished)
    expected = _observed(calm, "job")
    assert expected["effects"] == sorted(_effects(example.program, "job"))
    world = _play(_troubled(example), depth, example.strike)
    runs = (*world.results, *world.unfinished)
    roots = [x for x in runs if x.startswith("job") and "." not in x]
    for root in roots:
        found = _observed(world, root)
        excused = tuple(f"{path} item" for path in found.pop("excuses"))
        for name, value in found.items():
            if name == "result":
                assert value == expected[name], (root, value, expected[name])
                continue
            wanted, got = Counter(expected[name]), Counter(value)
            missing = [x for x in wanted - got if not f"{x} item".startswith(excused)]
            assert not missing and not got - wanted, (root, name, missing, got - wanted)  # noqa: PT018
    return bool(roots)


def _effects(part: Part, path: str) -> Iterator[str]:
    """Each effect happens exactly once."""
    if part["kind"] == "step":
        yield from (f"{path} item {number}" for number in range(programs.ITEMS))
    if part["kind"] == "alerts":
        yield f"{path} alerted"
    if part["kind"] == "sagas":
        yield from (f"{path} booked", f"{path} unbooked")
    for number, each in enumerate(part["body"]):
        yield from _effects(each, f"{path}.{number}")


def campaign(
    count: int, seed: int, depth: Depth, *, shrink: bool = True, enough: int = 0
) -> Counter[Pair]:
    """Check generated examples, and return how many of them have reached each pair. If ``enough``
    is set, an example is left out once all its pairs have been reached that often.
    """
    reached = Counter[Pair]()

    @hypothesis.seed(seed)
    @hypothesis.settings(
        max_examples=count,
        deadline=None,
        database=None,
        phases=[hypothesis.Phase.generate, *[hypothesis.Phase.shrink] * shrink],
        report_multiple_bugs=False,
        suppress_health_check=list(hypothesis.HealthCheck),
    )
    @hypothesis.given(examples(depth))
    def run(example: Example) -> None:
        is_wanted = not enough or any(reached[pair] < enough for pair in example.pairs())
        if is_wanted and check(example, depth):
            reached.update(example.pairs())

    run()
    return reached


def main() -> None:
    """Run a campaign."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--examples", type=int, default=200)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--depth", type=Depth, default=Depth.CORE, metavar="core|node")
    parser.add_argument("--no-shrink", action="store_true", help="report a failure at once")
    parser.add_argument("--all", action="store_true", help="fail unless all pairs are reached")
    options = parser.parse_args()
    reached = campaign(options.examples, options.seed, options.depth, shrink=not options.no_shrink)
    possible = set(combinations(sorted(features_at(options.depth)), 2)) - APART
    print(f"{len(reached)} of {len(possible)} pairs reached")
    for one, other in sorted(possible - reached.keys()):
        print(f"not reached: {one} and {other}")
    sys.exit(options.all and bool(possible - reached.keys()))


if __name__ == "__main__":
    main()
