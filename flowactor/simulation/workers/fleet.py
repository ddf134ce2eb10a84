"""Runs the workers of a simulation, and applies their faults.

The simulation runs each real ``Worker`` on its own simulated machine. A *pool* is a node's record
of its connected workers and waiting steps. ``WatchedWorker`` is the checker's record of one
process.
"""

import copy
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, Self

import trio
from attrs import Factory, define, frozen

from flowactor.cluster.workers.connected import WorkerPool
from flowactor.errors import ConfigurationError
from flowactor.identity import RunId
from flowactor.limits import NANOSECONDS
from flowactor.observability.events import ObservedEvent, StepFinished, StepStarted
from flowactor.ports import Transport
from flowactor.protocol.workers import Begin
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.checks.features.workers import (
    LOOK_SECONDS,
    SeenNode,
    WatchedWorker,
    waiting_in,
)
from flowactor.simulation.faults import (
    Block,
    WorkerCrash,
    WorkerFault,
    WorkerPartition,
    WorkerPause,
)
from flowactor.simulation.network.addresses import address_of
from flowactor.simulation.network.network import Network
from flowactor.simulation.network.streams import HostNetwork
from flowactor.simulation.runtime.clock import NodeClock
from flowactor.simulation.runtime.random_streams import SeededEntropy
from flowactor.simulation.runtime.running import Runtime
from flowactor.simulation.runtime.scheduling import unshield
from flowactor.simulation.scenario import Scenario
from flowactor.simulation.step_hosts import ProcessDied, ProcessStepHost
from flowactor.simulation.trace import Kind
from flowactor.simulation.workers.labels import (
    WORKER_LEASE_SECONDS,
    WORKER_SLOTS,
    steps_for_workers,
    worker_names,
)
from flowactor.simulation.world import World, on_host
from flowactor.steps import TakenSlots
from flowactor.worker import Worker
from flowactor.worker.bodies import BodyProbe, WorkerBody
from flowactor.workflow import App

FIRST_WORKER: Final = 5001
"""The number of the first worker's machine, which is far from the numbers of nodes and clients."""
RESTART_NS: Final = NANOSECONDS
"""Delay before a supervisor restarts a worker that a step has ended."""


@frozen
class FleetPlan:
    """The workers of a run. See ``Scenario`` for the settings."""

    app: App
    worker_app: App | None
    slots: int = WORKER_SLOTS
    lease_seconds: float = WORKER_LEASE_SECONDS

    @classmethod
    def of(cls, scenario: Scenario) -> Self:
        """The workers of a scenario."""
        settings = scenario.worker_slots, scenario.worker_lease_seconds
        return cls(scenario.app, scenario.worker_app, *settings)

    @property
    def has_workers(self) -> bool:
        """True if any step needs a worker."""
        return bool(steps_for_workers(self.app, self.worker_app))


@frozen
class FleetSite:
    """What the workers need from a simulation, whether it runs whole nodes or only their cores.

    Attributes:
        network: connects workers and nodes.
        machines: the number of the nodes' machines.
        pools: returns the pool of each node that has a process.
        transport: returns the transport of a process.
        worker: the class of the workers.
    """

    network: Network
    machines: int
    pools: Callable[[], Mapping[int, WorkerPool]]
    transport: Callable[[HostNetwork], Transport]
    worker: type[Worker] = Worker


@define(eq=False)
class _Process:
    """One process of a worker. Once it is no longer ``alive``, nothing it does has any effect."""

    number: int
    watched: WatchedWorker
    alive: bool = True
    scope: trio.CancelScope = Factory(trio.CancelScope)


@define(eq=False)
class _Machine:
    """The machine of a worker.

    Attributes:
        life: its current process, or None while the worker is down.
        lives: how many processes it has started. Each gets its own random numbers.
        down_reasons: the number of faults that keep its process from starting.
        cut: the nodes that it cannot reach, once for each partition.
    """

    name: str
    label: str
    number: int
    life: _Process | None = None
    lives: int = 0
    down_reasons: int = 0
    cut: list[int] = Factory(list)


class Fleet:
    """All workers of a run. Pauses must begin in the event queue, as node pauses do.

    Attributes:
        machines: by the name of their worker.
        plan: as passed in.
    """

    def __init__(
        self,
        plan: FleetPlan,
        site: FleetSite,
        runtime: Runtime,
        nursery: trio.Nursery,
        checkers: Checkers,
        world: World,
    ) -> None:
        names = worker_names(plan.app, plan.worker_app).items()
        self.machines: Final = {
            name: _Machine(name, label, number)
            for number, (name, label) in enumerate(names, FIRST_WORKER)
        }
        self._steps: Final = steps_for_workers(plan.app, plan.worker_app)
        self.plan: Final = plan
        self._site: Final = site
        self._runtime: Final = runtime
        self._nursery: Final = nursery
        self._checkers: Final = checkers
        self._world: Final = world
        self._is_open = False
        world.workers.update((each.number, name) for name, each in self.machines.items())
        # Tell the checker the names of the steps that run on workers.
        checkers.runs.books.steps.workers.steps = frozenset().union(*self._steps.values())

    def open(self) -> None:
        """Start all workers, and the checks that need time to pass."""
        self._is_open = True
        for machine in self.machines.values():
            self._start(machine)
        self._look()

    def close(self) -> None:
        """End all workers."""
        self._is_open = False
        for machine in self.machines.values():
            self._kill(machine, "the run is over")

    def is_connected(self) -> bool:
        """True if all workers are connected to all nodes that have a process."""
        connected = ({each.name for each in pool.workers()} for pool in self._site.pools().values())
        return all(names >= self.machines.keys() for names in connected)

    def running(self) -> dict[str, list[str]]:
        """The names of the running steps of each worker that has any."""
        lives = {name: machine.life for name, machine in self.machines.items()}
        found = {name: life.watched.running() for name, life in lives.items() if life is not None}
        return {name: steps for name, steps in found.items() if steps}

    # -- faults -----------------------------------------------------------------------------------

    def begin(self, fault: WorkerFault) -> None:
        """Apply a fault."""
        machine = self.machines[fault.worker]
        match fault:
            case WorkerCrash():
                machine.down_reasons += 1
                self._kill(machine, "killed")
            case WorkerPause():
                if machine.life is not None:
                    self._runtime.processes.pause(machine.number)
            case WorkerPartition():
                for node in self._nodes_of(fault):
                    machine.cut.append(node)
                    self._site.network.begin(Block(machine.number, node, fault.at))
                    self._site.network.begin(Block(node, machine.number, fault.at))

    def end(self, fault: WorkerFault) -> None:
        """End a fault."""
        machine = self.machines[fault.worker]
        match fault:
            case WorkerCrash():
                machine.down_reasons -= 1
                self._start(machine)
            case WorkerPause():
                self._runtime.processes.thaw(machine.number)
            case WorkerPartition():
                for node in self._nodes_of(fault):
                    machine.cut.remove(node)
                    self._site.network.end(Block(machine.number, node, fault.at))
                    self._site.network.end(Block(node, machine.number, fault.at))

    def disturbed(self) -> None:
        """Tell the checker's records that a fault of any worker or node has begun or ended."""
        for machine in self.machines.values():
            if machine.life is not None:
                machine.life.watched.disturbed()

    def _nodes_of(self, fault: WorkerPartition) -> tuple[int, ...]:
        return fault.nodes or tuple(range(1, self._site.machines + 1))

    # -- processes --------------------------------------------------------------------------------

    def _start(self, machine: _Machine) -> None:
        """Start a process on the machine, unless it has one or must stay down."""
        if machine.life is not None or machine.down_reasons or not self._is_open:
            return
        runtime = self._runtime
        plan = self.plan
        watched = WatchedWorker(machine.name, machine.label, plan.slots, plan.lease_seconds)
        life = machine.life = _Process(machine.number, watched)
        machine.lives += 1
        name = f"worker {machine.name} {machine.lives}"
        # The worker gets a copy of the app that has only the steps of its label.
        app = copy.copy(plan.worker_app or plan.app)
        app.steps = tuple(self._steps[machine.label].values())
        worker = self._site.worker(
            app,
            ",".join(map(address_of, range(1, self._site.machines + 1))),
            slots=plan.slots,
            name=machine.name,
            lease=plan.lease_seconds,
            on_event=partial(self._observed, life),
            transport=self._site.transport(self._site.network.host(machine.number)),
            clock=NodeClock(runtime.time),
            entropy=SeededEntropy(runtime.random(name)),
        )
        worker._probe = _Probe(life, self._checkers, runtime.fail)  # noqa: SLF001  # not for users
        rng = runtime.random(f"bodies of {name}")
        exited = partial(self._exited, machine)
        step_host = ProcessStepHost(life, self._world, runtime.time, rng, self._point, exited)
        self._checkers.write(machine.number, Kind.WORKER, machine.name)
        with runtime.processes.of(machine.number), on_host(step_host):
            self._nursery.start_soon(self._live, life, worker, name=f"worker {machine.name}")

    async def _live(self, life: _Process, worker: Worker) -> None:
        try:
            with life.scope, suppress(ProcessDied):
                async with worker.serve():
                    await trio.sleep_forever()
        except Exception as error:  # noqa: BLE001  # errors of a dead process do not matter
            if life.alive:
                self._runtime.fail(error)

    def _kill(self, machine: _Machine, why: str) -> None:
        """End the machine's process, if any, without any cleanup. ``why`` goes into the trace."""
        life = machine.life
        machine.life = None
        if life is None:
            return
        life.alive = False
        self._site.network.kill(machine.number)
        # Marks count the rare situations that simulations reach. The final shutdown is not one.
        was_in_step = self._is_open and bool(life.watched.running())
        self._checkers.coverage["worker killed in a step"] += 1 if was_in_step else 0
        self._checkers.write(machine.number, Kind.STOPPED, why)
        life.scope.cancel()
        unshield(life.scope)  # a killed process cannot clean up
        # The tasks of a paused process must run again in order to end.
        self._runtime.processes.thaw(machine.number)

    def _exited(self, machine: _Machine, _: RunId) -> None:
        """Kill a process whose step has called ``end_process``, and restart it after a delay."""
        time = self._runtime.time
        self._kill(machine, "a step ended it")
        time.at(time.now_ns + RESTART_NS, partial(self._start, machine))

    # -- checks -----------------------------------------------------------------------------------

    def _point(self, run_id: RunId, _: int) -> None:
        """Count a moment at which an exhaustive search may inject a fault on the run's owner."""
        if owner := self._checkers.owner_of(run_id):
            self._checkers.point(run_id, owner)

    def _observed(self, life: _Process, event: ObservedEvent) -> None:
        if life.alive and isinstance(event, StepStarted | StepFinished):
            what = event.outcome if isinstance(event, StepFinished) else "started"
            step = event.run_id, event.step, event.attempt
            self._checkers.write(life.number, Kind.STEP, *step, what)

    def _look(self) -> None:
        """Show the checker each running worker and the nodes it can reach, every
        ``LOOK_SECONDS``.
        """
        if not self._is_open:
            return
        time = self._runtime.time
        is_paused = self._runtime.processes.is_paused
        time.at(time.now_ns + round(LOOK_SECONDS * NANOSECONDS), self._look)
        pools = self._site.pools()
        for pool in pools.values():
            self._check_known(pool)
        for machine in self.machines.values():
            if machine.life is not None and not is_paused(machine.number):
                nodes = {
                    number: SeenNode(pool, not is_paused(number) and number not in machine.cut)
                    for number, pool in pools.items()
                }
                self._checkers.runs.books.steps.workers.look(machine.life.watched, nodes)

    def _check_known(self, pool: WorkerPool) -> None:
        """Raise an error if a step is waiting for a worker, but no simulated worker can run it."""
        for label, step, *_ in waiting_in(pool):
            if step not in self._steps.get(label, ()):
                raise ConfigurationError(
                    f"the simulation has no worker for the step {step} with the label {label},"
                    " because no workflow refers to it by name: add it to the list of your App"
                )


class _Probe(BodyProbe):
    """Passes the events of one process to the checker while the process is alive."""

    def __init__(
        self, life: _Process, checkers: Checkers, on_failure: Callable[[Exception], None]
    ) -> None:
        self._life: Final = life
        self._coverage: Final = checkers.coverage
        self._checker: Final = checkers.runs.books.steps.workers
        self._on_failure: Final = on_failure

    def began(self, body: WorkerBody, begin: Begin, taken: TakenSlots) -> None:
        self._guarded(self._checker.began, self._life.watched, body, begin, taken)

    def assigned(self, begin: Begin) -> None:
        self._guarded(self._checker.assigned, self._life.watched, begin)

    def adopted(self, body: WorkerBody, begin: Begin) -> None:
        self._guarded(self._checker.adopted, self._life.watched, body, begin, self._coverage)

    def finished(self, body: WorkerBody, begin: Begin) -> None:
        self._guarded(self._checker.finished, body, begin)

    def _guarded(self, check: Callable[..., None], *arguments: object) -> None:
        try:
            if self._life.alive:
                check(*arguments)
        except Exception as error:  # noqa: BLE001  # it ends the run
            self._on_failure(error)
