"""Creates and connects the running parts of an execution group on one node."""

from collections.abc import Callable, Sequence
from typing import Final

from flowactor.cluster.attempts.crash_tracking import TrackedCalls
from flowactor.cluster.attempts.flight_recorder import FlightRecorder
from flowactor.cluster.attempts.overstays import Overstays
from flowactor.cluster.attempts.steps import StepRunner
from flowactor.cluster.attempts.suspect_reports import SuspectReports
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.callbacks import GroupCallbacks
from flowactor.cluster.group.replicas import Replica
from flowactor.cluster.runs.background_check import BackgroundCheck
from flowactor.cluster.runs.disk_reports import DiskReports
from flowactor.cluster.runs.fields_elsewhere import FieldsElsewhere
from flowactor.cluster.runs.large_sealing import LargeSealing
from flowactor.cluster.runs.message_delivery import Courier, RoutedGroups
from flowactor.cluster.runs.old_debounces import OldDebounces
from flowactor.cluster.runs.old_events import OldEventFilter
from flowactor.cluster.runs.owner_leases import CommonLevel, OwnerLeases
from flowactor.cluster.runs.residency import IdleRuns, YoungRuns
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.run_actors import RunActors
from flowactor.cluster.runs.run_scheduler import RunScheduler
from flowactor.cluster.runs.run_spans import RunSpans
from flowactor.cluster.runs.task_shortcuts import TaskShortcuts
from flowactor.cluster.runs.unloading import Unloader
from flowactor.cluster.runs.variable_actors import VariableActors
from flowactor.cluster.service.context import RequestContext
from flowactor.cluster.service.dispatch import GroupService
from flowactor.cluster.service.queries import RunQueries
from flowactor.cluster.user_code import UserCode
from flowactor.cluster.user_code.untyped_calls import Receivers
from flowactor.cluster.workers.connected import WorkerPool
from flowactor.identity import NodeId, RunId
from flowactor.machine.notices import Notice
from flowactor.observability.events import Observer
from flowactor.observability.tracing import SpanRecorder
from flowactor.ports import Clock
from flowactor.protocol.peers import Peers
from flowactor.protocol.validation import Serve
from flowactor.steps import StepExecutor
from flowactor.workflow import App


class GroupRuntime:
    """The run actors, owner leases, message delivery and request handlers of one replica.

    Args:
        replica: the group's replica, which must not have been started yet.
        app: the registered workflows.
        disk: the id of the node's data directory.
        incarnation: unique among all replicas of the group that this node ever has. A replica that
            applies the log of an earlier one must not execute its runs again.
        peers: the other nodes.
        others: the other groups.
        lease_seconds: how long a silent node keeps its runs.
        level: returns the level that all nodes support.
        cluster: returns the origin and the id of the cluster.
        version: the version of flowactor.
        steps: runs step bodies.
        workers: runs the step bodies that have a label.
        step_client: returns the client that step bodies may use.
        recorder: records which user code is running, in case the process crashes.
        idle: decides which idle runs of the node are dropped.
        warm_seconds: how long a new run must stay open before this node becomes its standby.
        code, receivers: run the code of workflows, and know the signatures of calls by name.
        spans: records the spans of runs.
    """

    def __init__(
        self,
        replica: Replica,
        *,
        app: App,
        node: NodeId,
        disk: str,
        incarnation: str,
        peers: Peers,
        others: RoutedGroups,
        lease_seconds: float,
        level: Callable[[], CommonLevel],
        cluster: Callable[[], tuple[str, str]],
        version: str,
        clock: Clock,
        observer: Observer,
        steps: StepExecutor,
        workers: WorkerPool,
        step_client: Callable[[], object],
        recorder: FlightRecorder,
        idle: IdleRuns,
        warm_seconds: float,
        code: UserCode,
        receivers: Receivers,
        spans: SpanRecorder | None = None,
        may_execute: Callable[[], bool] | None = None,
    ) -> None:
        self.group: Final = (group := replica.group)
        calls, serve = TrackedCalls(group.group, recorder, may_execute), others.request
        self.incarnation: Final = incarnation
        self._suspects: Final = SuspectReports(calls, app, observer)
        self.disk_reports: Final = DiskReports(group, node, observer)
        self.variables: Final = _start_variables(replica)
        self._spans: Final = RunSpans(group, node, incarnation, clock, spans)
        runner = StepRunner(group, observer, steps, calls, self._spans, serve, step_client, workers)
        self._runner: Final = _connected(runner, replica, app, code, cluster, serve)
        self._news: Final = OldEventFilter(group, node, incarnation, observer)
        shared = (runner, calls, clock, self._news, code, receivers)
        make = _actor_factory(group, app, node, incarnation, *shared)
        parts = (make, app, calls, idle, YoungRuns(node, app, clock, warm_seconds), code)
        self.run_actors: Final = self._actors(replica, node, others, *parts)
        self.leases: Final = OwnerLeases(
            group,
            node=node,
            disk=disk,
            incarnation=incarnation,
            app=app,
            observer=observer,
            lease_seconds=lease_seconds,
            level=level,
            version=version,
            clock=clock,
            calls=calls,
        )
        context = RequestContext(
            node=node,
            app=app,
            group=group,
            run_actors=self.run_actors,
            variables=self.variables,
            queries=self._queries(replica, runner),
            leases=self.leases,
            peers=peers,
            spans=self._spans,
            refusal_for=others.refusal_for,
            code=code,
            serve=serve,
        )
        self.service: Final = GroupService(context)
        self._connect(replica.callbacks, others)

    def kept_runs(self, overdue_seconds: float = 0.0) -> set[RunId]:
        """The runs that stay with this node during the long wait of a handover, when the time of
        ordinary steps has been over for ``overdue_seconds``.
        """
        awaited = (run.run_id for run in self.run_actors.awaited_runs() if not run.is_adoptable)
        return {*awaited, *self._runner.saga_bodies.awaited_runs(overdue_seconds)}

    def learn_secret(self, secret: str) -> None:
        """Take the cluster's secret from the topology, and continue the runs that wait for it."""
        if secret and not self.group.promise_secret:
            self.group.promise_secret = secret
            self.run_actors.wake_all()

    def _queries(self, replica: Replica, runner: StepRunner) -> RunQueries:
        return RunQueries(
            group=self.group,
            run_actors=self.run_actors,
            states=replica.states,
            remote_attempt_of=runner.remote_attempt_of,
        )

    def _actors(
        self,
        replica: Replica,
        node: NodeId,
        others: RoutedGroups,
        make: Callable[[RunId, FieldsElsewhere], RunActor],
        app: App,
        calls: TrackedCalls,
        idle: IdleRuns,
        young: YoungRuns,
        code: UserCode,
    ) -> RunActors:
        budget = idle.check_budget
        return RunActors(
            replica,
            _start_scheduler(replica),
            node=node,
            group=self.group,
            make=make,
            variables=self.variables,
            observer=self._news,
            calls=calls,
            fields=FieldsElsewhere(node, self.group, others.fields),
            free_slot=self._runner.free_slot,
            idle=idle,
            young=young,
            unloader=Unloader(node, self.group, app, idle.unloading),
            check=BackgroundCheck(node, self.incarnation, self.group, app, code, calls, budget),
        )

    def _connect(self, callbacks: GroupCallbacks, others: RoutedGroups) -> None:
        """Subscribe to the group's changes, start delivering messages, and adopt the open runs."""
        self._courier = Courier(self.group, self.incarnation, others.watch, others)
        self._old_debounces = OldDebounces(self.group)
        callbacks.notices = self._notify
        callbacks.progressed = self.leases.progressed
        callbacks.tick = self._tick
        callbacks.is_busy = lambda: (
            self.leases.is_busy
            or self.disk_reports.is_busy
            or self.run_actors.is_busy
            or self._courier.is_busy
            or self._old_debounces.is_busy
        )
        callbacks.rest_ns = self.run_actors.rest_ns
        callbacks.leader = self._leader_changed
        callbacks.restored = self.run_actors.resync
        callbacks.closed = self.service.close
        self._suspects.report(self.group.machine)
        self.run_actors.open_all()

    def _notify(self, applied: Sequence[Notice]) -> None:
        # This comes first: crash suspects must be marked as reported before any run continues.
        self.leases.applied()
        if self._suspects.waiting:
            self._suspects.report(self.group.machine)
        self._spans.notify(applied)
        self.run_actors.notify(applied)
        self._courier.notify(applied)

    def _tick(self) -> None:
        self._news.tick()
        self.disk_reports.tick()
        self.leases.tick()
        self.run_actors.tick()
        self._courier.tick()
        self._old_debounces.tick()

    def _leader_changed(self) -> None:
        self.leases.leader_changed()
        self.run_actors.leader_changed()


def _start_scheduler(replica: Replica) -> RunScheduler:
    scheduler = RunScheduler()
    replica.start_soon(scheduler.run, name=f"runs of {replica.group.name}")
    return scheduler


def _connected(
    runner: StepRunner,
    replica: Replica,
    app: App,
    code: UserCode,
    cluster: Callable[[], tuple[str, str]],
    serve: Serve,
) -> StepRunner:
    """Give a new runner what it needs to know about its node, and return it."""
    runner.cluster = cluster
    runner.run_by_size = LargeSealing(replica, code).run
    runner.housekeeping = app.housekeeping_types
    runner.overstays = Overstays(replica, serve, replica.group.clock.now_ns)
    return runner


def _start_variables(replica: Replica) -> VariableActors:
    variables = VariableActors(replica, replica.group)
    replica.start_soon(variables.run, name=f"variables of {replica.group.name}")
    return variables


def _actor_factory(
    group: ExecutionGroup,
    app: App,
    node: NodeId,
    incarnation: str,
    steps: StepRunner,
    calls: TrackedCalls,
    clock: Clock,
    observer: Observer,
    code: UserCode,
    receivers: Receivers,
) -> Callable[[RunId, FieldsElsewhere], RunActor]:
    shortcuts = TaskShortcuts(group, node, incarnation)

    def make(run_id: RunId, fields: FieldsElsewhere) -> RunActor:
        """Create the actor of an open run, with the definition that the run was started with."""
        run = group.machine.runs[run_id]
        return RunActor(
            run_id,
            node=node,
            incarnation=incarnation,
            group=group,
            definition=app.find(run.workflow_type, run.version),
            steps=steps,
            shortcuts=shortcuts,
            fields=fields,
            clock=clock,
            observer=observer,
            side=code,
            call=calls.caller(run_id),
            receivers=receivers,
            queues=app.queues,
        )

    return make
