"""Checks that a cluster recovers in bounded time once its faults are over (I32 to I36). It then
runs the final consistency checks, at both depths.

``wait_until_idle`` is the entry point. It polls ``Recovery.is_over`` until ``missing`` finds no
unfinished work, and then calls ``Recovery.check``. A ``CheckFailed`` that is returned only means
"not yet", and is raised when the deadline has passed.

A ``node`` of type ``int`` is a machine's number, which ``Checkers.node_of`` converts to a
``NodeId``. The two differ after a disk is replaced.

Progress is *promised* only if the sound machines can decide in every group. ``replica.machine`` is
not a computer but a group's replicated state, and its ``elsewhere(name)`` is None if that group
serves the name.

Recovery does not simulate the wait for distant timers. When all other work is done, it skips to
just before the next timer, as if all machines had been suspended. So a run that sleeps for a month
still finishes.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, Protocol

import trio

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec import records
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.api import decode_payload, payload_to_json
from flowactor.identity import (
    SCHEDULE_TYPE,
    GroupId,
    NodeId,
    RunId,
    SessionId,
    actor_of,
    describe_key,
)
from flowactor.limits import NANOSECONDS
from flowactor.machine.events import is_actor_message
from flowactor.machine.forks.decisions import doubtful_call
from flowactor.machine.level import level_awaited
from flowactor.machine.queues.declarations import Declare
from flowactor.machine.queues.declared import LAST_RELEASE, Declaration
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import RunState, RunSummary, StepState
from flowactor.simulation.checks.checkers import FIRST_GROUP, Checkers
from flowactor.simulation.checks.clients import (
    Held,
    ObservedCall,
    check_acknowledged_everywhere,
    check_fresh_reads,
    check_no_phantoms,
    check_session_order,
    final_reads,
)
from flowactor.simulation.checks.deliveries import Accepted, check_deliveries
from flowactor.simulation.checks.features.actor_calls import check_calls
from flowactor.simulation.checks.features.actors import check_state, state_rows
from flowactor.simulation.checks.features.answers import (
    Observed,
    ObservedQueryError,
    check_answers,
    check_ends,
)
from flowactor.simulation.checks.features.bases import check_bases
from flowactor.simulation.checks.features.dormancy import open_runs
from flowactor.simulation.checks.features.idempotency import check_keys
from flowactor.simulation.checks.features.promise_keys import check_promise_keys
from flowactor.simulation.checks.features.queues import check_queues
from flowactor.simulation.checks.features.repairs import check_repaired
from flowactor.simulation.checks.features.retention import check_retention
from flowactor.simulation.checks.linearizability import Undecided, check_linearizable
from flowactor.simulation.checks.runs import RunsChecker
from flowactor.simulation.coverage import QUERY_RAISED
from flowactor.simulation.failure import CheckFailed
from flowactor.simulation.scenario import Signal
from flowactor.simulation.sealing import ClusterKeys
from flowactor.simulation.world import Unfinished, World
from flowactor.workflow import App, decode_failure
from flowactor.workflow.keyed.message import object_at_rest

LOOK_NS: Final = 100_000_000
"""Interval between two looks at the cluster."""
NEAR_NS: Final = 5 * NANOSECONDS
"""Timers due within this time must fire before recovery is complete."""
TERMS_WHEN_HEALED_MAX: Final = 20
ROUNDS_MAX: Final = 100
"""An actor may remind itself forever, and a run continue as new. Time is no longer skipped once
one of them has done so this often.
"""
ATTEMPTS_MAX: Final = 300
"""A step that has no limit and fails this often ends the simulation. It would otherwise be retried
until the horizon. With the default backoff, these attempts last eight hours.
"""
ATTEMPTS_BEFORE_A_TIMER_MAX: Final = 1000
"""The same, while some run has a timer or a timeout that may cancel the step."""


class RecoveringCluster(Protocol):
    """The nodes, as recovery sees them."""

    @property
    def sound(self) -> Sequence[int]:
        """Machines that must work now: healed, and not lost permanently."""

    @property
    def awake(self) -> Collection[int]:
        """Machines that can answer now."""

    def belongs(self, node: int, group: GroupId) -> bool:
        """True if this node's replica must follow the group's leader; False if it may be gone."""

    def is_able(self, group: GroupId) -> bool:
        """True if the sound machines can decide in this group. If not, nothing is promised."""

    def replicas(self) -> Mapping[GroupId, Mapping[int, ExecutionGroup]]:
        """Replicas of all execution groups on serving nodes, by group and machine."""

    def unsettled(self) -> CheckFailed | None:
        """The reason why the cluster has not reached its desired configuration yet; None if it
        has.
        """


class WaitingClients(Protocol):
    """All clients of a run, as recovery sees them."""

    @property
    def waiting(self) -> int:
        """Number of requests that are neither answered nor given up."""

    @property
    def operations(self) -> Sequence[ObservedCall]:
        """All calls on variables."""

    @property
    def acknowledged(self) -> Sequence[tuple[SessionId, int]]:
        """Acknowledged changes, as (session, sequence number)."""

    @property
    def started(self) -> Mapping[str, RunId]:
        """Workflow id -> run id, for every acknowledged start."""

    @property
    def accepted(self) -> Sequence[Accepted]:
        """All acknowledged signals and cancellation requests."""

    @property
    def calls(self) -> Sequence[Observed]:
        """What clients observed of runs and actors, such as the answers to updates and queries."""

    def probe(self, served: Callable[[], None], *, changes: bool) -> None:
        """Start a new client that reads a variable, and call ``served`` when it has its answer.
        With ``changes`` it writes the variable first.
        """


class RecoveryTime(Protocol):
    """Virtual time that can be skipped."""

    @property
    def now_ns(self) -> int:
        """True time since the start of the simulation."""

    def skip(self, nanoseconds: int) -> None:
        """Advance the time without any event happening in between."""


class Recovery:
    """Waits for a cluster to become idle. Created when the faults are over.

    Args:
        cluster: the nodes.
        clients: the clients.
        checkers: all checkers; they know all runs.
        time: skipped when only timers are left.
        patience_seconds: time limit for recovery. Starts again after each skip.
        horizon_seconds: timers further away than this are ignored.

    Attributes:
        end_ns: deadline for the cluster to be idle.
    """

    def __init__(
        self,
        cluster: RecoveringCluster,
        clients: WaitingClients,
        checkers: Checkers,
        time: RecoveryTime,
        *,
        patience_seconds: float,
        horizon_seconds: float,
    ) -> None:
        self._cluster: Final = cluster
        self._clients: Final = clients
        self._checkers: Final = checkers
        self._time: Final = time
        self._horizon_ns: Final = round(horizon_seconds * NANOSECONDS)
        # The Raft terms and the rounds (see ``ROUNDS_MAX``) when the faults ended. The limits apply
        # to the increase since then.
        self._terms: Final = _terms(checkers)
        self._rounds: Final = checkers.runs.books.rounds
        self._patience_ns: Final = round(patience_seconds * NANOSECONDS)
        self._winding_down: Final = WindingDown()
        # Healing may restart the last old node, and the level then needs a moment to rise.
        self._upgraded_ns: Final = time.now_ns + min(NEAR_NS, self._patience_ns // 2)
        self.end_ns = time.now_ns + self._patience_ns

    def is_over(self) -> bool:
        """True if the cluster is idle and no timer is left to wait for. If not, ask again later.

        This also drives the recovery: it pauses schedules, skips time and extends ``end_ns``.

        Raises:
            CheckFailed: the deadline has passed; names the first thing that is missing.
        """
        leaders = list(filter(None, map(self._leading, self._cluster.replicas().values())))
        ids = (book.info.workflow_id for book in self._checkers.runs.runs.values())
        remaining_ns = self.end_ns - self._time.now_ns
        is_late = self._is_endless or remaining_ns < self._patience_ns // 2
        if self._winding_down.go_on(leaders, ids, is_late=is_late):
            self.end_ns = self._time.now_ns + self._patience_ns
            return False
        missing = self.missing()
        if missing is None:
            return not self._skip()
        if self._time.now_ns >= self.end_ns:
            raise self.located(missing)
        return False

    def located(self, failed: CheckFailed) -> CheckFailed:
        """Add to the failure the source lines at which the runs it names are waiting."""
        runs = self._checkers.runs
        locations = (runs.wait_location(run_id) for run_id in failed.runs if run_id in runs.open)
        failed.places = tuple(dict.fromkeys(filter(None, locations)))
        if failed.places:
            failed.add_note(f"the code waits at {', '.join(failed.places)}")
        return failed

    def missing(self) -> CheckFailed | None:
        """The first liveness condition that does not hold yet; None if all hold."""
        if not self.is_promised:
            return None
        cluster = self._cluster
        down = [str(node) for node in cluster.sound if node not in cluster.awake]
        if down:
            return CheckFailed("I32", f"node {', '.join(down)} is down without a fault")
        replicas = cluster.replicas()
        if not replicas:
            return CheckFailed("I32", "no node has an execution group")
        for group, by_node in replicas.items():
            if cluster.is_able(group) and (missing := self._missing_in(group, by_node)):
                return missing
        if self._clients.waiting:
            return CheckFailed("I33", f"{self._clients.waiting} requests still have no answer")
        return cluster.unsettled() or self._unfinished(replicas)

    @property
    def is_promised(self) -> bool:
        """True if all groups can make progress. A group that lost its majority is promised nothing,
        and a request may depend on any group. Groups without a serving member count too.
        """
        topology = self._checkers.topology.topology
        planned = () if topology is None else topology.groups
        groups = {*self._cluster.replicas(), *planned} or {FIRST_GROUP}
        return all(map(self._cluster.is_able, groups))

    def _missing_in(
        self, group: GroupId, replicas: Mapping[int, ExecutionGroup]
    ) -> CheckFailed | None:
        """Check that the group has a leader, and that its sound replicas have caught up."""
        sound = self._awaited(group, replicas)
        leader = self._leader(replicas)
        if leader is None:
            return CheckFailed("I32", "no node leads, although a majority works")
        for node in sound:
            if replicas[node].leader != replicas[leader].leader:
                return CheckFailed("I32", f"node {node} does not follow the leader, node {leader}")
        last = replicas[leader].progress().last_index
        behind = [str(node) for node in sound if replicas[node].applied != last]
        if behind:
            message = f"node {', '.join(behind)} has not applied all entries up to {last}"
            runs = sorted(replicas[leader].machine.runs.items(), key=lambda run: run[1].workflow_id)
            busy = {run_id: repr(run.workflow_id) for run_id, run in runs if run.status.is_open}
            if busy:
                message += f"; runs that keep it busy: {', '.join(busy.values())}"
            return CheckFailed("I34", message, busy)
        return None

    def _awaited(self, group: GroupId, nodes: Collection[int]) -> list[int]:
        """The sound machines among ``nodes`` whose replica must be complete."""
        cluster = self._cluster
        return [node for node in cluster.sound if node in nodes and cluster.belongs(node, group)]

    def _unfinished(
        self, replicas: Mapping[GroupId, Mapping[int, ExecutionGroup]]
    ) -> CheckFailed | None:
        """Report the first reminder, message, deletion or run that still has work to do."""
        sound = [NodeId(self._checkers.node_of(machine)) for machine in self._cluster.sound]
        for leading in filter(None, map(self._leading, replicas.values())):
            # The group's time, or a later time that a majority of the clocks has already reached.
            due_ns = self._checkers.clocks.due_ns(leading, sound)
            actor_due_ns = leading.machine.actors.next_due_ns
            is_actor_due = actor_due_ns is not None and actor_due_ns <= leading.clock.now_ns()
            if is_actor_due and not self._is_endless:
                return CheckFailed("I71", "an actor is not reminded, or does not become idle")
            # A lane holds the undelivered messages from one run to one workflow id.
            # Any lane is unfinished work, so the first is reported.
            for lane in (lane for lanes in leading.machine.outbox.lanes.values() for lane in lanes):
                message = f"a message from {lane.sender!r} to {lane.target!r} stays in the outbox"
                return CheckFailed("I52", message, [lane.run_id])
            for run_id, book in self._checkers.runs.runs.items():
                if 0 < book.expires_ns < due_ns and leading.machine.find("", run_id):
                    return CheckFailed("I80", f"run {run_id} outlasts its retention", [run_id])
            for run in open_runs(leading.machine):
                run_id = run.run_id
                if self._may_keep_waiting(run, leading, due_ns):
                    continue
                actor = leading.machine.actors.active.get(run_id)
                if reason := _pending_work(run, due_ns, is_busy=bool(actor and actor.current)):
                    message = f"run {run.workflow_id!r} ({run_id}) {reason}"
                    return CheckFailed("I36", message, [run_id])
        return None

    def _may_keep_waiting(self, run: RunState, leading: ExecutionGroup, due_ns: int) -> bool:
        """True if the run has a valid reason to make no progress at the log time ``due_ns``."""
        # A run whose step kills its process is meant to stay parked.
        if run.status is RunStatus.PARKED and run.run_id in self._checkers.killers:
            return True
        # A run may also be paused, wait in a queue, or have a delayed start.
        hold = leading.machine.hold_of(run.run_id)
        if hold and (hold.paused or hold.queue or hold.until_ns - due_ns > NEAR_NS):
            return True
        # It may need an upgrade that is no longer expected.
        awaits_level = level_awaited(run.reason) > leading.machine.level
        level_may_rise = self._time.now_ns < self._upgraded_ns
        if awaits_level and not level_may_rise:
            return True
        # Or an operator has to decide whether a retry repeats a call.
        return bool(doubtful_call(run.reason))

    def _leader(self, groups: Mapping[int, ExecutionGroup]) -> int | None:
        """The leader with the highest term; it may be a machine that was not healed."""
        leading = [(group.status.term, node) for node, group in groups.items() if group.is_leader]
        if not leading:
            return None
        _, leader = max(leading)
        return leader

    def _leading(self, replicas: Mapping[int, ExecutionGroup]) -> ExecutionGroup | None:
        """Return the leader's replica, whereas ``_leader`` returns the number of its machine."""
        leader = self._leader(replicas)
        return None if leader is None else replicas[leader]

    @property
    def _is_endless(self) -> bool:
        """True if reminders or runs that continue as new have exceeded ``ROUNDS_MAX``."""
        return self._checkers.runs.books.rounds > self._rounds + ROUNDS_MAX

    def _skip(self) -> bool:
        """Skip to just before the next timer of a run. False if none is near enough."""
        leading = list(filter(None, map(self._leading, self._cluster.replicas().values())))
        self._check_retries([run for group in leading for run in open_runs(group.machine)])
        left = [
            group.machine.next_due_ns - group.clock.now_ns()
            for group in leading
            if group.machine.next_due_ns is not None
        ]
        left_ns = min(left, default=self._horizon_ns)
        if left_ns >= self._horizon_ns or self._is_endless:
            return False
        if left_ns <= 0:
            return True  # a sweep that is due right now hides the timers behind it
        # This is negative if the timer is nearer than ``NEAR_NS``. The clock then stays where it
        # is, but all scheduled events become due that much earlier.
        self._time.skip(left_ns - NEAR_NS)
        self.end_ns = self._time.now_ns + self._patience_ns
        return True

    def _check_retries(self, runs: Sequence[RunState]) -> None:
        """Fail if a step without any limit keeps failing. See ``ATTEMPTS_MAX``."""
        has_timer = any(run.timers or run.deadline_ns for run in runs if run.status.is_open)
        limit = ATTEMPTS_BEFORE_A_TIMER_MAX if has_timer else ATTEMPTS_MAX
        for run in runs:
            for key, step in run.steps.items():
                is_endless = not (step.rule.attempts_max or step.deadline_ns)
                if is_endless and step.attempt >= limit and step.last_failure is not None:
                    failure = self._checkers.keys.opened(step.last_failure)
                    message = (
                        f"{describe_key(key)} has failed {limit} times, last with"
                        f" {failure.error_type}: {failure.message}. Fix the step, or limit its"
                        " attempts with fa.RetryPolicy(maximum_attempts=...)"
                    )
                    raise self.located(CheckFailed("step", message, [run.run_id]))

    # -- final checks -----------------------------------------------------------------------------

    def check(self) -> None:
        """Final checks of the idle cluster: equal states, few elections, client histories that
        match the state.

        Raises:
            CheckFailed: a check failed.
        """
        sound = self._cluster.sound
        replicas = {
            group: {node: by_node[node] for node in self._awaited(group, by_node)}
            for group, by_node in self._cluster.replicas().items()
        }
        for group, by_node in replicas.items():
            checker = self._checkers.of(group).machine
            assert isinstance(checker, RunsChecker), "only execution groups have replicas here"
            for node, replica in by_node.items():
                checker.compare_state(node, replica.applied, replica.machine)
        for group, before in self._terms.items():
            terms = _terms(self._checkers)[group] - before
            if terms > TERMS_WHEN_HEALED_MAX:
                raise CheckFailed("I40", f"{terms} terms in group {group} after the faults ended")
        applied = self._checkers.runs.replied
        check_acknowledged_everywhere(self._clients.acknowledged, dict.fromkeys(sound, applied))
        self._check_runs(replicas)
        if self.is_promised and all(replicas.values()):
            machines = [by_node[min(by_node)].machine for by_node in replicas.values()]
            check_queues(machines)
            check_repaired(machines, self._checkers.runs.runs)
        for workflow_id, run_id in self._clients.started.items():
            if run_id not in self._checkers.runs.runs:
                raise CheckFailed("I17", f"run {workflow_id} was acknowledged, but does not exist")
        try:
            self._check_waits(replicas)
        except CheckFailed as failed:
            raise self.located(failed) from None
        self._check_operations(replicas)

    def _check_runs(self, replicas: Mapping[GroupId, Mapping[int, ExecutionGroup]]) -> None:
        """Every run exists in the group that serves its workflow id, with the recorded status."""
        for run_id, book in self._checkers.runs.runs.items():
            name = book.info.workflow_id
            for by_node in replicas.values():
                for node, replica in by_node.items():
                    if book.is_deleted or replica.machine.elsewhere(name) is not None:
                        continue
                    run = replica.machine.find("", run_id)
                    if run is None or run.status is not book.status:
                        found = "missing" if run is None else run.status.value
                        raise CheckFailed(
                            "I17",
                            f"run {name!r} ({run_id}) is {found} on node {node},"
                            f" but should be {book.status.value}",
                        )

    def _check_waits(self, replicas: Mapping[GroupId, Mapping[int, ExecutionGroup]]) -> None:
        """No run waits for an event that has already happened."""
        books = self._checkers.runs.books
        books.messages.check_idle(books.workflows)
        deleted = {key: b.info.workflow_id for key, b in books.runs.items() if b.is_deleted}
        # Clients do not learn which run of a workflow id has received their request. So leave out
        # the workflow ids that have had a run other than their current run.
        ids = ((book.info.workflow_id, run_id) for run_id, book in books.runs.items())
        gone = {name for name, run_id in ids if books.workflows.get(name) != run_id}
        self._checkers.coverage.update(
            QUERY_RAISED for call in self._clients.calls if isinstance(call, ObservedQueryError)
        )
        check_keys(self._clients.calls)  # idempotency keys; ``checkers.keys`` are for encryption
        ended = [book.end for book in books.runs.values() if book.end is not None]
        check_ends(self._clients.calls, ended, self._checkers.keys)
        for by_node in replicas.values():
            if by_node:  # the replicas have equal states, so one is enough
                self._check_group_waits(next(iter(by_node.values())), deleted, gone)

    def _check_group_waits(
        self, replica: ExecutionGroup, deleted: dict[RunId, str], gone: set[str]
    ) -> None:
        """Compare one group's state with what its runs wait for and what the clients were told.

        ``deleted`` maps deleted runs to their workflow ids. Requests to the workflow ids in
        ``gone`` are not checked.
        """
        keys = self._checkers.runs.books.keys
        runs = list(open_runs(replica.machine))
        # A run leaves its inbox unread while it waits for an upgrade, is on hold (paused, queued or
        # delayed), or waits for an operator's decision about a doubtful call.
        awaiting_level = {run.workflow_id for run in runs if level_awaited(run.reason)}
        # Iterate again: ``hold_of`` only sees a dormant run while ``open_runs`` is at that run.
        for run in open_runs(replica.machine):
            if replica.machine.hold_of(run.run_id):
                awaiting_level.add(run.workflow_id)
        for run in runs:
            if run.workflow_id not in awaiting_level and not doubtful_call(run.reason):
                self._checkers.runs.check_awaited(run)
        check_bases(replica, keys)
        check_retention(replica, deleted)
        calls = [call for call in self._clients.calls if call.act.id not in gone]
        check_answers(calls, replica, keys)
        check_promise_keys(self._checkers.app, calls, replica, keys)
        self._check_actors(replica, gone)
        check_deliveries(
            self._checkers.app,
            [act for act in self._clients.accepted if act.id not in awaiting_level | gone],
            replica,
            lambda run_id: self._checkers.runs.runs[run_id].level,
            keys,
        )

    def _check_actors(self, replica: ExecutionGroup, gone: set[str]) -> None:
        """Check the state of each keyed actor, and its calls unless its id is in ``gone``."""
        for book in self._checkers.runs.runs.values():
            if book.actor and replica.machine.elsewhere(book.info.workflow_id) is None:
                check_state(book.actor, replica.machine, self._checkers.keys)
                if book.info.workflow_id not in gone:
                    check_calls(book.actor, self._clients.calls, self._clients.accepted)

    def _check_operations(self, replicas: Mapping[GroupId, Mapping[int, ExecutionGroup]]) -> None:
        """Check that the calls on variables, followed by the final values, are linearizable."""
        operations = self._clients.operations
        check_fresh_reads(operations)
        check_session_order(operations)
        check_no_phantoms(operations)
        names = sorted({operation.key for operation in operations})
        final = []
        for by_node in replicas.values():
            values: dict[int, dict[str, Held]] = {}
            served = [key for key in names if _serves(by_node, key)]
            for node, replica in by_node.items():
                values[node] = {
                    key: _stored_value(replica, key, self._checkers.keys) for key in served
                }
            final += final_reads(values, served, self._time.now_ns)
        try:
            check_linearizable([*operations, *final])
        except Undecided:
            self._checkers.coverage["linearizability undecided"] += 1

    def publish_results(self, world: World, app: App) -> None:
        """Hand the results of all runs to the world, for the user's invariants."""
        keys = self._checkers.keys
        for book in self._checkers.runs.runs.values():
            if book.is_deleted and book.end is not None:
                world.ended(book.end.workflow_id, _outcome(book.end, app, keys))
        sound = self._cluster.sound
        for replicas in self._cluster.replicas().values():
            # One sound replica of each group is enough.
            for node in [node for node in replicas if node in sound][:1]:
                for run_id in self._checkers.runs.books.workflows.values():
                    run = replicas[node].machine.find("", run_id)
                    if run is not None:
                        _publish_streams(world, replicas[node], run, keys)
                    if run is not None and not run.status.is_open:
                        world.ended(run.workflow_id, _outcome(run, app, keys))
        if self.is_promised:
            for run_id, book in self._checkers.runs.open.items():
                if actor := book.actor:
                    state = object_at_rest(actor.definition, book.info, state_rows(actor.rows))
                    world.actors[book.info.workflow_id] = state
                    if not actor.current:
                        continue
                waits_at = self._checkers.runs.wait_location(run_id) or book.info.workflow_type
                name = book.info.workflow_id
                world.never_ended(name, self._describe_unfinished(name, waits_at))

    def _describe_unfinished(self, workflow_id: str, waits_at: str) -> Unfinished:
        accepted = [act for act in self._clients.accepted if act.id == workflow_id]
        signals = [(act.name, act.arguments) for act in accepted if isinstance(act, Signal)]
        was_cancelled = len(signals) < len(accepted)  # all other accepted acts are cancellations
        return Unfinished(waits_at, tuple(signals), was_cancelled)


async def wait_until_idle(
    cluster: RecoveringCluster,
    clients: WaitingClients,
    checkers: Checkers,
    time: RecoveryTime,
    *,
    patience_seconds: float,
    horizon_seconds: float,
) -> Recovery:
    """Wait until the cluster is idle and serves new clients, then run the final checks.

    The first new client writes and reads. A second one only reads: with no other traffic left, its
    answer cannot depend on someone else's request.

    Args:
        cluster: the nodes, without faults.
        clients: the clients.
        checkers: all checkers of the run.
        time: virtual time.
        patience_seconds: see ``Recovery``.
        horizon_seconds: see ``Recovery``.

    Raises:
        CheckFailed: recovery missed its deadline, or a final check failed.
    """
    recovery = Recovery(
        cluster,
        clients,
        checkers,
        time,
        patience_seconds=patience_seconds,
        horizon_seconds=horizon_seconds,
    )
    for changes in (True, False):
        served = trio.Event()
        if recovery.is_promised:
            clients.probe(served.set, changes=changes)
        while recovery.is_promised and not (recovery.is_over() and served.is_set()):
            if time.now_ns >= recovery.end_ns:
                missing = recovery.missing() or CheckFailed("I33", "a new client got no answer")
                raise recovery.located(missing)
            await trio.sleep(LOOK_NS / NANOSECONDS)
        if not recovery.is_promised:  # a group without a majority may only be discovered late
            checkers.coverage["a majority was lost"] += 1
            return recovery
    recovery.check()
    return recovery


def _publish_streams(
    world: World, group: ExecutionGroup, run: RunSummary, keys: ClusterKeys
) -> None:
    streams = group.machine.streams
    for name in streams.names(run.run_id):
        values = map(keys.opener.open, streams.read(run.run_id, name, 0))
        world.streams[run.workflow_id, name] = [payload_to_json(value) for value in values]


def _terms(checkers: Checkers) -> Mapping[GroupId, int]:
    """Highest term with a leader, by group."""
    return defaultdict(int, {group: c.consensus.last_term for group, c in checkers.groups.items()})


def _pending_work(run: RunState, log_ns: int, *, is_busy: bool) -> str:
    """The reason why this run still has work to do; empty if it only waits for a signal or a
    distant timer.
    """
    if run.status is RunStatus.PARKED:
        return f"is parked: {run.reason}"
    for event in run.inbox.values():
        # A keyed actor handles one message at a time, so the others wait while it is busy.
        if not (is_busy and is_actor_message(event)):
            return "has unread events"
    for step in run.steps.values():
        if step.state is StepState.RUNNING or step.due_ns - log_ns <= NEAR_NS:
            return f"has not ended its step {step.command.name!r}"
    if any(due_ns - log_ns <= NEAR_NS for due_ns in run.timers.values()):
        return "waits for a timer that is due"
    return ""


def _serves(replicas: Mapping[int, ExecutionGroup], name: str) -> bool:
    """True if this group serves the variable. Exactly one group does."""
    return all(replica.machine.elsewhere(name) is None for replica in replicas.values())


def _stored_value(group: ExecutionGroup, name: str, keys: ClusterKeys) -> Held:
    variable = group.machine.variable(name)
    value = variable.value and keys.opener.open(variable.value)
    return Held(None if value is None else decode_payload(value, int, name), variable.version)


def _outcome(run: RunSummary, app: App, keys: ClusterKeys) -> Any:
    """The run's return value, its error, or the status with which it was ended."""
    if run.failure is not None:
        return decode_failure(keys.opened(run.failure))
    if run.status is RunStatus.COMPLETED:
        returns = app.get(run.workflow_type, run.version).run.returns
        return decode_payload(keys.opener.open(run.result or b""), returns, "result")
    return run.status


# -- schedules and queues --------------------------------------------------------------------------

RUNS_MIN: Final = 3


class WindingDown:
    """Pauses each schedule after a few runs, and watches the queues become shorter."""

    def __init__(self) -> None:
        # The ids of the schedules to pause. Each schedule is a keyed actor.
        self._paused: Final[set[str]] = set()
        # The lowest nonzero number of queued runs so far, or None if no run was seen queued.
        self._fewest: int | None = None

    def go_on(
        self, leaders: Sequence[ExecutionGroup], ids: Iterable[str], *, is_late: bool
    ) -> bool:
        """Pause the schedules that have started ``RUNS_MIN`` runs, or all of them if ``is_late``.

        ``ids`` are the workflow ids of all runs. Returns True if the deadline for recovery should
        start again, because another schedule is paused or the queues are shorter than ever.
        """
        workflow_ids = list(ids)
        paused_before = len(self._paused)
        for actor in workflow_ids:
            kind, name = actor_of(actor)
            if kind != SCHEDULE_TYPE:
                continue
            # The ids of a schedule's runs begin with its name and "@".
            if is_late or sum(each.startswith(f"{name}@") for each in workflow_ids) >= RUNS_MIN:
                self._paused.add(actor)
        for actor in sorted(self._paused):
            # A schedule would start runs forever. Pause it with a declaration whose release number
            # overrides the app's.
            arguments = payloads.encode_payload([None, LAST_RELEASE], Any, "a pause")
            pause = (Declaration(actor, LAST_RELEASE, arguments),)
            for group in leaders:
                if group.machine.declarations.new_among(pause):
                    group.propose(records.encode(Declare(pause)))
        queued = sum(
            group.machine.queued.of(run) is not None
            for group in leaders
            for run in open_runs(group.machine)
        )
        if queued and (self._fewest is None or queued < self._fewest):
            self._fewest = queued
            return True
        return len(self._paused) > paused_before
