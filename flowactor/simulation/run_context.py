"""The state of a simulation that both depths share: checkers, world, and scheduled faults.

The simulator calls ``enter`` to schedule the faults, ``heal`` to end them, and ``leave`` after the
cluster has recovered.

``checkers.write`` adds a line to the trace. Its first argument is the node, or 0 for the whole
cluster.
"""

from collections.abc import Collection, Mapping
from functools import partial
from typing import Final, Protocol

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.identity import RunId
from flowactor.limits import NANOSECONDS
from flowactor.simulation.changes import (
    Change,
    Replace,
    Reshape,
    Restart,
    change_ends,
    kind_of_change,
)
from flowactor.simulation.checks.checkers import Checkers
from flowactor.simulation.checks.consensus.flow_control import USUAL, Windows
from flowactor.simulation.coverage import Coverage
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.faults import (
    Crash,
    Fault,
    Partition,
    WorkerCrash,
    WorkerFault,
    end_of,
    kind_of,
    nodes_of,
    source_of,
)
from flowactor.simulation.scenario import Scenario, run_invariants
from flowactor.simulation.sealing import ClusterKeys
from flowactor.simulation.strike import Strike
from flowactor.simulation.trace import Kind, Trace
from flowactor.simulation.workers.labels import worker_names
from flowactor.simulation.world import Effect, Ledger, World


class FaultTarget(Protocol):
    """The nodes, as targets of faults and changes."""

    def begin(self, one: Fault | Change) -> None:
        """Apply a fault or start a change."""

    def end(self, one: Fault | Change) -> None:
        """End a fault or change. Lasting damage stays."""

    def heal(self, nodes: Collection[int]) -> None:
        """The fault phase is over: these nodes must work from now on. The others stay paused."""

    def is_up(self, node: int) -> bool:
        """True if the node has a process."""

    def groups(self) -> Mapping[int, ExecutionGroup]:
        """The first execution group's replica on every serving node, by node number."""


class RunContext:
    """One simulation of a scenario: the part common to both depths.

    Args:
        scenario: what to simulate.
        event_queue: schedules the faults.
        trace: receives the record of the simulation.
        strike: one extra fault at one point.
        windows: flow-control limits of all Raft cores.

    Attributes:
        checkers: all checkers of the simulation.
        coverage: rare states reached so far.
        world: the simulated outside world.
        points: number of points passed so far (see ``strike``).
    """

    def __init__(
        self,
        scenario: Scenario,
        event_queue: EventQueue,
        trace: Trace,
        strike: Strike | None,
        windows: Windows = USUAL,
    ) -> None:
        self.scenario: Final = scenario
        self.coverage: Final = Coverage()
        self.world: Final = World(self._effect)
        self.checkers: Final = Checkers(
            scenario.app,
            scenario.nodes,
            event_queue,
            trace,
            self.coverage,
            self._point,
            windows,
            keys=ClusterKeys(scenario.sealing, scenario.seed),
        )
        self.points = 0
        self._event_queue: Final = event_queue
        self._strike: Final = strike
        # The faults and changes that still have to end, by their number from ``_begun``.
        self._active: Final[dict[int, Fault | Change]] = {}
        self._begun = 0
        self._target: FaultTarget

    def enter(self, target: FaultTarget) -> None:
        """Attach the nodes and schedule all changes and faults."""
        self._target = target
        self.checkers.watch(target.groups)
        self.checkers.write(0, Kind.PHASE, "faults")
        for one in (*self.scenario.changes, *self.scenario.faults):
            self._event_queue.at(_ns(one.at), partial(self._begin, one))
        self.checkers.keys.schedule(self._event_queue, self.scenario.seconds, self.coverage)

    def heal(self) -> tuple[int, ...]:
        """End the fault phase and return the healed nodes.

        If ``scenario.core`` lists a majority, only those nodes are healed. Faults that only concern
        other nodes are never ended.
        """
        self.checkers.write(0, Kind.PHASE, "healing")
        self.coverage["only a core healed"] += bool(self.scenario.core)
        healed = self.scenario.core or tuple(range(1, self.scenario.machines + 1))
        for number, one in list(self._active.items()):
            if isinstance(one, WorkerFault) or any(node in healed for node in _concerned(one)):
                self._end(number)
        self._active.clear()  # the faults of the other nodes stay
        self._target.heal(healed)
        return healed

    def leave(self) -> None:
        """Finish a successful simulation with the user's invariants.

        Raises:
            AssertionError: an invariant is violated.
        """
        run_invariants(self.scenario.invariants, self.world)
        self.checkers.write(0, Kind.PHASE, "done")

    def _begin(self, one: Fault | Change) -> None:
        """Begin a fault or change, and schedule its end unless it is instantaneous."""
        self._begun += 1
        number = self._begun
        last = self.scenario.seconds
        self._trace_fault(one, 1)
        if hasattr(one, "until"):
            self._active[number] = one
            end = end_of(one, last) if isinstance(one, Fault) else change_ends(one, last)
            self._event_queue.at(_ns(end), partial(self._end, number))
        self._target.begin(one)

    def _end(self, number: int) -> None:
        """End a fault or change, unless ``heal`` has already ended it or made it permanent."""
        one = self._active.pop(number, None)
        if one is not None:
            self._trace_fault(one, 0)
            self._target.end(one)

    def _trace_fault(self, one: Fault | Change, begins: int) -> None:
        """Trace the start (``begins`` is 1) or the end (0). Changes are recorded like faults."""
        if isinstance(one, Fault):
            self.checkers.write(0, Kind.FAULT, kind_of(one), source_of(one), begins)
        else:
            self.checkers.write(0, Kind.FAULT, kind_of_change(one), str(one), begins)

    def _point(self, run_id: RunId, node: int) -> None:
        """Count a point, and strike if it is the chosen one."""
        self.points += 1
        strike = self._strike
        if strike is None or strike.point != self.points:
            return
        # 0 means no node: prefer the named node, then the run's owner, then the reporting node.
        struck = strike.node or self.checkers.owner_of(run_id) or node
        at = self._event_queue.now_ns / NANOSECONDS
        if strike.kind == "partition":
            others = tuple(n for n in range(1, self.scenario.machines + 1) if n != struck)
            self._begin(Partition(((struck,), others), at, at + strike.seconds))
        elif strike.kind == "worker-crash":
            for name in worker_names(self.scenario.app, self.scenario.worker_app):
                self._begin(WorkerCrash(name, at, at + strike.seconds))
        elif self._target.is_up(struck):
            self._begin(Crash(struck, at, at + strike.seconds))

    def _effect(self, ledger: Ledger, effect: Effect, number: int) -> None:
        self.checkers.write(effect.node, Kind.EFFECT, ledger.name, effect.key, number)


def _concerned(one: Fault | Change) -> tuple[int, ...]:
    """Return the nodes that decide whether ``heal`` ends this fault or change."""
    if isinstance(one, Restart | Replace):
        return (one.node,)
    if isinstance(one, Reshape):
        return one.voters
    return tuple(nodes_of(one)) if isinstance(one, Fault) else ()


def _ns(seconds: float) -> int:
    return round(seconds * NANOSECONDS)
