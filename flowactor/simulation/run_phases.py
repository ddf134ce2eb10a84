"""Takes a simulation through its phases: faults, recovery, final checks and outcome."""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Protocol

import trio
from attrs import field, frozen

from flowactor.limits import NANOSECONDS
from flowactor.simulation import recovery as healing
from flowactor.simulation.event_queue import EventQueue
from flowactor.simulation.outcome import Failure, Outcome
from flowactor.simulation.recovery import wait_until_idle
from flowactor.simulation.run_context import FaultTarget, RunContext
from flowactor.simulation.runtime.running import Runtime, collected_at_its_end, simulate
from flowactor.simulation.scenario import Act, Scenario
from flowactor.simulation.trace import Kind, Trace
from flowactor.workflow import App
from flowactor.workflow.starting.declared import declarations_of


class SimulatedNodes(FaultTarget, healing.RecoveringCluster, Protocol):
    """All nodes of a run."""

    def open(self) -> None:
        """Start every process."""

    def close(self) -> None:
        """End every process that is running."""


class SimulatedClients(healing.WaitingClients, Protocol):
    """All clients of a run."""

    def begin(self, acts: Sequence[Act]) -> None:
        """Schedule every client request at its time."""

    def heal(self, nodes: Collection[int]) -> None:
        """From now on send requests only to these nodes; the others may never answer."""


class VirtualTime(EventQueue, healing.RecoveryTime, Protocol):
    """The run's virtual time, with events and skipping."""


@frozen
class SimulationRun:
    """A scenario, set up at one depth.

    Attributes:
        context: checkers, world and faults; the part common to both depths.
        cluster: the nodes.
        clients: the clients.
        time: virtual time of the run.
        count: returns the number of events so far.
        afterwards: a last phase, which follows the final checks.
        waiting: see ``Outcome.waiting``; set when the run succeeds.
    """

    context: RunContext
    cluster: SimulatedNodes
    clients: SimulatedClients
    time: VirtualTime
    count: Callable[[], int]
    afterwards: Callable[[], Awaitable[None]] | None = None
    waiting: Counter[str] = field(factory=Counter, init=False)

    async def play(self) -> None:
        """Run all phases.

        Raises:
            CheckFailed: an invariant is violated.
        """
        context = self.context
        scenario = self.context.scenario
        healed = trio.Event()
        self.cluster.open()
        context.enter(self.cluster)
        self.clients.begin(scenario.acts)
        self.time.at(round(scenario.seconds * NANOSECONDS), partial(self._heal, healed))
        try:
            await healed.wait()
            rest = await wait_until_idle(
                self.cluster,
                self.clients,
                context.checkers,
                self.time,
                patience_seconds=scenario.healing_seconds,
                horizon_seconds=scenario.horizon_seconds,
            )
            rest.publish_results(context.world, scenario.app)
            context.leave()
            self.waiting.update(run.waits_at for run in context.world.unfinished.values())
            if self.afterwards is not None:
                await self.afterwards()
        finally:
            self.cluster.close()

    def _heal(self, healed: trio.Event) -> None:
        """End the fault phase, and direct the clients to the nodes that can still answer."""
        self.clients.heal(self.context.heal())
        healed.set()


Make = Callable[[Runtime, trio.Nursery, Trace], SimulationRun]


def perform(scenario: Scenario, make: Make, *, keep: bool) -> Outcome:
    """Simulate ``scenario`` and return its outcome.

    Args:
        scenario: what to simulate.
        make: sets up the run at one depth.
        keep: keep the lines of the trace, for a timeline.

    Raises:
        Exception: the run could not be set up.
    """
    with collected_at_its_end(), _without_polling(scenario.app):
        return _perform(scenario, make, Trace(keep=keep))


@contextmanager
def _without_polling(app: App) -> Iterator[None]:
    """Leave out the schedules that poll an outside system, such as the relay of an outbox."""
    declared = app.declarations
    if any(schedule.is_polling for schedule in app.schedules):
        kept = [schedule for schedule in app.schedules if not schedule.is_polling]
        app.declarations = tuple(declarations_of(app.queues, kept, app.release))
    try:
        yield
    finally:
        app.declarations = declared


def _perform(scenario: Scenario, make: Make, trace: Trace) -> Outcome:
    # Carries the run out of ``main``, so that a failed simulation has an outcome too.
    begun: list[tuple[SimulationRun, Runtime]] = []

    async def main(runtime: Runtime) -> None:
        async with trio.open_nursery() as nursery:
            play = make(runtime, nursery, trace)
            begun.append((play, runtime))
            try:
                await play.play()
            except Exception as error:
                runtime.fail(error)  # also ends tasks of frozen processes
                raise
            nursery.cancel_scope.cancel()

    found: Exception | None = None
    try:
        simulate(main, seed=scenario.seed, deviations=scenario.deviations)
    except Exception as error:
        if not begun:
            raise
        found = error
    [(play, runtime)] = begun
    failure = None
    if found is not None:
        failure = Failure.of(found, runtime.failed_ns / NANOSECONDS)
        play.context.checkers.write(0, Kind.FAILED, failure.checker, failure.recorded)
    return Outcome(
        seed=scenario.seed,
        digest=trace.finish(),
        failure=failure,
        events=play.count(),
        virtual_seconds=runtime.time.now_ns / NANOSECONDS,
        marks=play.context.coverage.as_dict(),
        runs=len(play.context.checkers.runs.runs),
        waiting=dict(play.waiting),
        failed=play.context.world.failed,
        effects=tuple(at_ns / NANOSECONDS for at_ns in play.context.world.effects_ns),
        points=play.context.points,
        lines=tuple(trace.lines),
    )
