"""``SimulatedCluster``: a simulated cluster that a test controls.

Times come from the ``Calendar``: the simulator's event queue plus the idle time that ``sleep`` has
jumped over (``left_out_ns``). Time does not jump while an action of ``Calendar.at`` is pending, or
soon after ``Calendar.disturbed``. So every fault must go through ``_begin`` and ``_end``, which
give the cluster time to react to it.
"""

from collections.abc import Callable, Coroutine, Iterable
from contextlib import ExitStack
from datetime import timedelta
from functools import partial
from typing import Any, Final, ParamSpec, TypeVar

import trio
from attrs import evolve

from flowactor._support.conversions import argument_to_seconds
from flowactor.client import ActorHandle, Client, WorkflowHandle, connect
from flowactor.errors import ConfigurationError, NotFound
from flowactor.limits import NANOSECONDS
from flowactor.machine import Machine
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.fakes import faked
from flowactor.simulation.faults import (
    DOWN,
    Crash,
    Fault,
    Partition,
    Pause,
    PowerCut,
    WorkerCrash,
    WorkerPartition,
    WorkerPause,
    check_faults,
    kind_of,
    nodes_of,
    source_of,
    unknown_worker,
)
from flowactor.simulation.network.network import Network
from flowactor.simulation.nodes.cluster import NodeCluster, transport_of
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.timeline.fault_reader import FAMILIES
from flowactor.simulation.trace import Kind
from flowactor.simulation.world import World
from flowactor.testing.time_skipping import Calendar, sleep_until
from flowactor.workflow import Step

FIRST_CLIENT: Final = 200
"""The machine number of the client for all nodes. Clients of single nodes use the following
numbers.
"""
PATIENCE_SECONDS: Final = 60.0
"""Virtual time within which a leader must be elected, or a started node must serve."""
POLL_SECONDS: Final = 0.05


P = ParamSpec("P")
R = TypeVar("R")


class SimulatedCluster:
    """Real nodes and clients on simulated clocks, networks and disks, for the duration of one test.

    Created by ``simulate_test`` and by the fixture ``simulated_cluster``. Nodes are numbered from
    1. Faults take effect immediately: a crashed node, for example, executes nothing further.
    Methods wait only if their documentation says so.

    If steps have labels, there are two workers for each label, such as ``"gpu-1"`` and ``"gpu-2"``.
    ``crash``, ``restart``, ``pause``, ``resume`` and ``isolate`` also take the name of a worker.

    A simulated worker has 4 slots and a lease of 3 seconds. A ``Scenario`` can change that, and has
    the faults ``WorkerCrash``, ``WorkerPause`` and ``WorkerPartition``. If a workflow looks up a
    step with ``getattr``, list that step in the ``App``. A step that uses ``fa.step_client()`` on a
    worker needs the depth ``node``.

    In pytest, the fixtures ``simulated_client`` and ``simulated_world`` are shortcuts for
    ``client`` and ``world``. The ``simulated`` marker takes ``seeds=`` and the options of
    ``simulate_test``.

    Attributes:
        client: a client that uses any node and fails over to another when needed.
        world: the steps' effects on the outside world. Inside a step, ``current_world()`` returns
            the same object.
        nodes: the numbers of the nodes.
        workers: the names of the workers.
        befell: all faults injected so far, in order.
        fakes: restores the steps that were replaced.
    """

    client: Client

    def __init__(
        self,
        runtime: Runtime,
        nursery: trio.Nursery,
        cluster: NodeCluster,
        world: World,
        checkers: Checkers,
        calendar: Calendar,
        *,
        sockets: bool,
    ) -> None:
        self.world: Final = world
        self.nodes: Final = tuple(cluster.machines)
        self.workers: Final = () if cluster.fleet is None else tuple(cluster.fleet.machines)
        self.befell: Final[list[Fault]] = []
        self._runtime: Final = runtime
        self._nursery: Final = nursery
        self._cluster: Final = cluster
        self._checkers: Final = checkers
        self._calendar: Final = calendar
        self._sockets: Final = sockets
        self._clients: Final[dict[int, Client]] = {}  # from ``client_of``, by node
        self._faults: Final[list[Fault]] = []  # the faults that are in effect now
        self.fakes: Final = ExitStack()
        self._over = False  # the test has ended, so scheduled faults no longer begin

    def __repr__(self) -> str:
        return f"<SimulatedCluster of {len(self.nodes)} nodes at {self.now:.3f} s>"

    # -- state ------------------------------------------------------------------------------------

    @property
    def now(self) -> float:
        """Virtual time in seconds since the start of the run."""
        return self._calendar.now_ns / NANOSECONDS

    @property
    def serving(self) -> tuple[int, ...]:
        """The nodes that can answer now."""
        return tuple(self._cluster.serving())

    @property
    def leader(self) -> int:
        """The node that knows it is the leader; 0 if there is none."""
        groups = {number: node.group for number, node in self._cluster.serving().items()}
        leading = [number for number, group in groups.items() if group.is_leader]
        # A deposed leader may not know about its successor yet, so the highest term wins.
        return max(leading, key=lambda number: groups[number].status.term, default=0)

    def owner(self, run: WorkflowHandle[Any] | ActorHandle[Any] | str) -> int:
        """The owner of a run according to the most advanced node; 0 if it has none.

        Args:
            run: a handle or a workflow id.

        Raises:
            NotFound: no serving node knows the run.
        """
        if isinstance(run, ActorHandle):
            run = run.id
        workflow_id, run_id = (run, "") if isinstance(run, str) else (run.id, run.run_id)
        state_machine = self._newest()
        found = None if state_machine is None else state_machine.find(workflow_id, run_id)
        if found is None:
            raise NotFound(f"there is no run {workflow_id}")
        return found.owner

    def busy_workers(self) -> dict[str, list[str]]:
        """The names of the steps that each worker is executing now. Idle workers are left out."""
        return {} if self._cluster.fleet is None else self._cluster.fleet.running()

    def _newest(self) -> Machine | None:
        """Return the state machine of the serving node that has applied the most entries."""
        groups = [node.group for node in self._cluster.serving().values()]
        newest = max(groups, key=lambda group: group.applied, default=None)
        return None if newest is None else newest.machine

    # -- steps ------------------------------------------------------------------------------------

    def replace(self, step: Step[P, R], fake: Callable[P, R | Coroutine[Any, Any, R]]) -> None:
        """Execute ``fake`` instead of the body of ``step`` from now on, on all nodes, until the end
        of the test. It may be replaced again at any time.

        Args:
            step: a function with ``@fa.step``.
            fake: a function with the same arguments, async or not.

        Raises:
            ConfigurationError: ``fake`` does not take the arguments of the step.
        """
        if (fleet := self._cluster.fleet) is None:
            self.fakes.enter_context(step.replaced(fake))
        else:
            self.fakes.enter_context(faked(fleet.plan.app, ((step, fake),), fleet.plan.worker_app))

    # -- time -------------------------------------------------------------------------------------

    async def sleep(
        self,
        seconds: float | timedelta = 0.0,
        *,
        minutes: float = 0.0,
        hours: float = 0.0,
        days: float = 0.0,
    ) -> None:
        """Advance simulated time. A month takes milliseconds, because the clocks jump ahead
        whenever the cluster is only waiting for timers.
        """
        total = argument_to_seconds(seconds) + 60 * (minutes + 60 * (hours + 24 * days))
        due_ns = self._calendar.now_ns + round(total * NANOSECONDS)
        left_out_ns = self._calendar.left_out_ns
        await sleep_until(due_ns, self._calendar, self._cluster)
        if self._calendar.left_out_ns != left_out_ns:  # the clocks have jumped
            for client in (self.client, *self._clients.values()):
                client._sender.forget_session()  # noqa: SLF001  # expired, by the cluster's clocks

    async def wait_for_leader(self) -> int:
        """Wait for a leader and return it.

        Raises:
            CheckFailed: there is still no leader after a minute.
        """
        await self._until(lambda: self.leader > 0, "there is no leader")
        return self.leader

    async def _until(self, is_met: Callable[[], bool], otherwise: str) -> None:
        """Poll until ``is_met()`` is true, or fail in the end with the message ``otherwise``."""
        await trio.lowlevel.checkpoint()
        end = trio.current_time() + PATIENCE_SECONDS
        while not is_met():
            if trio.current_time() >= end:
                raise CheckFailed("patience", f"{otherwise} after {PATIENCE_SECONDS:g} s")
            await trio.sleep(POLL_SECONDS)

    # -- clients ----------------------------------------------------------------------------------

    async def client_of(self, node: int) -> Client:
        """Return a client that runs on its own machine and connects only to this node over the
        network.

        Raises:
            Unavailable: the node cannot be reached.
        """
        self._check_nodes((node,))
        if node not in self._clients:
            self._clients[node] = await self._connect(FIRST_CLIENT + node, (node,))
        return self._clients[node]

    async def _connect(self, machine: int, nodes: Iterable[int]) -> Client:
        addresses = ",".join(self._cluster.addresses[node - 1] for node in nodes)
        with self._runtime.processes.of(machine):
            client: Client = await self._nursery.start(
                self._keep_client, machine, addresses, name=f"client on machine {machine}"
            )
        return client

    async def _keep_client(
        self, machine: int, addresses: str, task_status: trio.TaskStatus[Client]
    ) -> None:
        network: Network = self._cluster.network
        async with connect(
            addresses,
            transport=transport_of(network.host(machine), sockets=self._sockets),
            entropy=SeededEntropy(self._runtime.random(f"client on machine {machine}")),
        ) as client:
            task_status.started(client)
            await trio.sleep_forever()

    # -- processes --------------------------------------------------------------------------------

    def crash(self, node: int | str) -> None:
        """Kill the process of a node or worker, like ``kill -9``. It stays down until ``restart``.

        Raises:
            ConfigurationError: the node is down already, or does not exist.
        """
        self._check_nodes((node,), down=False)
        at = self._moment
        self._begin(WorkerCrash(node, at) if isinstance(node, str) else Crash(node, at))

    def power_cut(self, *nodes: int) -> None:
        """Cut the power of these machines, or of all. Each sector that was not synced may be lost.
        The machines stay down until ``restart``.

        Raises:
            ConfigurationError: a node is down already, or does not exist.
        """
        struck = nodes or tuple(node for node in self.nodes if not self._holding(node))
        self._check_nodes(struck, down=False)
        for node in struck:  # separate faults, so that the nodes can be restarted one by one
            self._begin(PowerCut((node,), self._moment))

    async def restart(self, *nodes: int | str) -> None:
        """Restart the given nodes and workers, or all that are down. Returns once the nodes are
        serving requests.

        Raises:
            ConfigurationError: a node is not down, or does not exist.
            CheckFailed: a node is still not serving after a minute.
        """
        everyone: tuple[int | str, ...] = (*self.nodes, *self.workers)
        started = nodes or tuple(node for node in everyone if self._holding(node))
        self._check_nodes(started, down=True)
        for node in started:
            for fault in self._holding(node):
                self._end(fault)
        for node in started:
            if not isinstance(node, str):
                await self._until(partial(self._serves, node), f"node {node} is not serving")
        await trio.lowlevel.checkpoint_if_cancelled()

    def pause(self, node: int | str) -> None:
        """Stop the process of a node or worker, like SIGSTOP, before any more time passes."""
        self._check_nodes((node,))
        at = self._moment
        fault = WorkerPause(node, at) if isinstance(node, str) else Pause(node, at)
        # A pause takes the machine's tasks out of Trio's run queue. Called from the test's task, it
        # could miss those that Trio has already taken out to run next, so it is scheduled.
        self._calendar.at(self._calendar.now_ns, partial(self._begin, fault))

    def resume(self, node: int | str) -> None:
        """Continue a paused process."""
        self._check_nodes((node,))

        def go_on() -> None:
            for fault in [one for one in self._faults if isinstance(one, Pause | WorkerPause)]:
                if node == (fault.node if isinstance(fault, Pause) else fault.worker):
                    self._end(fault)

        # ``pause`` only schedules its fault, so this is queued too, or it could overtake the pause.
        self._calendar.at(self._calendar.now_ns, go_on)

    def _serves(self, node: int) -> bool:
        return node in self._cluster.serving()

    def _holding(self, node: int | str) -> list[Fault]:
        """The faults that keep this node or worker down."""
        if isinstance(node, str):
            return [f for f in self._faults if isinstance(f, WorkerCrash) and f.worker == node]
        return [one for one in self._faults if isinstance(one, DOWN) and node in nodes_of(one)]

    # -- network ----------------------------------------------------------------------------------

    def partition(self, *sides: Iterable[int]) -> None:
        """Partition the network into the given sides. Two nodes can communicate if they share a
        side. A node can be on several sides, and a node on no side is isolated. Clients and workers
        can still reach all nodes. Multiple partitions apply together.

        Raises:
            ConfigurationError: a node does not exist.
        """
        sorted_sides = tuple(tuple(sorted(side)) for side in sides)
        self._check_nodes({node for side in sorted_sides for node in side})
        self._begin(Partition(sorted_sides, self._moment))

    def isolate(self, node: int | str) -> None:
        """Disconnect a node from all other nodes, or a worker from all nodes."""
        self._check_nodes((node,))
        if isinstance(node, str):
            self._begin(WorkerPartition(node, self._moment))
        else:
            self.partition((node,), (other for other in self.nodes if other != node))

    def heal(self) -> None:
        """End all network faults. Nodes that are down or paused remain down or paused."""
        for fault in [one for one in self._faults if FAMILIES.get(kind_of(one)) == "network"]:
            self._end(fault)

    # -- schedules --------------------------------------------------------------------------------

    def play(self, *faults: Fault) -> None:
        """Schedule faults, with times relative to now. A fault without an end lasts until the end
        of the test. Time does not jump while any are scheduled.

        Raises:
            ConfigurationError: a fault is not possible on this cluster.
        """
        check_faults(faults, len(self.nodes), self.workers)
        begun = self._calendar.now_ns
        for fault in faults:
            moved = _moved(fault, begun / NANOSECONDS)
            self._calendar.at(_ns(moved.at), partial(self._begin, moved))
            until: float | None = getattr(moved, "until", None)
            if until is not None:
                self._calendar.at(_ns(until), partial(self._end, moved))

    @property
    def _moment(self) -> float:
        return round(self.now, 3)

    def _begin(self, fault: Fault) -> None:
        """Put a fault into effect. In the trace, a final 1 marks its start and 0 its end."""
        if self._over:
            return
        # Node 0 means that this line of the trace belongs to no node.
        self._checkers.write(0, Kind.FAULT, kind_of(fault), source_of(fault), 1)
        self._calendar.disturbed()
        self.befell.append(fault)
        self._faults.append(fault)
        self._cluster.begin(fault)

    def _end(self, fault: Fault) -> None:
        if fault in self._faults:
            self._calendar.disturbed()
            self._faults.remove(fault)
            self._checkers.write(0, Kind.FAULT, kind_of(fault), source_of(fault), 0)
            self._cluster.end(fault)

    def _check_nodes(self, nodes: Iterable[int | str], *, down: bool | None = None) -> None:
        """Raise unless all these nodes or workers exist. If ``down`` is True they must also be
        down, and if it is False they must not be.
        """
        for node in nodes:
            what = "worker" if isinstance(node, str) else "node"
            if isinstance(node, str) and (wrong := unknown_worker(node, self.workers)):
                raise ConfigurationError(wrong)
            if node not in (*self.nodes, *self.workers):
                raise ConfigurationError(
                    f"there is no node {node}, nodes are 1 to {len(self.nodes)}"
                )
            if down is not None and bool(self._holding(node)) is not down:
                raise ConfigurationError(
                    f"{what} {node} is already down: restart it first"
                    if not down
                    else f"{what} {node} is not down: call crash() or power_cut() first"
                )

    # -- start and end ----------------------------------------------------------------------------

    async def begin(self) -> None:
        """Start all nodes and a client. Called once by the creator."""
        self._cluster.open()
        for node in self.nodes:
            await self._until(partial(self._serves, node), f"node {node} is not serving")
        await self.wait_for_leader()
        if (fleet := self._cluster.fleet) is not None:
            await self._until(fleet.is_connected, "the workers have not connected")
        self.client = await self._connect(FIRST_CLIENT, self.nodes)

    def end_all_faults(self) -> None:
        """End all faults and allow no more."""
        for fault in list(self._faults):
            self._end(fault)
        self._over = True

    def close(self) -> None:
        """End all processes."""
        self._over = True
        self._cluster.close()


def _moved(fault: Fault, seconds: float) -> Fault:
    """The same fault, later by ``seconds``."""
    moved: dict[str, float] = {"at": round(fault.at + seconds, 6)}
    until: float | None = getattr(fault, "until", None)
    if until is not None:
        moved["until"] = round(until + seconds, 6)
    later: Fault = evolve(fault, **moved)  # type: ignore[arg-type]
    return later


def _ns(seconds: float) -> int:
    return round(seconds * NANOSECONDS)
