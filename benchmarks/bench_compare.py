"""The engine's internals beside an earlier commit: variable writes, idle nodes, the work that a run
causes, and the simulator. ``bench_steps.py --against COMMIT`` compares the speed of steps.

The two versions take turns, round by round, so that other load on the machine affects both. Figures
and ratios are medians of the rounds. It takes about three minutes.

    python benchmarks/bench_compare.py COMMIT [--only PART ...] [--rounds N] [--apart] [--json]
"""

import argparse
import json
import logging
import os
import statistics
import sys
import sysconfig
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import attrs
from bench_group import write
from chains import Chain, drive, run_chains
from common import (
    Member,
    bare_limits,
    checkout,
    leader_of,
    machine,
    members,
    progress,
    spawn,
    versions,
)
from counts import count
from member import member_main
from rich.console import Console
from rich.table import Table

import flowactor as fa

ROOT = Path(__file__).parents[1]
STEPS = 5
ROUND_SECONDS = 0.5
LOADED_SECONDS = 2.0
"""A round under load: longer than the pause between two writes of the state."""
QUIET_SECONDS = 5.0
APART = "--apart"

Cluster = list[Member]
Figures = dict[str, float]


@attrs.frozen
class Line:
    name: str
    before: float
    now: float
    ratio: float


def cpu_seconds(cluster: Cluster) -> float:
    return sum(member.ask(order="cpu")["seconds"] for member in cluster)


def flush(cluster: Cluster) -> float:
    """Have the state written, so that no work is left for a later round. Returns the seconds."""
    begun = time.perf_counter()
    for member in cluster:
        member.send(order="flush")
    for member in cluster:
        member.answer()
    return time.perf_counter() - begun


def seconds_of(load: int) -> float:
    return LOADED_SECONDS if load > 1 else ROUND_SECONDS


def timed(cluster: Cluster, what: str, each: int, work: Callable[[], Any]) -> Figures:
    """The figures of ``work``, whose operations count ``each`` times."""
    before = cpu_seconds(cluster)
    answer = work()
    elapsed = answer["elapsed"] + flush(cluster)
    latencies = sorted(answer["latencies"])
    done = len(latencies) * each
    return {
        f"{what}: per second": done / elapsed,
        f"{what}: p50, ms": statistics.median(latencies) * 1000 / each,
        f"{what}: p99, ms": latencies[len(latencies) * 99 // 100] * 1000 / each,
        f"{what}: CPU, us": (cpu_seconds(cluster) - before) * 1e6 / done,
    }


def commits(load: int, cluster: Cluster) -> Figures:
    work = partial(leader_of(cluster).ask, order="write", load=load, seconds=seconds_of(load))
    return timed(cluster, f"variable writes, {load} outstanding", 1, work)


def idle(cluster: Cluster) -> Figures:
    time.sleep(QUIET_SECONDS)
    before = cpu_seconds(cluster)
    time.sleep(QUIET_SECONDS)
    return {"idle cluster of 3: % of a core": (cpu_seconds(cluster) - before) * 100 / QUIET_SECONDS}


def counts(cluster: Cluster) -> Figures:
    def so_far() -> Counter[str]:
        flush(cluster)
        return sum((Counter(member.ask(order="count")) for member in cluster), Counter())

    leader, before = leader_of(cluster), so_far()
    runs = len(drive(cluster, leader, STEPS, 32, 2 * LOADED_SECONDS)["latencies"])
    return {f"per run, all 3 nodes: {key}": n / runs for key, n in (so_far() - before).items()}


def simulator(code: Path) -> Figures:
    output, _ = spawn([sys.executable, __file__, "--simulate"], code).communicate()
    return json.loads(output)


def simulate_here() -> None:
    """Print the speed of the flowactor that this process has imported."""
    from bench_simulation import APP, Depth, Scenario, runs, simulate, writes

    if hasattr(os, "sched_setaffinity"):
        os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})
    figures = {}
    for depth, seconds in ((Depth.CORE, 12), (Depth.NODE, 5)):
        scenario = Scenario(app=APP, acts=writes(100, seconds) + runs(20, seconds), seconds=seconds)
        begun = time.process_time()
        assert simulate(scenario, depth).failure is None
        speed = seconds / (time.process_time() - begun)
        figures[f"simulator, {depth.value} depth: virtual s per CPU s"] = speed
    print(json.dumps(figures))


PARTS: dict[str, tuple[int, Callable[[Any], Figures]]] = {
    "commits": (3, partial(commits, 256)),
    "overload": (3, partial(commits, 1024)),
    "latency": (3, partial(commits, 1)),
    "idle": (3, idle),
    "counts": (3, counts),
    "simulator": (0, simulator),
}
"""What can be measured, in this order, with the size of its cluster."""
ROUNDS_MAX = {"idle": 1, "counts": 1, "simulator": 7}


def alternate(measure: Callable[[Any], Figures], pair: list[Any], rounds: int) -> Iterator[Line]:
    found: tuple[list[Figures], list[Figures]] = ([], [])
    for number in range(rounds):
        sides = (number % 2, 1 - number % 2)
        # Simulators share one core at the same time, so that its changing speed hits both.
        with ThreadPoolExecutor(2 if measure is simulator else 1) as pool:
            measured = pool.map(measure, [pair[side] for side in sides])
        for side, figures in zip(sides, measured, strict=True):
            found[side].append(figures)
    for name in found[0][0]:
        before, now = ([figures.get(name, 0.0) for figures in side] for side in found)
        ratios = [new / old for old, new in zip(before, now, strict=True)]
        yield Line(name, *map(statistics.median, (before, now, ratios)))


def compare(before: Path, chosen: argparse.Namespace) -> Iterator[Line]:
    pairs: dict[int, list[Any]] = {0: [before, ROOT]}
    with ExitStack() as stack:
        for name in filter(chosen.only.__contains__, PARTS):
            progress(f"{name} ...")
            size, measure = PARTS[name]
            if size not in pairs:
                extra = [APART] * chosen.apart
                pairs[size] = [
                    stack.enter_context(members(__file__, size, extra, before)),
                    stack.enter_context(members(__file__, size, extra, ROOT)),
                ]
                for cluster in pairs[size]:
                    drive(cluster, leader_of(cluster), STEPS, 8, ROUND_SECONDS)
            yield from alternate(
                measure, pairs[size], min(chosen.rounds, ROUNDS_MAX.get(name, chosen.rounds))
            )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="a commit, or the folder of another checkout")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=list(PARTS))
    parser.add_argument("--rounds", type=int, default=9)
    parser.add_argument(APART, action="store_true", help="nodes as under `flowactor node`")
    parser.add_argument("--json", action="store_true", help="one JSON object instead of a table")
    chosen = parser.parse_args()
    bare = {line.name: round(line.p50_ms * 1000, 1) for line in bare_limits(0.2)}
    with checkout(chosen.commit) as before:
        lines = list(compare(before, chosen))
    has_pgo = "--enable-optimizations" in (sysconfig.get_config_var("CONFIG_ARGS") or "")
    build = f"CPython {sys.version}, {'with' if has_pgo else 'without'} PGO"
    if chosen.json:
        facts = {"machine": machine(), "versions": versions(), "build": build, "bare_us": bare}
        print(json.dumps(facts | {"rows": list(map(attrs.asdict, lines))}))
        return
    table = Table("", box=None)
    for heading in (chosen.commit, "working tree", "ratio"):
        table.add_column(heading, justify="right")
    for line in lines:
        figures = (line.before, line.now, line.ratio)
        table.add_row(line.name, *(f"{each:,.{0 if each >= 100 else 2}f}" for each in figures))
    Console(width=None if sys.stdout.isatty() else 140).print(table)
    print(build, *(f"{name} {us} us" for name, us in bare.items()), sep="; ")


async def cpu(_node: fa.Node, _order: dict[str, Any]) -> dict[str, Any]:
    return {"seconds": time.process_time()}


async def write_state(node: fa.Node, _order: dict[str, Any]) -> dict[str, Any]:
    async def written(_: object = None) -> None:
        target = node.group.applied
        while node.group.state.applied_index < target:
            await node.group.next_flush()

    # In the event loop of the node, which the first release shares with the program.
    in_node = getattr(getattr(node.client, "_sender", None), "run", None)
    await (written() if in_node is None else in_node(written))
    return {}


if __name__ == "__main__":
    if "--member" in sys.argv:
        logging.getLogger("flowactor").setLevel(logging.ERROR)  # links are down at start and end
        orders = {"write": write, "run": run_chains, "cpu": cpu, "count": count}
        orders["flush"] = write_state
        member_main(fa.App([Chain]), orders, **({"embedded": False} if APART in sys.argv else {}))
    elif "--simulate" in sys.argv:
        simulate_here()
    else:
        main()
