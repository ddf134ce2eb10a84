"""Mutants of runs: sessions, owners, steps, signals, timers and the clock of the log."""

from collections.abc import Iterable, Sequence
from typing import Any

from attrs import evolve

from flowactor.cluster.attempts import flight_recorder
from flowactor.cluster.attempts import steps as step_runner
from flowactor.cluster.attempts.flight_recorder import Note
from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.group.batching import BatchStamps
from flowactor.cluster.group.log_clock import LogClock
from flowactor.cluster.group.nursery import Tasks
from flowactor.cluster.group.reads import Reads, RemoteRead
from flowactor.cluster.peers.wall_clocks import WallClocks
from flowactor.cluster.runs.code_session import CodeSession
from flowactor.cluster.runs.owner_leases import OwnerLeases
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.run_actors import RunActors
from flowactor.cluster.user_code import Ticket, hosted_run
from flowactor.codec.sealing import Sealer
from flowactor.identity import NodeId, RunId, SessionId, StepKey
from flowactor.levels import QUOTED_IDS
from flowactor.machine import Machine
from flowactor.machine.attempts import decision
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.clients.sessions import Sessions, SessionState
from flowactor.machine.commands import RetryRule, ScheduleStep
from flowactor.machine.entries import Batch, ClientOperation
from flowactor.machine.events import RunEvent
from flowactor.machine.execution import advance, steps
from flowactor.machine.execution.timers import Deadlines, DueItem, DueQueue
from flowactor.machine.failures import Failure
from flowactor.machine.live_state import LiveState
from flowactor.machine.notices import InboxGrew, Notice
from flowactor.machine.operations import Advance, Consumed, InboxRef, Suspect
from flowactor.machine.owners.load import Load
from flowactor.machine.owners.ownership import Ownership, _crash_advice
from flowactor.machine.replies import Done, Reply, RunStatus
from flowactor.machine.requests import SignalRun
from flowactor.machine.requests.state import MachineState
from flowactor.machine.state import PendingStep, RunState, StepState
from flowactor.raft import Configuration
from flowactor.workflow import Activated
from flowactor.workflow.engine.interpreter import Activation, Interpreter
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import CHANGING_VOTERS, LATE_CODE, SWARM, scripted
from simulations.scenarios import a_run_that_kills, a_stamp_that_was_lost, timers_at_the_same_moment

CLOCKS = "tests/cluster/peers/test_wall_clocks.py"

# -- state and sessions ---------------------------------------------------------------------------


@mutant(Sessions.admit, rule="proposal_once")
def repeated_request_applied(
    original: Original, sessions: Sessions, operation: ClientOperation, clock_ns: int
) -> SessionState | Reply:
    """A request that arrives twice is applied twice."""
    session = sessions._live.get(operation.session)
    if session is not None:
        session.replies.pop(operation.sequence, None)
    admitted: SessionState | Reply = original(sessions, operation, clock_ns)
    return admitted


@mutant(
    Sessions.reply_to,
    rule="proposal_once",
    test="tests/cluster/test_sessions.py::test_repeated_signal_to_a_closed_run",
)
def first_answer_forgotten(
    original: Original, sessions: Sessions, session_id: SessionId, sequence: int
) -> Reply | None:
    """A signal that was accepted is refused when it is sent again after the end of its run."""
    return None


@mutant(ExecutionGroup.hand_over_rows, rule="applied_index_atomic")
def index_ahead_of_its_rows(original: Original, group: ExecutionGroup) -> None:
    """The applied index is stored before the rows are."""
    group.state.write((), group.applied)


@mutant(Ownership._in_order, rule="canonical_bytes", workload=CHANGING_VOTERS)
def order_of_a_mapping(original: Original, ownership: Ownership) -> list[RunState]:
    """Runs get new owners in the order of a mapping, which differs on a restarted node."""
    return list(ownership._live.open.values())


@mutant(LiveState.close_run, rule="terminal_is_absorbing")
def closed_run_stays_open(
    original: Original, state: LiveState, run: RunState, status: RunStatus, **facts: Any
) -> None:
    """A run that has ended counts as open, and can end again."""
    original(state, run, status, **facts)
    state.open[run.run_id] = run


# -- owners ---------------------------------------------------------------------------------------


@mutant(advance._stale, rule="stale_epoch_refused", seeds=200)
def stale_epoch_applied(original: Original, run: RunState, proposed: Advance) -> str:
    """An activation by a previous owner is applied."""
    return str(original(run, evolve(proposed, epoch=run.epoch)))


@mutant(Ownership._assign, rule="owner_epoch_compare_and_set")
def epoch_unchanged(
    original: Original, ownership: Ownership, run: RunState, *rest: Any, **named: Any
) -> None:
    """A new owner acts under the epoch of the previous one."""
    run.epoch -= 1
    original(ownership, run, *rest, **named)


@mutant(Load._is_busy, rule="work_follows_capacity")
def step_is_not_load(original: Original, load: Load, run: RunState) -> bool:
    """A run with a step in progress counts as idle, so its node gets ever more runs."""
    return bool(run.inbox and original(load, run))


@mutant(Ownership.for_start, rule="work_follows_capacity")
def origin_keeps_every_run(
    original: Original, ownership: Ownership, kind: str, version: int, origin: NodeId
) -> NodeId:
    """The node that takes a start owns the run, however busy it is."""
    return ownership.choose(kind, version, origin)


@mutant(
    Ownership._may_move,
    rule="work_follows_capacity",
    test="tests/machine/test_load.py::test_a_step_in_progress_is_not_interrupted",
)
def move_interrupts_a_step(original: Original, ownership: Ownership, run: RunState) -> bool:
    """A run moves when its pause ends, although one of its steps is still in progress."""
    return True


@mutant(steps.restart_steps, rule="new_owner_really_runs")
def steps_not_restarted(original: Original, state: LiveState, run: RunState) -> None:
    """Steps that ran on the previous owner do not get a new attempt on the new one."""


@mutant(OwnerLeases.__init__, rule="leader_waits_a_lease_before_reassigning")
def lease_too_short(
    original: Original,
    leases: OwnerLeases,
    group: ExecutionGroup,
    *,
    lease_seconds: float,
    **others: Any,
) -> None:
    """A node loses its runs after a tenth of a lease, while it still performs them."""
    original(leases, group, lease_seconds=lease_seconds / 10, **others)


@mutant(OwnerLeases._silent_peers, rule="failure_detected_on_idle_cluster")
def dead_nodes_keep_their_runs(original: Original, leases: OwnerLeases) -> list[NodeId]:
    """No leader declares a silent node dead."""
    return []


@mutant(RunActors.open_all, rule="started_runs_found_by_scanning_state")
def open_runs_not_found(original: Original, actors: RunActors) -> None:
    """A restarted node knows only the runs that start after that."""


@mutant(LiveState._schedule_due, rule="started_runs_found_by_scanning_state")
def timers_lost_at_restart(original: Original, state: LiveState, run: RunState) -> None:
    """A restarted node does not know when timers and retries are due."""


@mutant(Machine._find_deadlines, rule="started_runs_found_by_scanning_state")
def timers_not_among_deadlines(original: Original, machine: Machine) -> Deadlines:
    """The machine skips its sweeps although a timer or a retry is due."""
    due, machine._live.due = machine._live.due, DueQueue()
    deadlines: Deadlines = original(machine)
    machine._live.due = due
    return deadlines


# -- idle runs ------------------------------------------------------------------------------------


@mutant(hosted_run.history_events, rule="idle_runs_are_replayed", workload=SWARM)
def last_events_not_replayed(
    original: Original, rows: Iterable[bytes], sealer: Sealer
) -> list[Activated]:
    """A run that comes back to memory has not received the events of its last activation."""
    activations: list[Activated] = list(original(rows, sealer))
    if len(activations) > 1:
        activations[-1] = evolve(activations[-1], events=())
    return activations


@mutant(RunActor.is_idle, rule="idle_runs_are_replayed", workload=SWARM)
def busy_run_dropped(original: Original, actor: RunActor) -> bool:
    """A run leaves memory while its step is executed, and nobody waits for the result."""
    return not (actor.awaits_commit or actor.mailbox.waiting or actor._has_left)


@mutant(RunActors._has_work, rule="idle_runs_are_replayed", workload=SWARM)
def dropped_run_never_wakes(original: Original, actors: RunActors, run_id: RunId) -> bool:
    """Signals and timers do not bring a run back to memory."""
    return False


@mutant(CodeSession._is_current, rule="outdated_answers_are_void", workload=LATE_CODE)
def outdated_answers_count(original: Original, session: CodeSession, ticket: Ticket) -> bool:
    """An answer of an interpreter that was discarded counts as one of its successor."""
    return session.is_open


# -- steps ----------------------------------------------------------------------------------------


@mutant(RunActor._perform, rule="effect_after_output_commit")
def effect_before_commit(original: Original, actor: RunActor, run: RunState, tasks: Tasks) -> None:
    """An owner executes a step before the activation that asked for it is committed."""
    before = actor._proposed
    original(actor, run, tasks)
    proposed = actor._proposed
    if proposed is None or proposed is before:
        return
    for command in proposed.commands:
        if isinstance(command, ScheduleStep):
            due = run, PendingStep(command, 1, StepState.RUNNING, 0)
            call = actor._code.calls[command.step]
            tasks.start_soon(
                actor._steps.execute, call, (command.step, 1), lambda due=due: due, actor.wake
            )


@mutant(RunActor._start_steps, rule="effect_recorded_once")
def body_runs_twice(original: Original, actor: RunActor, run: RunState, tasks: Tasks) -> None:
    """An owner starts steps again that are already running."""
    actor._bodies.clear()
    original(actor, run, tasks)


@mutant(advance._consume, rule="effect_recorded_once")
def result_stays_pending(
    original: Original, state: LiveState, run: RunState, item: Consumed
) -> RunEvent:
    """A step whose result is recorded still counts as running."""
    return item if not isinstance(item, InboxRef) else original(state, run, item)


@mutant(decision._policy_allows, rule="errors_are_values")
def one_attempt_too_many(
    original: Original, rule: RetryRule, attempt: int, failure: Failure
) -> bool:
    """A step is attempted once more than its policy allows."""
    return bool(original(rule, attempt - 1, failure))


@mutant(steps._end, rule="errors_are_values")
def last_failure_lost(
    original: Original,
    state: LiveState,
    run: RunState,
    step: PendingStep,
    failure: Failure,
    reason: Reason,
    outcome: Failure | None = None,
) -> None:
    """The code of a run is not told that the last attempt of a step failed."""
    state.steps.drop(run, step.command.step)


@mutant(step_runner.idempotency_key, rule="structured_keys")
def keys_collide(original: Original, run: RunState, step: StepKey, prefix: str) -> str:
    """The idempotency key does not say which call of a step it belongs to."""
    return f"{run.run_id}/{step[1]}"


@mutant(
    Ownership._suspect, rule="culprit_alone_is_parked", workload=scripted(a_run_that_kills.STORY)
)
def killer_never_parked(original: Original, ownership: Ownership, suspect: Suspect) -> None:
    """A run that ends each process that executes it gets another chance for ever."""


@mutant(
    flight_recorder.blame,
    rule="culprit_alone_is_parked",
    test="tests/cluster/attempts/test_flight_recorder.py::test_who_is_blamed",
)
def all_are_guilty(original: Original, notes: Sequence[Note]) -> list[int]:
    """Whatever was at work when a process died is blamed for it."""
    return [flight_recorder.PROBABLY for _ in notes]


@mutant(
    Ownership._suspect,
    rule="culprit_alone_is_parked",
    test="tests/cluster/attempts/test_poison_jobs.py::test_a_crash_with_two_suspects_parks_neither",
)
def shared_blame_parks(original: Original, ownership: Ownership, suspect: Suspect) -> None:
    """The latest suspect to begin is parked, although an earlier one is still executing."""
    original(ownership, Suspect(suspect.run_id, suspect.step, suspect.weight))


@mutant(
    _crash_advice,
    rule="culprit_alone_is_parked",
    test="tests/machine/test_suspicion.py::test_the_advice_quotes_the_id",
)
def advice_without_quotes(original: Original, run: Any, step_name: str, level: int) -> Any:
    """The command that resumes a parked run lets the shell interpret the run's id."""
    return original(run, step_name, min(level, QUOTED_IDS - 1))


# -- signals and other deliveries -----------------------------------------------------------------


@mutant(SignalRun.apply, rule="one_delivery_path", workload=SWARM)
def signals_lost(
    original: Original,
    signal: SignalRun,
    state: MachineState,
    cause: bytes = b"",
    *,
    may_be_dropped: bool = False,
) -> Reply:
    """One signal in 50 is acknowledged, but never reaches the inbox."""
    if state.live.clock_ns // 1000 % 50 == 0:
        return Done()
    reply: Reply = original(signal, state, cause, may_be_dropped=may_be_dropped)
    return reply


@mutant(advance.leaves_signals, rule="one_delivery_path", workload=SWARM)
def run_ends_before_signals(original: Original, run: RunState, proposed: Advance) -> bool:
    """A run ends by its own code while acknowledged signals wait in its inbox."""
    return run.refused_ends > 0 and bool(original(run, proposed))


@mutant(Interpreter._conclude, rule="one_delivery_path", workload=SWARM)
def signals_after_the_end(original: Original, interpreter: Interpreter, work: Any) -> Activation:
    """The last activation consumes signals that the code of the run never sees."""
    activation: Activation = original(interpreter, work)
    return evolve(activation, unread_from=None)


@mutant(RunActors.notify, rule="one_delivery_path", workload=SWARM)
def signals_wake_no_run(original: Original, actors: RunActors, applied: Sequence[Notice]) -> None:
    """The actor of a run is not told that something arrived in the inbox."""
    original(actors, [notice for notice in applied if not isinstance(notice, InboxGrew)])


@mutant(Reads.answer, rule="waiter_registered_atomically")
def read_waits_for_the_next_entry(
    original: Original, reads: Reads, token: int, index: int, applied: int
) -> list[RemoteRead]:
    """A read whose index is already applied waits until another entry is."""
    return list(original(reads, token, index, -1))


# -- time -----------------------------------------------------------------------------------------


@mutant(DueQueue.pop, rule="timer_fires_once")
def timer_early(original: Original, queue: DueQueue, now_ns: int) -> DueItem | None:
    """A timer fires half a second early."""
    due: DueItem | None = original(queue, now_ns + 500_000_000)
    return due


@mutant(
    Machine._fire_due, rule="timer_fires_once", workload=scripted(timers_at_the_same_moment.STORY)
)
def operations_overtake_timers(original: Original, machine: Machine, batch: Batch) -> None:
    """An entry with operations also fires only a portion of the timers that are due."""
    original(machine, evolve(batch, operations=()))


@mutant(BatchStamps.forget, rule="timer_fires_once", workload=scripted(a_stamp_that_was_lost.STORY))
def lost_stamp_trusted(original: Original, stamps: BatchStamps) -> None:
    """A leader relies on a time stamp of its earlier term, which was lost, to fire timers."""


@mutant(WallClocks.confirmed_ns, rule="timer_fires_once")
def leader_trusts_its_own_clock(
    original: Original, clocks: WallClocks, members: Configuration
) -> int:
    """One wall clock that is ahead moves log time forward, and timers fire early."""
    return clocks._clock.now_ns()


@mutant(
    WallClocks.confirmed_ns,
    rule="timer_fires_once",
    test=f"{CLOCKS}::test_slow_clock_is_outvoted",
)
def log_time_misses_an_outage(
    original: Original, clocks: WallClocks, members: Configuration
) -> int:
    """Log time follows monotonic clocks only: timers are late by the length of an outage."""
    return 0


@mutant(
    LogClock.stamp,
    rule="timer_fires_once",
    test=f"{CLOCKS}::test_log_time_always_advances",
)
def log_time_is_wall_time(original: Original, clock: LogClock) -> int:
    """Log time stops while the wall clocks of a majority are behind it."""
    clock.follow(max(clock._stamp_ns, clock._confirmed_ns()))
    return clock._stamp_ns
