"""The ``Disaster`` fault: backups under faults, the loss of all disks, and a restore.

The original cluster first recovers and passes all its usual checks. Then its machines are gone. One
backup from the fault phase is restored onto a new machine, and two more join it.

``History`` records the applied entries and checks that a cut is consistent. It returns a
``Continuation``, which checks the restored cluster from that cut on.

A backup from the middle of a slot move is preferred. Only the checkers of messages and slots follow
the restored cluster, and it sees no faults.
"""

from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final, NoReturn

import trio

from flowactor.backups.manifest import Backup
from flowactor.backups.restore import restore_backup
from flowactor.client import connect
from flowactor.cluster.group.probe import AnyMachine, Probe
from flowactor.cluster.group.state_machine import ApplyResult
from flowactor.errors import FlowactorError
from flowactor.identity import GroupId, NodeId, RunId
from flowactor.machine import Machine
from flowactor.node import Node
from flowactor.node_config import NodeConfig
from flowactor.node_config import World as Surroundings
from flowactor.raft import Effects, Entry, Raft, RaftEvent, Restored, Snapshot
from flowactor.simulation.checks.features.backups import Continuation, History, check_keys
from flowactor.simulation.disk.device import Device
from flowactor.simulation.disk.disk import SimulatedDisk
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.faults import Disaster, end_of
from flowactor.simulation.network.addresses import address_of
from flowactor.simulation.nodes.cluster import NodeCluster, transport_of
from flowactor.simulation.nodes.node_process import SimulatedProcess
from flowactor.simulation.run_context import RunContext
from flowactor.simulation.runtime.clock import NodeClock
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.step_hosts import ProcessStepHost
from flowactor.simulation.trace import Kind
from flowactor.simulation.world import World, on_host
from flowactor.stores import MemoryStore
from flowactor.workflow.names import ALL_LABELS

OPERATOR: Final = 3000
"""The machine of the client that makes the backups."""
NEW_MACHINES: Final = (21, 22, 23)
"""The machines of the restored cluster."""
BACKUP_SECONDS: Final = 5.0
"""During the faults, a backup that takes longer is cancelled, and another node gets a turn."""
RESTORED_SECONDS_MIN: Final = 2.0
"""The restored cluster works for at least this long, so that short timers fire."""
LOOK_SECONDS: Final = 0.1


class DisasterDrill:
    """Carries out the ``Disaster`` faults of a scenario."""

    def __init__(self, runtime: Runtime, context: RunContext, cluster: NodeCluster) -> None:
        self._runtime: Final = runtime
        self._context: Final = context
        self._cluster: Final = cluster
        self._history: Final = History()
        self._store: Final = MemoryStore(now_ns=lambda: runtime.time.now_ns)
        self._rng: Final = runtime.random("backups")
        self._host: Final = cluster.network.host(OPERATOR)
        # The number of ``make_backups`` calls that are making backups now.
        self._clients = 0
        # Each successful backup, with the checker for a cluster that is restored from it.
        self._made: Final[list[tuple[Backup, Continuation]]] = []
        context.checkers.history = self._history

    async def make_backups(self, fault: Disaster) -> None:
        """Make one backup after another while the fault lasts, each through a random node."""
        await trio.sleep_until(fault.at)
        addresses = [address_of(node) for node in fault.through] or self._cluster.addresses
        self._clients += 1
        last = self._context.scenario.seconds
        while trio.current_time() < min(end_of(fault, last), last):
            with trio.move_on_after(BACKUP_SECONDS):
                if await self._make_backup([self._rng.choice(addresses)]):
                    self._context.coverage["backup made under faults"] += 1
            await trio.sleep(self._rng.uniform(0, fault.pause * 2))
        self._clients -= 1

    async def _make_backup(self, addresses: Sequence[str]) -> bool:
        """Make a backup and check its cut. Return False if it fails."""
        checkers = self._context.checkers
        before = dict(self._history.newest)
        try:
            async with connect(
                ",".join(addresses),
                transport=transport_of(self._host, sockets=self._context.scenario.sockets),
                entropy=SeededEntropy(self._rng),
            ) as client:
                backup = await client.backup(self._store)
        except FlowactorError as error:
            checkers.write(0, Kind.ANSWERED, OPERATOR, 1, f"backup: {type(error).__name__}")
            return False
        finally:
            if checkers.secrecy is not None:
                checkers.secrecy.search_backups(self._store)
        cut = {copy.group: copy.last_index for copy in backup.groups}
        checkers.write(0, Kind.ANSWERED, OPERATOR, 1, f"backup at {cut}")
        self._made.append((backup, self._history.check_cut(cut, before)))
        return True

    async def lose_all_and_restore(self) -> None:
        """Replace the recovered cluster with a restored one, and wait until that is idle too."""
        cluster = self._cluster
        scenario = self._context.scenario
        while self._clients:  # noqa: ASYNC110  # virtual time
            await trio.sleep(LOOK_SECONDS)
        if not self._made:
            # No backup succeeded during the faults. Demand one now, if the cluster is intact:
            # all machines must work again (``sound``), and all groups can commit (``is_able``).
            has_lost_machines = len(cluster.sound) < len(cluster.machines)
            if has_lost_machines or not all(map(cluster.is_able, cluster.replicas())):
                return
            with trio.move_on_after(scenario.healing_seconds):
                await self._make_backup(cluster.addresses)
        if not self._made:
            raise CheckFailed("backup", "no backup succeeds, although the cluster has recovered")
        cluster.close()
        amid_moves = [(made, checks) for made, checks in self._made if checks.is_moving]
        self._context.coverage["backup restored during a move"] += bool(amid_moves)
        backup, continuation = self._rng.choice(amid_moves or self._made)
        restored = _RestoredCluster(self._runtime, self._context, cluster, continuation)
        await restored.run(self._store, backup)
        self._context.coverage["backup restored"] += 1


class _RestoredCluster:
    """The cluster after the restore, which sees no faults."""

    def __init__(
        self, runtime: Runtime, context: RunContext, old: NodeCluster, checks: Continuation
    ) -> None:
        self._runtime: Final = runtime
        self._context: Final = context
        self._old: Final = old
        self._checks: Final = checks
        self._history: Final = History()
        self._world: Final = World(lambda *_: None)  # effects after the cut happen again
        self._clock: Final = NodeClock(runtime.time)
        self._nodes: Final[list[Node]] = []

    async def run(self, store: MemoryStore, backup: Backup) -> None:
        """Restore the backup, let the cluster grow, and check it."""
        runtime = self._runtime
        first = NEW_MACHINES[0]
        devices = {number: Device(runtime.random(f"disk {number}")) for number in NEW_MACHINES}
        for number, device in devices.items():
            self._old.watch_writes(number, device)
        disk = SimulatedDisk(devices[first], runtime.time, self._clock, "the restored disk")
        restore_backup(
            store,
            backup,
            disk,
            address=address_of(first),
            entropy=SeededEntropy(runtime.random("restore")),
            now_ns=self._clock.now_ns(),
        )
        disk.close()
        failure = None
        async with trio.open_nursery() as nursery:
            for number, device in devices.items():
                disk = SimulatedDisk(device, runtime.time, self._clock, f"disk of node {number}")
                life = SimulatedProcess(number, disk)
                rng = runtime.random(f"bodies {number}")
                # The lambda ignores the points at which an exhaustive search could inject a fault.
                step_host = ProcessStepHost(
                    life, self._world, runtime.time, rng, lambda *_: None, _cannot_exit
                )
                with runtime.processes.of(number), on_host(step_host):
                    nursery.start_soon(self._live, life, name=f"node {number}")
            failure = await self._wait_until_idle()
            nursery.cancel_scope.cancel()
        if failure is not None:
            problem = str(failure).removeprefix(f"{failure.checker}: ")
            raise CheckFailed(failure.checker, f"{_AFTER}, {problem}")

    async def _live(self, life: SimulatedProcess) -> None:
        number = life.number
        scenario = self._context.scenario
        keys = self._context.checkers.keys
        config = NodeConfig(
            data=Path(f"node-{number}"),
            listen=address_of(number),
            join=() if number == NEW_MACHINES[0] else (address_of(NEW_MACHINES[0]),),
            insecure=True,
            drain=0,
            compress=keys.compress,
            labels=(ALL_LABELS,),
        )
        surroundings = Surroundings(
            clock=self._clock,
            entropy=SeededEntropy(self._runtime.random(f"entropy {number}")),
            transport=transport_of(self._old.network.host(number), sockets=scenario.sockets),
            disk=lambda _: life.disk,
            watch=lambda _, group: _RestoredProbe(group, self),
            keys=keys.of(number),
        )
        try:
            async with Node(scenario.app, config, surroundings) as node:
                self._nodes.append(node)
                await trio.sleep_forever()
        except Exception as error:  # noqa: BLE001  # it ends the simulation
            self._runtime.fail(error)

    def look(self, group: GroupId, index: int, outcome: ApplyResult, machine: AnyMachine) -> None:
        """A node has applied an entry."""
        try:
            if entry := self._history.applied(group, index, outcome.notices, machine):
                self._checks.look(entry, _AFTER)
        except CheckFailed as failed:
            self._runtime.fail(failed)

    async def _wait_until_idle(self) -> CheckFailed | None:
        """Repeat the checks until they pass, or return the failure that remains at the deadline."""
        deadline = trio.current_time() + self._context.scenario.healing_seconds
        await trio.sleep(RESTORED_SECONDS_MIN)
        for node in self._nodes[:1]:  # the scenario may have turned the planner off
            await node.client.cluster.configure(automatic=1)
        while True:
            try:
                self._check_groups()
                self._checks.check_idle()
                # Steps that run again must get the same idempotency keys as before the restore.
                check_keys(self._context.world, self._world)
            except CheckFailed as failed:
                if trio.current_time() >= deadline:
                    return failed
            else:
                return None
            await trio.sleep(LOOK_SECONDS)

    def _check_groups(self) -> None:
        """All nodes have joined, no slot is moving, and the new nodes own all runs."""
        if len(self._nodes) < len(NEW_MACHINES):
            raise CheckFailed("plan", "a node has not started or joined")
        topology = self._nodes[0].controller.topology
        # The owner 0 means that a run has no owner.
        valid_owners = {NodeId(0), *(node.node_id for node in self._nodes)}
        if topology.moves:
            raise CheckFailed("plan", f"move {min(topology.moves)} of slots has not ended")
        for group in sorted(topology.groups):
            replicas = (node.groups.get(group) for node in self._nodes)
            leader = next((each for each in replicas if each and each.is_leader), None)
            if leader is None:
                raise CheckFailed("I32", f"no node leads group {group}")
            if len(leader.status.configuration.voters) == 1:
                raise CheckFailed("plan", f"group {group} has not spread to the new nodes")
            if wrong := self._checks.slots.misplaced(group, topology.slots_of(group)):
                raise CheckFailed("slots", wrong)
            _check_runs(leader.machine, valid_owners)


_AFTER: Final = "after the restore"


def _check_runs(machine: Machine, nodes: set[NodeId]) -> None:
    for run_id, run in sorted(machine.runs.items()):
        if run.owner not in nodes:
            raise CheckFailed("I36", f"run {run_id} still belongs to the lost node {run.owner}")


def _cannot_exit(run_id: RunId) -> NoReturn:
    raise CheckFailed("backup", f"a step of run {run_id} ends its process {_AFTER}")


class _RestoredProbe(Probe):
    """Passes the applied entries of one replica to the restored cluster's checkers."""

    def __init__(self, group: GroupId, cluster: _RestoredCluster) -> None:
        self._look: Final = partial(cluster.look, group)
        self._machine: AnyMachine

    def recovered(self, core: Raft, restored: Restored, machine: AnyMachine) -> None:  # noqa: ARG002
        """See ``Probe``."""
        self._machine = machine

    def stepped(self, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:
        """See ``Probe``."""

    def copying(self, index: int) -> None:
        """See ``Probe``."""

    def restored(self, snapshot: Snapshot, machine: AnyMachine) -> None:  # noqa: ARG002
        """See ``Probe``."""
        self._machine = machine

    def applied(self, entry: Entry, outcome: ApplyResult) -> None:
        """See ``Probe``."""
        self._look(entry.index, outcome, self._machine)

    def closed(self) -> None:
        """See ``Probe``."""
