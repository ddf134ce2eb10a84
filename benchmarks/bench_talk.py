"""Children, updates, actors, promises and streams, beside a bare step on the same nodes.

The cluster has two groups. The last column is the time of one operation in bare steps, with as many
callers. A child has no step of its own. A promise is answered by a client that reads its token from
a stream. For operations inside a run, latencies are those of the run divided by their number.

    python benchmarks/bench_talk.py [--quick]
"""

import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import count, islice
from typing import Any

import attrs
import trio
from apps.chains import Chain
from support.common import (
    Member,
    Row,
    leader_of,
    measured_cpu,
    members,
    options,
    progress,
    report,
    row,
)
from support.member import member_main, timed_loop

import flowactor as fa
from flowactor.identity import slot_of

IN_A_RUN = 20
TOKENS = 1000
ACTORS = 1000
CONCURRENCY = (1, 32)
NUMBERS = count()

tokens = fa.Stream("tokens", str)


@fa.workflow
class Child:
    async def run(self) -> int:
        return 1


@fa.workflow
class Parent:
    async def run(self, ids: list[str]) -> int:
        return sum([await fa.execute_child(Child.run, id=each) for each in ids])


@fa.actor
@dataclass
class Counter:
    key: str
    total: int = 0

    @fa.update
    def add(self) -> int:
        self.total += 1
        return self.total


@fa.workflow
class Tally:
    def __init__(self) -> None:
        self.total = 0

    async def run(self) -> None:
        await fa.sleep_forever()

    @fa.update
    def add(self, amount: int) -> int:
        self.total += amount
        return self.total

    @add.validator
    def _(self, amount: int) -> None:
        if amount < 0:
            raise ValueError("negative")


@fa.workflow
class Asking:
    async def run(self) -> None:
        for _ in range(IN_A_RUN):
            answer = fa.promise(int)
            tokens.send(answer.token)
            await answer.wait()


@fa.step
async def talk() -> None:
    for _ in range(TOKENS):
        tokens.send("token ")
        await trio.lowlevel.checkpoint()


def ids_in(node: fa.Node, group: int, wanted: int = 1) -> list[str]:
    """New workflow ids that this group serves."""
    slots, ids = node.controller.topology.slots, map(str, NUMBERS)
    return list(islice((each for each in ids if slots[slot_of(each)] == group), wanted))


async def steps(node: fa.Node) -> None:
    assert await node.client.execute(Chain.run, IN_A_RUN, id=ids_in(node, 1)[0]) == IN_A_RUN


async def children(group: int, node: fa.Node) -> None:
    ids = ids_in(node, group, IN_A_RUN)
    assert await node.client.execute(Parent.run, ids, id=ids_in(node, 1)[0]) == IN_A_RUN


async def actor_update(keys: int, node: fa.Node) -> None:
    assert await node.client.get_actor(Counter, str(next(NUMBERS) % keys)).update(Counter.add)


async def run_update(node: fa.Node) -> None:
    assert await node.client.get_handle("tally").update(Tally.add, 1)


async def promises(node: fa.Node) -> None:
    run = await node.client.start(Asking.run, id=ids_in(node, 1)[0])
    assert (
        sum([await node.client.resolve(each, 1) async for each in run.stream(tokens)]) == IN_A_RUN
    )


async def stream(node: fa.Node) -> None:
    run = await node.client.start(talk.run, id=ids_in(node, 1)[0])
    assert len([each async for each in run.stream(tokens)]) == TOKENS


CASES: dict[str, tuple[Callable[[fa.Node], Awaitable[None]], int]] = {
    "bare step": (steps, IN_A_RUN),
    "child, same group": (partial(children, 1), IN_A_RUN),
    "child, other group": (partial(children, 2), IN_A_RUN),
    "update, one actor": (partial(actor_update, 1), 1),
    f"update, {ACTORS:,} actors": (partial(actor_update, ACTORS), 1),
    "validated update of a run": (run_update, 1),
    "promise": (promises, IN_A_RUN),
    "stream token": (stream, TOKENS),
}
"""What one call does, and how many operations that is."""


async def prepare(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    """Make the second group and the actors, and warm up."""
    await node.client.cluster.create(range(1, order["size"] + 1))
    for _ in range(600):
        topology = node.controller.topology
        if 2 * topology.slots.count(2) == len(topology.slots) and not topology.moves:
            break
        await trio.sleep(0.1)
    else:
        raise TimeoutError("the slots did not move")
    await node.client.start(Tally.run, id="tally")
    for _ in range(ACTORS // 50):
        async with trio.open_nursery() as nursery:
            for _ in range(50):
                nursery.start_soon(actor_update, ACTORS, node)
    for call, _ in CASES.values():
        await call(node)
    return {}


async def run_case(node: fa.Node, order: dict[str, Any]) -> dict[str, Any]:
    async def commits() -> int:
        return sum(each.commit_index for each in (await node.client.status()).groups if each.group)

    await trio.sleep(0.2)  # the last commits of the case before
    (call, _), before = CASES[order["case"]], await commits()
    answer = await timed_loop(order["load"], order["seconds"], lambda _: call(node))
    return answer | {"commits": await commits() - before}


@attrs.frozen
class TalkRow(Row):
    commits_per_op: float = 0.0


def measure(cluster: list[Member], driver: Member, case: str, load: int, seconds: float) -> TalkRow:
    ask = partial(driver.ask, order="run", case=case, load=load, seconds=seconds)
    (answer, cpu), (_, each) = measured_cpu(cluster, ask), CASES[case]
    latencies = [latency / each for latency in answer["latencies"]] * each
    name = f"{'one node' if len(cluster) == 1 else 'three nodes'}: {case}"
    line = row(name, load, latencies, answer["elapsed"], cpu)
    return TalkRow(**attrs.asdict(line), commits_per_op=answer["commits"] / len(latencies))


def main() -> None:
    chosen = options(__doc__ or "")
    rows: list[TalkRow] = []
    for size in (1,) if chosen.quick else (1, 3):
        with members(__file__, size) as cluster:
            driver = leader_of(cluster)
            driver.ask(order="prepare", size=size)
            for load in CONCURRENCY:
                progress(f"{size} nodes, {load} at once ...")
                seconds = 0.7 if chosen.quick else 3.0
                found = [measure(cluster, driver, case, load, seconds) for case in CASES]
                step = found[0].per_second
                rows += [attrs.evolve(each, ratio=step / each.per_second) for each in found]
    rows = [attrs.evolve(r, name=f"{r.name} ({r.commits_per_op:.2f} commits)") for r in rows]
    report("Messages", "callers", rows, "x bare step")


if __name__ == "__main__":
    if "--member" in sys.argv:
        app = fa.App([Chain, Child, Parent, Counter, Tally, Asking, talk])
        member_main(app, {"prepare": prepare, "run": run_case})
    else:
        main()
