"""``python -m simulations.aging``: replaces the nodes of a busy cluster thousands of times, and
checks that the cluster does not grow with its age. Exits with 1 if it does.

Each replacement follows the manual: a node with an empty disk joins, and then an old one leaves.
Node 1 stays throughout, so it shows what a long-lived process accumulates. The newest node shows
what a fresh process inherits. The logs are compacted early, so that they reach their usual size.
"""

import argparse
import gc
import sys
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Final

import trio
from attrs import frozen

import flowactor as fa
from flowactor.cluster.group.compaction import Compaction
from flowactor.codec.records import encode_plain
from flowactor.machine.clients.sessions import Sessions
from flowactor.simulation.disk.device import Device
from flowactor.simulation.disk.disk import SimulatedDisk
from flowactor.simulation.network.addresses import address_of
from flowactor.simulation.network.frame_transport import FrameTransport
from flowactor.simulation.network.network import Network
from flowactor.simulation.runtime.clock import NodeClock
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.running import Runtime, simulate
from flowactor.storage import VERSIONS_FILE

FOUNDERS: Final = 3
PATIENCE_SECONDS: Final = 60
MEASURED_SECONDS: Final = 30
RECORD_BYTES_MAX: Final = 120
"""What the stored state may keep of each departed node."""
COLLECTED_EVERY: Final = 25
DRIFT: Final = 1.15
"""By how much a cost may differ between two ages and still count as level."""
COMPACTION: Final = Compaction(entries_max=100, trailing_entries=10, cache_bytes_max=0)
_CONTAINERS: Final = (dict, list, set, frozenset, tuple, deque, str, bytes, int)


@fa.step
async def work() -> None:
    await trio.sleep(0.1)


@fa.workflow
async def job() -> None:
    await work()


@fa.workflow
async def alert(failed: fa.FailedRun) -> None:
    pass


JOBS: Final = fa.Queue("jobs", concurrency=2)
APP: Final = fa.App(
    [job], queues=[JOBS], on_failure=alert, retention=fa.Retention(completed=1, failed=1)
)
"""Each node reports its workflows, its queue, its failure handler and its retention."""


@frozen
class Costs:
    """The costs of the cluster after some replacements.

    Attributes:
        message_bytes: what the nodes send in a second, while no node is being replaced.
        oldest_memory_bytes, newest_memory_bytes: the engine's objects in two nodes.
        versions_bytes: the file with the versions of data directories, on the newest node.
        node_rows_bytes: the rows that mention nodes, in all groups of the newest node.
    """

    replacements: int
    jobs: int
    message_bytes: int
    oldest_memory_bytes: int
    newest_memory_bytes: int
    versions_bytes: int
    node_rows_bytes: int


Report = Callable[[Costs], None]


class AgingCluster:
    """Three production nodes on a simulated network and disks."""

    def __init__(self, runtime: Runtime, nursery: trio.Nursery, replacements: int) -> None:
        self._runtime: Final = runtime
        self._nursery: Final = nursery
        self._network: Final = Network(
            runtime.time,
            runtime.random("network"),
            nodes=FOUNDERS + replacements,
            on_arrival=self._arrived,
        )
        self._nodes: Final[dict[int, fa.Node]] = {}
        self._devices: Final[dict[int, Device]] = {}
        self._stops: Final[dict[int, trio.Event]] = {}
        self._sent_bytes = 0
        self._jobs = 0

    def _arrived(self, _sender: int, _receiver: int, size: int, _connection: int) -> None:
        self._sent_bytes += size

    async def found(self) -> None:
        """Start the founders, and a client that keeps them busy."""
        for number in range(1, FOUNDERS + 1):
            self._start(number)
        await self._until_nodes(FOUNDERS)
        self._nursery.start_soon(self._keep_busy)

    async def replace(self) -> None:
        """Add a node, and let the oldest node but node 1 leave."""
        self._start(max(self._nodes) + 1)
        await self._until_nodes(FOUNDERS + 1)
        self._stops.pop(sorted(self._nodes)[1]).set()
        await self._until_nodes(FOUNDERS)
        if self._nodes[1].controller.topology.last_move:
            raise AssertionError("replacing a node has moved hash slots")

    async def measure(self) -> Costs:
        """Let the cluster work for a while, and return its costs."""
        await trio.sleep(5)
        before = self._sent_bytes
        await trio.sleep(MEASURED_SECONDS)
        newest = max(self._nodes)
        return Costs(
            replacements=newest - FOUNDERS,
            jobs=self._jobs,
            message_bytes=(self._sent_bytes - before) // MEASURED_SECONDS,
            oldest_memory_bytes=memory_bytes(self._nodes[1]),
            newest_memory_bytes=memory_bytes(self._nodes[newest]),
            versions_bytes=_versions_bytes(self._devices[newest]),
            node_rows_bytes=_node_rows_bytes(self._nodes[newest]),
        )

    async def _keep_busy(self) -> None:
        while True:
            await self._nodes[1].client.execute(job, queue=JOBS)
            self._jobs += 1
            await trio.sleep(0.5)

    async def _until_nodes(self, count: int) -> None:
        def is_settled() -> bool:
            nodes = self._nodes[1].controller.topology.nodes.values() if 1 in self._nodes else ()
            return len(self._nodes) == sum(node.is_available for node in nodes) == count

        with trio.fail_after(PATIENCE_SECONDS):
            while not is_settled():  # noqa: ASYNC110  # polling costs nothing in virtual time
                await trio.sleep(0.1)

    def _start(self, number: int) -> None:
        self._stops[number] = trio.Event()
        with self._runtime.processes.of(number):
            self._nursery.start_soon(self._live, number, self._stops[number], name=f"node {number}")

    async def _live(self, number: int, stop: trio.Event) -> None:
        runtime = self._runtime
        clock, where = NodeClock(runtime.time), f"disk {number}"
        device = self._devices[number] = Device(runtime.random(where))
        is_founder = number <= FOUNDERS
        config = fa.NodeConfig(
            data=Path(f"node-{number}"),
            listen=address_of(number),
            peers=tuple(map(address_of, range(1, FOUNDERS + 1))) if is_founder else (),
            join=() if is_founder else (address_of(1),),
            insecure=True,
            drain=0,
            leave=True,
        )
        world = fa.World(
            clock=clock,
            entropy=SeededEntropy(runtime.random(f"entropy {number}")),
            transport=FrameTransport(self._network.host(number)),
            disk=lambda _: SimulatedDisk(device, runtime.time, clock, where),
            compaction=COMPACTION,
        )
        async with fa.Node(APP, config, world) as self._nodes[number]:
            await stop.wait()
        del self._nodes[number], self._devices[number]


def memory_bytes(node: fa.Node) -> int:
    """The size of the engine's objects that a node refers to, without those of the simulator.

    Client sessions are left out too. Each joining node opens one, which expires by itself, but the
    simulation replaces nodes much faster than that.
    """
    seen: dict[int, object] = {}
    waiting: list[object] = [node]
    while waiting:
        each = waiting.pop()
        module = type(each).__module__
        is_engine = module.startswith("flowactor.") and ".simulation." not in module
        if isinstance(each, Sessions):
            continue
        if id(each) not in seen and (is_engine or isinstance(each, _CONTAINERS)):
            seen[id(each)] = each
            waiting += gc.get_referents(each)
    return sum(map(sys.getsizeof, seen.values()))


def _versions_bytes(device: Device) -> int:
    return device.files[VERSIONS_FILE].content.index(b"\n")


def _node_rows_bytes(node: fa.Node) -> int:
    tables = {
        node._replicas.management.state: ("nodes", "node_labels", "execution_groups", "newcomers"),  # noqa: SLF001
        node.group.state: (
            "nodes",
            "node_fields",
            "apps",
            "retentions",
            "failure_handlers",
            "full_disks",
        ),
    }
    rows = (row for state, names in tables.items() for name in names for row in state.scan(name))
    return sum(len(encode_plain(row)) for row in rows)


def age(*replacements: int, seed: int = 1, report: Report = lambda _: None) -> list[Costs]:
    """Return the costs of one cluster after each of these numbers of replacements. ``report`` gets
    them as soon as they are known.
    """
    return simulate(partial(_age, replacements, report), seed=seed)


async def _age(ages: tuple[int, ...], report: Report, runtime: Runtime) -> list[Costs]:
    found: list[Costs] = []
    async with trio.open_nursery() as nursery:
        cluster = AgingCluster(runtime, nursery, max(ages))
        await cluster.found()
        for done in range(1, max(ages) + 1):
            await cluster.replace()
            if done % COLLECTED_EVERY == 0:
                gc.collect()  # a simulation turns the collector off, and departed nodes are large
            if done in ages:
                found.append(await cluster.measure())
                report(found[-1])
        nursery.cancel_scope.cancel()
    return found


def growths(young: Costs, old: Costs) -> Iterator[str]:
    """Describe each cost that has grown with the age of the cluster."""
    for name in ("message_bytes", "oldest_memory_bytes", "newest_memory_bytes", "versions_bytes"):
        before, after = getattr(young, name), getattr(old, name)
        if after > DRIFT * before:
            yield f"{name} has grown from {before:,} to {after:,}"
    each = (old.node_rows_bytes - young.node_rows_bytes) / (old.replacements - young.replacements)
    if each > RECORD_BYTES_MAX:
        yield f"the state keeps {each:.0f} bytes of each departed node"


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m simulations.aging", description=__doc__)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--replacements", type=int, default=2000)
    chosen = parser.parse_args()
    ages = sorted({max(1, chosen.replacements * part // 8) for part in range(1, 9)})
    found = age(*ages, seed=chosen.seed, report=partial(print, flush=True))
    wrong = [complaint for old in found[1:] for complaint in growths(found[0], old)]
    for complaint in wrong:
        print(complaint)
    return 1 if wrong else 0


if __name__ == "__main__":
    sys.exit(main())
