"""A simulated cluster of a given shape, without faults."""

from collections.abc import Callable, Sequence
from itertools import count
from pathlib import Path
from typing import Final

import trio

import flowactor as fa
from flowactor.identity import GroupId, NodeId, Slot, slot_of
from flowactor.limits import SLOTS
from flowactor.node_config import Core
from flowactor.placement.operations import ChangeSettings, CreateGroup
from flowactor.placement.state import Topology
from flowactor.simulation.disk.device import Device
from flowactor.simulation.disk.disk import SimulatedDisk
from flowactor.simulation.network.addresses import address_of
from flowactor.simulation.network.frame_transport import FrameTransport
from flowactor.simulation.network.network import Network
from flowactor.simulation.runtime.clock import NodeClock
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.running import Runtime
from simulations.scale.counting import Census
from simulations.scale.model import Shape

FIRST_GROUP: Final = GroupId(1)
PATIENCE_SECONDS: Final = 600.0
GLANCE_SECONDS: Final = 0.1
STRIDE: Final = 7
"""Distance between the nodes of a group. Must not divide the number of nodes."""
SLOTS_EACH: Final = 8
"""Slots of each group but the first, which keeps the rest. Enough to find names for each group."""


@fa.workflow
class Waits:
    """Never ends."""

    async def run(self) -> None:
        await fa.wait_condition(lambda: False)


APP: Final = fa.App([Waits])


class Fleet:
    """Production nodes on a simulated network and disks, with counters.

    Args:
        runtime: runtime of the simulation.
        nursery: runs the nodes.
        shape: the cluster's size. The first nodes found it, as many as a group has replicas.
    """

    def __init__(self, runtime: Runtime, nursery: trio.Nursery, shape: Shape) -> None:
        self.shape: Final = shape
        self.census: Final = Census()
        self._runtime: Final = runtime
        self._nursery: Final = nursery
        self._network: Final = Network(
            runtime.time,
            runtime.random("network"),
            nodes=shape.nodes,
            on_arrival=self.census.arrived,
        )
        self._nodes: Final[dict[int, fa.Node]] = {}

    @property
    def client(self) -> fa.Client:
        """The client in the process of node 1."""
        return self._nodes[1].client

    @property
    def topology(self) -> Topology:
        """The topology as node 1 knows it."""
        return self._nodes[1].controller.topology

    def leader(self, group: GroupId) -> fa.Node:
        """The node that leads this group."""
        return next(
            node for node in self._nodes.values() if (at := node.groups.get(group)) and at.is_leader
        )

    @property
    def management_index(self) -> int:
        """The length of the management group's log."""
        return self._nodes[1]._replicas.management.applied  # noqa: SLF001

    def pairs(self) -> set[frozenset[NodeId]]:
        """Pairs of nodes of which one leads a group with the other as a member."""
        leads = [
            (node.node_id, replica.group.status.configuration.members)
            for node in self._nodes.values()
            for replica in node._replicas.replicas.values()  # noqa: SLF001
            if replica.group.is_leader
        ]
        return {
            frozenset((leader, member))
            for leader, members in leads
            for member in members
            if member != leader
        }

    def name_in(self, group: GroupId, number: int = 0) -> str:
        """A name in a slot of this group, different for each number."""
        names = (f"name {number} {attempt}" for attempt in count())
        return next(name for name in names if self.topology.slots[slot_of(name)] == group)

    # -- set-up -----------------------------------------------------------------------------------

    async def grow(self) -> None:
        """Start all nodes, create the groups and distribute the slots."""
        shape = self.shape
        for number in range(1, shape.replicas + 1):
            self._start(number, ())
        await self._until(lambda: len(self._nodes) == shape.replicas)
        await self._until(lambda: len(self._present()) == shape.replicas)
        if shape.cores > 1:
            await self._add_cores()
            return
        await self.client.manage(ChangeSettings((("automatic", 0), ("balanced", 0))))
        for number in range(shape.replicas + 1, shape.nodes + 1):
            self._start(number, (1 + number % shape.replicas,))
        await self._until(lambda: len(self._present()) == shape.nodes)
        for group in range(1, shape.groups):
            await self.client.manage(CreateGroup(self._members(group)))
        await self._until(self._has_grown)
        for group in range(1, shape.groups):
            slots = (Slot(SLOTS_EACH * group + number) for number in range(SLOTS_EACH))
            await self.client.cluster.move(slots, group + 1)
        await self._until(lambda: not self.topology.moves)

    async def _add_cores(self) -> None:
        """Start the further processes of all machines at once, as their supervisors do."""
        shape = self.shape
        for number in range(shape.replicas + 1, shape.nodes + 1):
            core, machine = divmod(number - 1, shape.replicas)
            self._start(number, (1 + machine,), Core(core, shape.cores))
        await self._until(lambda: len(self._present()) == shape.nodes)
        await self._until(self._is_balanced)

    def _is_balanced(self) -> bool:
        topology = self.topology
        groups, counts = topology.groups.values(), topology.slot_counts()
        return not topology.moves and all(
            topology.actual_members(group).voters == group.members
            and counts[group.id] >= SLOTS // len(groups)
            for group in groups
        )

    def _members(self, group: int) -> tuple[NodeId, ...]:
        """Choose the nodes of a group: equal load for each node, different groups if possible."""
        replicas, nodes = self.shape.replicas, self.shape.nodes
        first = group * replicas
        offsets = (first + STRIDE * number for number in range(replicas))
        return tuple(sorted(NodeId(1 + offset % nodes) for offset in offsets))

    def _present(self) -> list[NodeId]:
        nodes = self.topology.nodes_in_order()
        return [node.id for node in nodes if node.is_available and node.incarnation]

    def _has_grown(self) -> bool:
        topology = self.topology
        reports = [topology.reports.get(group) for group in topology.groups]
        voters = [len(report.configuration.voters) for report in reports if report is not None]
        return voters == [self.shape.replicas] * self.shape.groups

    async def _until(self, condition: Callable[[], bool]) -> None:
        with trio.fail_after(PATIENCE_SECONDS):
            while not condition():  # noqa: ASYNC110  # polling costs nothing in virtual time
                await trio.sleep(GLANCE_SECONDS)

    # -- nodes ------------------------------------------------------------------------------------

    def _start(self, number: int, seeds: Sequence[int], core: Core | None = None) -> None:
        with self._runtime.processes.of(number):
            self._nursery.start_soon(self._live, number, seeds, core, name=f"node {number}")

    async def _live(self, number: int, seeds: Sequence[int], core: Core | None) -> None:
        runtime = self._runtime
        clock, where = NodeClock(runtime.time), f"disk {number}"
        device = self.census.device(Device(runtime.random(where)))
        config = fa.NodeConfig(
            data=Path(f"node-{number}"),
            listen=address_of(number),
            peers=() if seeds else tuple(map(address_of, range(1, self.shape.replicas + 1))),
            join=tuple(map(address_of, seeds)),
            insecure=True,
            drain=0,
            core=core,
        )
        world = fa.World(
            clock=clock,
            entropy=SeededEntropy(runtime.random(f"entropy {number}")),
            transport=FrameTransport(self._network.host(number)),
            disk=lambda _: SimulatedDisk(device, runtime.time, clock, where),
            watch=self.census.watch,
        )
        async with fa.Node(APP, config, world) as self._nodes[number]:
            await trio.sleep_forever()
