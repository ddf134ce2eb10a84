"""The metrics of a node: counters that its parts add to, and readings that are taken for a scrape.

A scrape costs the engine a few readings. Everything that takes longer, such as the text itself,
happens in the thread that asks for it.

Each node has its own ``NodeMetrics``, so several nodes in one process do not mix. These rules hold:

1. Only one thread increments each counter, so a scrape needs no lock.
2. The engine's thread only takes readings, and never loops over runs. Formatting and disk access
   happen in the web server's thread.
3. Each run and each attempt is counted on one node. Entries that are applied again after a restart
   are not counted again.
4. A metric has a bounded number of series, whatever names users choose.
5. No behavior depends on a metric.

Counting the open runs for each scrape would stop the engine for 10 ms with 100,000 runs.
"""

import sys
from collections import Counter as Multiset
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import cache
from importlib.metadata import version
from itertools import islice, product
from pathlib import Path
from typing import Final

import trio
from attrs import frozen

from flowactor.client.backups.age import unprotected_since_ns
from flowactor.cluster.acceptor import ConnectionAcceptor
from flowactor.cluster.api.admission import Admission
from flowactor.cluster.bootstrap import NodeIdentity
from flowactor.cluster.group.findings import findings_of, outboxes_of
from flowactor.cluster.group.replicas import Replica, Replicas
from flowactor.cluster.peers.connections import PeerConnections
from flowactor.cluster.user_code import UserCode
from flowactor.cluster.workers.connected import WorkerPool
from flowactor.concurrency.bridge import LoopPortal
from flowactor.concurrency.gil import GIL_WATCH
from flowactor.errors import FlowactorError
from flowactor.identity import ACTOR_VERSION, BUILT_IN_TYPES, GroupId, NodeId
from flowactor.limits import METRIC_SERIES_MAX, NANOSECONDS
from flowactor.machine import Machine
from flowactor.machine.dormancy.index import WithPromises
from flowactor.machine.execution.timers import earliest
from flowactor.machine.interaction.promises import OPEN_PROMISES
from flowactor.machine.interaction.updates import PENDING_UPDATES
from flowactor.machine.queues.counts import queue_sizes
from flowactor.machine.replies import RunStatus
from flowactor.metrics.catalog import CATALOG
from flowactor.metrics.exposition import (
    Counter,
    Sample,
    histogram_lines,
    number_lines,
)
from flowactor.metrics.group_metrics import GroupMetrics, GroupTotals
from flowactor.metrics.step_metrics import MeasuredSteps, StepTotals
from flowactor.metrics.system import disk_readings, process_readings
from flowactor.metrics.task_metrics import read_open_tasks
from flowactor.observability.connection_events import CertificateChanged
from flowactor.observability.event_log import EVENT_LEVELS
from flowactor.observability.events import (
    AttemptFailed,
    ObservedEvent,
    RunFailed,
    SnapshotFailed,
    SnapshotInstalled,
    SnapshotSent,
)
from flowactor.observability.histogram import Histogram
from flowactor.placement.state import NodeRecord
from flowactor.placement.terms import Tolerance
from flowactor.placement.tolerance import tolerance_of
from flowactor.ports import Clock
from flowactor.protocol.findings import Cause, Finding
from flowactor.protocol.group_health import GroupHealth
from flowactor.protocol.inspection import MetricsPage, ReadMetrics
from flowactor.protocol.requests import Request
from flowactor.protocol.worker_views import WorkersView
from flowactor.steps import StepExecutor
from flowactor.steps.backlog import RESOURCES, overload_of
from flowactor.workflow import StepCall, StepInfo
from flowactor.workflow.steps.definition import STEP_NAMES

Readings = Mapping[str, Sample]
"""Samples by the name of their metric. A sample maps label values to a number, as in
``{"flowactor_runs_open": {("Checkout",): 3}}``. A metric without labels has the key ``()``.
"""

_RESPONDS: Final = "flowactor_engine_responds"
_OF_USERS: Final = {AttemptFailed, RunFailed}
"""Errors of users' code have metrics of their own."""
_PROBLEMS: Final = {
    event for event, level in EVENT_LEVELS.items() if level in {"warning", "error"}
} - _OF_USERS
_SNAPSHOTS: Final = {SnapshotSent: "sent", SnapshotInstalled: "installed", SnapshotFailed: "failed"}
_COUNTED: Final = frozenset({*_PROBLEMS, *_SNAPSHOTS, CertificateChanged})


@frozen(eq=False)
class _Parts:
    """The parts of a node from which the readings are taken."""

    identity: NodeIdentity
    replicas: Replicas
    links: PeerConnections
    acceptor: ConnectionAcceptor
    steps: StepExecutor
    code: UserCode
    portal: LoopPortal


class NodeMetrics:
    """Counts what happens in a node.

    Args:
        clock: the node's clock.
        data: its directory.

    Attributes:
        is_stopping: the node waits for its last steps, so it is not ready.
        is_elsewhere: the node is shared, and this process does not run it.
        has_cores: the node is one of the processes of ``--cores``.
        core: its position among them, from 0.
        admission: counts the changes that wait or were refused.
        workers: has the connected workers, and the steps that wait for them.
    """

    def __init__(self, clock: Clock, data: Path) -> None:
        self._clock: Final = clock
        self.data = data
        self._groups: Final = GroupTotals()
        self._steps: Final = StepTotals()
        self._problems: Final = Counter()
        self._snapshots: Final = Counter()
        self._sent_bytes: Final = Counter()
        # Prometheus sees an increase only from a value that it knows.
        self._sent_bytes.add(amount=0)
        for kind in _PROBLEMS:
            self._problems.add(kind.__name__, amount=0)
        for name in _SNAPSHOTS.values():
            self._snapshots.add(name, amount=0)
        self.is_stopping = self.is_elsewhere = self.has_cores = False
        self.core = 0
        self.admission: Admission | None = None
        self.workers: WorkerPool | None = None
        self._expiry: Sample = {}  # when the node's certificate expires; empty without one
        self._parts: _Parts | None = None  # None until ``attach``

    # -- what the node calls ----------------------------------------------------------------------

    def observe(self, event: ObservedEvent) -> None:
        """Count an event of the node."""
        kind = type(event)
        if kind not in _COUNTED:
            return
        if kind in _PROBLEMS:
            self._problems.add(kind.__name__)
        if type(event) is CertificateChanged:
            self._expiry = {(): event.expires_ns / NANOSECONDS}
        if name := _SNAPSHOTS.get(kind):
            self._snapshots.add(name)
            if isinstance(event, SnapshotSent):
                self._sent_bytes.add(amount=event.size_bytes)

    def probe(self, node: NodeId, group: GroupId) -> GroupMetrics:
        """Create the probe that a group calls after each step of Raft and each applied entry."""
        return GroupMetrics(node, group, self._groups, self._clock)

    def measured(self, steps: StepExecutor) -> StepExecutor:
        """The same executor, whose bodies are counted."""
        return MeasuredSteps(steps, self._steps, self._clock)

    def count_attempt(self, call: StepCall, info: StepInfo, outcome: str, duration_ns: int) -> None:
        """Count an attempt that a worker has executed."""
        self._steps.count(call, info, outcome, duration_ns)

    def attach(
        self,
        identity: NodeIdentity,
        replicas: Replicas,
        links: PeerConnections,
        acceptor: ConnectionAcceptor,
        steps: StepExecutor,
        code: UserCode,
        portal: LoopPortal,
    ) -> None:
        """Take readings from these parts. ``portal`` leads to the event loop of the node."""
        self._parts = _Parts(identity, replicas, links, acceptor, steps, code, portal)

    # -- what a scrape calls ----------------------------------------------------------------------

    async def read(self) -> Readings:
        """Take the readings, in the event loop of the node. For any event loop."""
        parts = self._parts
        if parts is None:
            return {}
        return await parts.portal.call(self._read, parts)

    async def other_pages(self, seconds: float) -> dict[int, str]:
        """Return the metrics of the other processes of this machine, by their numbers from 1. For
        any event loop.
        """
        parts = self._parts
        return {} if parts is None else await parts.portal.call(_other_pages, parts, seconds)

    async def own_page(self) -> str:
        """Return the metrics of this process. For the event loop of the node."""
        taken = {} if self._parts is None else await self._read(self._parts)
        readings: Readings = {**taken, _RESPONDS: {(): 1}}
        return await trio.to_thread.run_sync(self.text, readings)

    def text(self, readings: Readings) -> str:
        """All metrics, in Prometheus' format, and those that the program has registered with the
        library ``prometheus_client``. For any thread. Reads the size of the data directory, so it
        may block for a moment.
        """
        numbers = dict(readings)
        program_text = _metrics_of_the_program()
        for name, counted in self._counters().items():
            # The readings have a 0 for each known series, which the real counts overwrite.
            numbers[name] = {**readings.get(name, {}), **counted}
        # ``prometheus_client`` may already report the process metrics, which must not appear twice.
        process = () if "\nprocess_" in program_text else process_readings()
        for name, value in (*process, *disk_readings(self.data)):
            numbers[name] = {(): value}
        numbers["flowactor_certificate_expiry_timestamp_seconds"] = self._expiry
        if self._parts is not None:
            identity = self._parts.identity
            numbers["flowactor_info"] = {(_version(), identity.cluster, str(identity.node)): 1}
        histograms = self._histograms()
        lines: list[str] = []
        for name, metric in CATALOG.items():
            if metric.kind == "histogram":
                lines += histogram_lines(metric, histograms[name])
            else:
                lines += number_lines(metric, numbers.get(name, {}))
        return "\n".join((*lines, program_text))

    def _counters(self) -> dict[str, Sample]:
        groups = self._groups
        steps = self._steps
        return {
            "flowactor_runs_started_total": groups.started.values,
            "flowactor_runs_closed_total": groups.closed.values,
            "flowactor_actor_messages_total": groups.actor_messages.values,
            "flowactor_messages_total": groups.messages.values,
            **{f"flowactor_{name}_total": each.values for name, each in groups.tallies.items()},
            "flowactor_step_attempts_total": steps.attempts(),
            "flowactor_task_attempts_total": steps.tasks.attempts(),
            "flowactor_task_runs_closed_total": groups.tasks_closed.values,
            "flowactor_step_retries_total": steps.retries.values,
            "flowactor_undo_attempts_total": steps.undos,
            "flowactor_proposals_total": groups.proposals.values,
            "flowactor_entries_applied_total": groups.applied.values,
            "flowactor_elections_total": groups.elections.values,
            "flowactor_leader_changes_total": groups.leader_changes.values,
            "flowactor_snapshots_total": self._snapshots.values,
            "flowactor_snapshots_sent_bytes_total": self._sent_bytes.values,
            "flowactor_problems_total": self._problems.values,
            "flowactor_cpu_starved_seconds_total": {(): GIL_WATCH.starvation.seconds},
        }

    def _histograms(self) -> dict[str, Mapping[tuple[str, ...], Histogram]]:
        parts = self._parts
        writes: dict[tuple[str, ...], Histogram] = {}
        if parts is not None:
            writes[()] = parts.replicas.writer.durations
        return {
            "flowactor_step_duration_seconds": self._steps.durations(),
            "flowactor_task_duration_seconds": self._steps.tasks.durations(),
            "flowactor_commit_duration_seconds": self._groups.commits.values,
            "flowactor_log_write_duration_seconds": writes,
        }

    # -- in the event loop of the node ------------------------------------------------------------

    async def _read(self, parts: _Parts) -> Readings:
        identity = parts.identity
        slots = parts.steps.slots
        replicas = list(parts.replicas.replicas.values())
        unlabeled = {
            "flowactor_step_slots_taken": slots.taken,
            "flowactor_steps_waiting": slots.waiting,
            "flowactor_workflow_threads_blocked": parts.code.blocked_threads,
            "flowactor_client_connections": parts.acceptor.clients,
            "flowactor_log_written_bytes_total": parts.replicas.writer.statistics().bytes,
        }
        if not self.core:  # the processes of a machine share its slots
            unlabeled["flowactor_step_slots"] = slots.total
        readings: dict[str, dict[tuple[str, ...], float]] = {
            "flowactor_peer_connected": {
                (str(peer),): int(parts.links.connected(peer)) for peer in parts.links.members()
            },
            **{name: {(): value} for name, value in unlabeled.items()},
        }
        tolerance = tolerance_of(parts.replicas.management.machine.topology)
        readings["flowactor_failures_tolerated"] = {(): tolerance.failures}
        if len(tolerance.zones) > 1:
            readings["flowactor_zones_needed"] = {(): len(tolerance.needed_zones)}
        overloads = readings["flowactor_overload_steps"] = {(each,): 0 for each in RESOURCES}
        if overload := overload_of(slots):
            resource, waiting_steps = overload
            overloads[resource,] = waiting_steps
        overloads["processes",] = sum(steps for steps, _ in slots.process_waits())
        if self.admission is not None:
            refused = self.admission.refused.items()
            readings["flowactor_requests_refused_total"] = {(why,): n for why, n in refused}
            readings["flowactor_requests_waiting"] = {(): self.admission.waiting}
        for replica in replicas:
            for name, labels, value in _group_readings(replica):
                readings.setdefault(name, {})[labels] = value
        for name, labels, value in (
            *_run_readings(identity.node, replicas),
            *_problem_readings(identity.node, replicas, parts.links, tolerance),
            *(() if self.workers is None else _label_readings(self.workers.view(identity.node))),
        ):
            readings.setdefault(name, {})[labels] = value
        zeros = zero_series(replicas)
        return {**readings, **zeros, "flowactor_task_runs": await read_open_tasks(replicas)}


async def _other_pages(parts: _Parts, seconds: float) -> dict[int, str]:
    """Fetch the metrics of the machine's other processes. A process that does not answer within
    ``seconds`` gets a page that says only that its engine does not respond.
    """
    this_node = parts.identity.node
    others = [
        x
        for x in parts.replicas.management.machine.topology.processes_of(this_node)
        if x.id != this_node
    ]
    silent_page = "\n".join(number_lines(CATALOG[_RESPONDS], {(): 0}))
    pages = {each.core + 1: silent_page for each in others}

    async def ask(process: NodeRecord) -> None:
        request = Request.without_session(ReadMetrics(), timeout_ms=int(seconds * 1000))
        with suppress(FlowactorError):
            if isinstance(answer := await parts.links.relay(process.id, request), MetricsPage):
                pages[process.core + 1] = answer.text

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for process in others:
                nursery.start_soon(ask, process)
    return pages


def _label_readings(view: WorkersView) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """Yield (metric, labels, value) for each worker label. Workers can choose any labels, so their
    number is capped, and labels that have steps are preferred.
    """
    for label in sorted(view.labels, key=lambda each: not each.slots_wanted)[:METRIC_SERIES_MAX]:
        name = (label.label,)
        yield "flowactor_steps_waiting", name, label.waiting
        yield "flowactor_steps_waited_seconds", name, label.waited_ms / 1000
        yield "flowactor_workers", name, label.workers
        yield "flowactor_worker_slots", name, label.slots
        yield "flowactor_worker_slots_taken", name, label.slots_taken
        yield "flowactor_worker_slots_wanted", name, label.slots_wanted


def _problem_readings(
    node: NodeId, replicas: list[Replica], links: PeerConnections, tolerance: Tolerance
) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """The problems that ``status`` lists, for the groups that this node leads. A later reading
    replaces an earlier one.
    """
    findings: list[Finding] = []
    for group in (replica.group for replica in replicas if replica.group.is_leader):
        if tolerance.expects_replicas and (peers := links.members()):
            voters = group.progress().configuration.voters
            up = {node, *(peer for peer in peers if links.connected(peer) and links.is_alive(peer))}
            health = GroupHealth(group.group, voters, silent=tuple(sorted(set(voters) - up)))
            yield "flowactor_group_spare_voters", (str(group.group),), health.spare
        if isinstance(machine := group.machine, Machine):
            findings += findings_of(machine, group.clock.now_ns(), group.sealer)
            for outbox in outboxes_of(machine, group.clock.now_ns(), group.sealer):
                if outbox.is_current:
                    yield "flowactor_outbox_waiting_rows", (outbox.name,), outbox.waiting
                yield "flowactor_outbox_delay_seconds", (outbox.name,), outbox.waited_ms / 1000
                yield "flowactor_outbox_refused_rows", (outbox.name,), outbox.refused
                yield "flowactor_outbox_needs_attention", (outbox.name,), int(bool(outbox.trouble))
            # Report all queues and schedules as healthy. The findings below override that.
            for name, _ in machine.declarations.served_queues():
                yield "flowactor_queue_stalled", (name,), 0
            for name in islice(machine.actors.watch.schedules().values(), METRIC_SERIES_MAX):
                yield "flowactor_schedule_failing", (name,), 0
    for finding in findings:
        if finding.cause.is_of_queue:
            yield "flowactor_queue_stalled", (finding.name,), 1
        elif finding.cause in (Cause.REFUSED, Cause.SKIPPING):
            yield "flowactor_schedule_failing", (finding.name,), 1


def _run_readings(
    node: NodeId, replicas: list[Replica]
) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """Yield (metric, labels, value) for the runs in this node's groups.

    Except for the runs that the node owns, only the groups that it leads count. A sum over all
    nodes then includes each run once.
    """
    types: Multiset[str] = Multiset()
    failed: Multiset[str] = Multiset()
    parked = owned = undelivered = waited_ns = delay_ns = 0
    queued: dict[tuple[str, str], int] = {}
    updates = promises = 0
    for replica in replicas:
        machine = replica.group.machine
        # The management group has another kind of machine, without runs.
        if not isinstance(machine, Machine):
            continue
        known = machine.nodes.get(node)
        owned += 0 if known is None else known.owned
        if replica.group.is_leader:
            types.update(machine.open_by_type)
            failed.update(machine.actors.failed.totals())
            parked += len(machine.parked)
            undelivered += machine.outbox.unanswered
            waited_ns = max(waited_ns, machine.outbox.waited_ns(replica.group.clock.now_ns()))
            for name, shard in machine.declarations.served_queues():
                for state, size in queue_sizes(machine.actors.rows, shard):
                    queued[name, state] = queued.get((name, state), 0) + size
            updates += machine.records.table(PENDING_UPDATES).count()
            promises += machine.records.table(OPEN_PROMISES).count()
            promises += machine.dormant.counts(WithPromises).total()
            # For overdue dormant runs, ``next_due_ns`` is the next paced wake-up, which would hide
            # how late they are.
            due_ns = earliest(machine.next_due_ns, machine.dormant.wake_times.next_ns)
            if due_ns is not None:
                delay_ns = max(delay_ns, replica.group.clock.now_ns() - due_ns)
    yield "flowactor_runs_owned", (), owned
    yield "flowactor_runs_parked", (), parked
    yield "flowactor_messages_undelivered", (), undelivered
    yield "flowactor_message_delay_seconds", (), waited_ns / NANOSECONDS
    yield "flowactor_updates_pending", (), updates
    yield "flowactor_promises_open", (), promises
    yield "flowactor_timer_delay_seconds", (), delay_ns / NANOSECONDS
    for labels, count in queued.items():
        yield "flowactor_queue_runs", labels, count
    for actor_type, count in failed.items():
        yield "flowactor_actor_failed_messages", (actor_type,), count
    for workflow_type, count in types.items():
        yield "flowactor_runs_open", (workflow_type,), count


@cache
def _version() -> str:
    return version("flowactor")  # reads files


def _metrics_of_the_program() -> str:
    library = sys.modules.get("prometheus_client")
    return "" if library is None else str(library.generate_latest().decode())


def _group_readings(replica: Replica) -> Iterator[tuple[str, tuple[str, ...], float]]:
    """Yield (metric, labels, value) for one replica: its leadership, lag and backup age."""
    group = replica.group
    name = str(replica.group.group)
    status = group.progress()
    yield "flowactor_group_has_leader", (name,), int(status.leader != 0)
    yield "flowactor_group_is_leader", (name,), int(group.is_leader)
    yield "flowactor_apply_lag_entries", (name,), max(0, status.commit_index - group.applied)
    if isinstance(group.machine, Machine) and (since_ns := unprotected_since_ns(group.machine)):
        age_ns = max(0, group.clock.now_ns() - since_ns)
        yield "flowactor_backup_age_seconds", (), age_ns / NANOSECONDS
    if group.is_leader:
        for peer, known in status.peers:
            lag = max(0, status.last_index - known.match_index)
            yield "flowactor_log_lag_entries", (name, str(peer)), lag


# -- series that start at 0 ------------------------------------------------------------------------
#
# The series of counters that are reported as 0 until something is counted.
#
# Prometheus computes an increase from two samples. If a series first appears with the value 1, its
# first event is invisible to ``rate`` and ``increase``, and so to alerts.

_ENDS: Final = tuple(status.value for status in RunStatus if not status.is_open)
_ATTEMPTS: Final = ("completed", "failed", "timed_out", "cancelled")
_MESSAGES: Final = (
    *("start", "signal", "update", "cancel", "terminate", "wait", "reply"),
    *("queue", "admit", "postpone"),
)


def zero_series(replicas: Iterable[Replica]) -> dict[str, Sample]:
    """By metric, all series whose labels are known in advance. Every node reports them, because any
    node may become the one that counts.
    """
    groups = []
    schedules = set[str]()
    registered = set(BUILT_IN_TYPES.items())
    for replica in replicas:
        groups.append(str(replica.group.group))
        if isinstance(machine := replica.group.machine, Machine):
            schedules.update(islice(machine.actors.watch.schedules().values(), METRIC_SERIES_MAX))
            voters = machine.announced_voters()
            registered.update(each for node in voters for each in node.workflows)
    workflows = sorted({name for name, version in registered if version != ACTOR_VERSION})
    actors = sorted({name for name, version in registered if version == ACTOR_VERSION})
    steps = sorted(STEP_NAMES.copy())
    # For each counter, the possible values of each label. Every combination is a series.
    labels: dict[str, tuple[Iterable[str], ...]] = {
        "runs_started": (workflows,),
        "runs_closed": (workflows, _ENDS),
        "runs_deleted": (("retention", "request"),),
        "runs_continued": (workflows,),
        "actor_messages": (actors, ("completed", "failed")),
        "messages": (_MESSAGES, ("accepted",)),
        "schedule_times": (sorted(schedules), ("started", "skipped", "missed", "refused")),
        "updates": (workflows + actors, ("completed", "failed", "refused")),
        "promises": (("resolved", "rejected"),),
        "stream_values": (),
        "step_heartbeats": (),
        "step_attempts": (steps, _ATTEMPTS),
        "step_retries": (steps,),
        "undo_attempts": (steps, _ATTEMPTS),
        **dict.fromkeys(("proposals", "entries_applied", "elections", "leader_changes"), (groups,)),
    }
    return {
        f"flowactor_{name}_total": dict.fromkeys(islice(product(*values), METRIC_SERIES_MAX), 0)
        for name, values in labels.items()
    }
