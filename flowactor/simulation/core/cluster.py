"""A cluster at core depth: machines with clocks and disks, and the node processes on them.

A ``Reshape`` is a scheduled change of the group's voters.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from functools import partial
from typing import Final

from attrs import asdict

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import NodeId
from flowactor.limits import NANOSECONDS
from flowactor.protocol.peer_messages import GroupMessage, Heartbeat
from flowactor.protocol.validation import Serve
from flowactor.raft import Configuration
from flowactor.simulation.changes import Change, Reshape
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.checks.consensus.flow_control import Windows
from flowactor.simulation.core.cluster_context import ClusterContext
from flowactor.simulation.core.heap import Heap
from flowactor.simulation.core.host import MEMORY_BYTES, CoreHost
from flowactor.simulation.core.network import CoreNetwork
from flowactor.simulation.core.node_process import (
    NodeProcess,
)
from flowactor.simulation.core.snapshots import SnapshotStore
from flowactor.simulation.core.step_tasks import StepTasks
from flowactor.simulation.core.workers import CorePools
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.generate.limits import draw_compaction, draw_pace
from flowactor.simulation.machines import Machines
from flowactor.simulation.runtime.random_streams import stream
from flowactor.simulation.trace import Kind
from flowactor.simulation.world import World
from flowactor.workflow import App

START_NS: Final = 100_000_000
RESHAPE_NS: Final = 20_000_000
"""Interval at which leaders are asked to take the next step of a voter change."""
RESTART_NS: Final = NANOSECONDS
"""Delay before a supervisor restarts a process that ended by itself."""


class CoreCluster(Machines[CoreHost]):
    """All machines of a cluster, as targets of faults.

    Args:
        app: the workflows that every node serves.
        nodes: number of nodes.
        seed: decides delays and timeouts.
        heap: virtual time.
        checkers: all checkers of the run.
        bodies: runs step bodies.
        world: the outside world.
        windows: flow-control limits of all Raft cores.
        level_of: (node, number of the process) -> highest level that its version supports.
        idle_runs, waiting_runs, late_code, warm_seconds, direct_messages: see ``Scenario``.
        pools: connects the nodes with the workers, if the app needs any.
    """

    def __init__(
        self,
        app: App,
        nodes: int,
        seed: int,
        heap: Heap,
        checkers: Checkers,
        bodies: StepTasks,
        world: World,
        windows: Windows,
        level_of: Callable[[int, int], int],
        idle_runs: int | None,
        waiting_runs: int | None,
        late_code: bool,
        warm_seconds: float,
        direct_messages: int,
        pools: CorePools | None = None,
    ) -> None:
        numbers = range(1, nodes + 1)
        snapshots = SnapshotStore()
        compaction = draw_compaction(stream(seed, "compaction"))
        cache_bytes_max = min(windows.cache_bytes_max, compaction.cache_bytes_max)
        machines = {
            node: CoreHost(node, heap, seed, snapshots, partial(self._stop_for_disk, node))
            for node in numbers
        }
        network = CoreNetwork(numbers, heap, stream(seed, "network"), checkers.trace, self._deliver)
        super().__init__(machines, network, checkers, draw_pace(stream(seed, "pace")))
        self._network: Final = network
        self._level_of: Final = level_of
        self._seed: Final = seed
        self._heap: Final = heap
        # The number of messages that were handled by processes that have since died.
        self._handled = 0
        # The changes of voters that have begun and not ended.
        self._shapes: Final[list[Reshape]] = []
        # True once a change has asked to remove nodes from the group. Healing adds them again.
        self._left_alone = False
        # Everything that the processes of all nodes share.
        self._habitat: Final = ClusterContext(
            app=app,
            voters=tuple(map(NodeId, numbers)),
            heap=heap,
            checkers=checkers,
            bodies=bodies,
            world=world,
            send=network.send,
            server_of=self._server_of,
            limits=asdict(windows) | {"cache_bytes_max": cache_bytes_max},
            compaction=compaction,
            pace=lambda: self.pace,
            level=self._common_level,
            exited=self._exited,
            idle_runs=idle_runs,
            waiting_runs=waiting_runs,
            late_code=late_code,
            warm_seconds=warm_seconds,
            direct_messages=direct_messages,
            pools=pools,
        )

    def _common_level(self) -> int:
        """The highest level that all nodes support, as reported at their last start."""
        # A node that has not started yet counts with the level of its first process.
        return min(self._level_of(node, m.lives or 1) for node, m in self.machines.items())

    def _server_of(self, node: int) -> Serve | None:
        return next((life.serve for life in self._lives if life.node == node), None)

    # -- queries ----------------------------------------------------------------------------------

    @property
    def handled(self) -> int:
        """Number of messages that all actors have handled so far."""
        return self._handled + sum(life.handled for life in self._lives)

    @property
    def _lives(self) -> list[NodeProcess]:
        """The existing processes, running or paused, by node number."""
        return [machine.life for machine in self.machines.values() if machine.life is not None]

    def groups(self) -> Mapping[int, ExecutionGroup]:
        """See ``FaultTarget``."""
        return {int(life.node): life.group for life in self._lives if not life.paused}

    # -- changes ----------------------------------------------------------------------------------

    def change(self, change: Change) -> None:
        """See ``Machines``."""
        assert isinstance(change, Reshape), "any other is refused before the run begins"
        self._shapes.append(change)
        self._left_alone |= change.alone
        self._reshape(change)

    def change_over(self, change: Change) -> None:
        """See ``Machines``. An unfinished change may still be committed."""
        assert isinstance(change, Reshape), "any other is refused before the run begins"
        self._shapes.remove(change)

    def _reshape(self, change: Reshape) -> None:
        """Keep asking the leaders to work on this change until it is over."""
        if change in self._shapes:
            self._ask_leaders(change)
            self._heap.post(self._heap.now_ns + RESHAPE_NS, self._reshape, change)

    def _ask_leaders(self, change: Reshape | None) -> None:
        """Let every leader take the next step of the change. Without one, leaders add missing nodes
        as learners.
        """
        everyone = tuple(map(NodeId, self.machines))
        for life in self._lives:
            if not life.group.is_leader or life.paused:
                continue
            present = life.group.progress().configuration
            # A change to the present voters only adds the missing learners. Its time is not used.
            step = change or Reshape(present.voters, at=0.0)
            wanted = next_shape(step, present, everyone)
            if wanted is not None:
                life.group.change_members(wanted)
                life.touched = True

    def heal(self, nodes: Collection[int]) -> None:
        """See ``FaultTarget``. Nodes that were removed from the group are added again."""
        super().heal(nodes)
        self._let_in()

    def _let_in(self) -> None:
        """Keep asking the leaders to add removed nodes as learners, until the simulation ends."""
        if self._left_alone:
            self._ask_leaders(None)
            self._heap.post(self._heap.now_ns + RESHAPE_NS, self._let_in)

    @property
    def _strangers(self) -> list[int]:
        """The nodes that are not members of the group."""
        members = self._checkers.consensus.members.members
        return [node for node in self.machines if node not in members]

    def unsettled(self) -> CheckFailed | None:
        """See ``RecoveringCluster``."""
        if strangers := self._strangers:
            return CheckFailed("I35", f"node {strangers[0]} was not added to the group again")
        return super().unsettled()

    # -- events -----------------------------------------------------------------------------------

    def _deliver(self, sender: int, receiver: int, envelope: GroupMessage | Heartbeat) -> bool:
        """Pass a message to the receiver's process. Return False if the node is down."""
        life = self.machines[receiver].life
        if life is not None:
            # Messages of an earlier process are lost with it, so this is from the current one.
            source = self.machines[sender]
            life.meet(sender, source.lives, source.clock.now_ns())
            if not isinstance(envelope, Heartbeat):
                life.group.receive(NodeId(sender), envelope)
            else:
                life.hear(NodeId(sender), envelope)
            life.touched = True
        return life is not None

    def settle(self) -> None:
        """Let every node process its pending messages."""
        for machine in self.machines.values():
            life = machine.life
            if life is not None and life.touched:
                life.settle()

    # -- processes --------------------------------------------------------------------------------

    def open(self) -> None:
        """See ``SimulatedNodes``. Random start times keep the nodes from ticking in step."""
        rng = stream(self._seed, "starts")
        for node in self.machines:
            self._heap.post(int(rng.random() * START_NS), self.start, node)
        if self.fleet is not None:
            self.fleet.open()

    def start(self, node: int) -> None:
        """Start a process unless the node is up, held down or lost. A damaged disk is discovered
        here, and makes the machine lost for good.
        """
        machine = self.machines[node]
        if machine.life is not None or machine.lost or machine.down_reasons:
            return
        if machine.disk.damaged:
            machine.lost = True
            self._checkers.coverage["damage found"] += 1
            self._checkers.write(node, Kind.STOPPED, "its log is damaged")
            return
        machine.lives += 1
        rng = stream(self._seed, f"life {node}.{machine.lives}")
        supported_level = self._level_of(node, machine.lives)
        machine.life = NodeProcess(
            node,
            machine.lives,
            self._habitat,
            rng,
            supported_level,
            clock=machine.clock,
            disk=machine.disk,
            states=machine.states,
            memory=machine.memory,
        )

    def kill(self, node: int, why: str, *, power_cut: bool = False) -> None:
        """See ``Machines``. Everything that counts as written here also survives a power cut."""
        machine = self.machines[node]
        life = machine.life
        machine.life = None
        if life is None:
            return
        self._handled += life.handled
        self._checkers.died(node)
        self._checkers.write(node, Kind.STOPPED, why)
        # ``memory`` stands for a mapped file, which survives a kill but not a power cut. Copy it
        # before ``die``, so that the dying process's cleanup cannot change it.
        machine.memory = bytearray(MEMORY_BYTES) if power_cut else machine.memory[:]
        life.die()
        if self._habitat.pools is not None:
            self._habitat.pools.kill(node, power_cut=power_cut)
        self._network.drop(node)
        machine.disk.crash()
        machine.states.crash()

    def _stop_for_disk(self, node: int) -> None:
        """End a process whose sync failed, and restart it a little later."""
        self._checkers.coverage["sync failed"] += 1
        self.kill(node, "a sync failed")
        self._heap.post(self._heap.now_ns + RESTART_NS, self.start, node)

    def _exited(self, node: int) -> None:
        """A step ended its process. Restart it a little later."""
        self.kill(node, "a step ended it")
        self._heap.post(self._heap.now_ns + RESTART_NS, self.start, node)

    def pause(self, node: int) -> None:
        """See ``Machines``."""
        life = self.machines[node].life
        if life is not None and not life.paused:
            life.pause()
            if self._habitat.pools is not None:
                self._habitat.pools.pause(node)
            self._checkers.quiet.paused(node)

    def resume(self, node: int) -> None:
        """See ``Machines``."""
        life = self.machines[node].life
        if life is not None and life.paused:
            life.resume()
            if self._habitat.pools is not None:
                self._habitat.pools.resume(node)
            self._checkers.quiet.resumed(node)

    def replace_disk(self, node: int) -> None:
        """See ``Machines``. Does nothing: the machine is lost, and its disk is never read again."""


def next_shape(
    change: Reshape, present: Configuration, everyone: tuple[NodeId, ...]
) -> Configuration | None:
    """The next configuration on the way to the wanted voters; None if the group has reached them.

    New members join as learners first. Then one voter changes at a time, or all with ``at_once``.
    """
    wanted, voters = set(map(NodeId, change.voters)), set(present.voters)
    # With ``alone``, the other nodes leave the group. Otherwise they stay as learners.
    members = wanted if change.alone else set(everyone)
    if newcomers := members.difference(present.members):  # add as learners, so they catch up
        return _with_learners(present.voters, {*present.learners, *newcomers})
    if voters == wanted:
        final = _with_learners(voters, members - voters)
        return None if final.members == present.members else final
    if change.at_once:
        voters = wanted
    elif missing_voters := wanted - voters:  # add all missing voters before removing any
        voters.add(min(missing_voters))
    else:
        voters.remove(min(voters - wanted))
    return _with_learners(voters, members - voters)


def _with_learners(voters: Iterable[NodeId], learners: Iterable[NodeId]) -> Configuration:
    return Configuration(tuple(sorted(voters)), tuple(sorted(learners)))
