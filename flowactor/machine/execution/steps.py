"""Decides when the attempts of a step begin, and what follows when they end. A step is executed at
least once and recorded exactly once.

An attempt ends in one of three ways:

- An ``Advance`` consumes its ``StepCompleted``.
- It fails. Then a retry follows, or a ``StepEnded`` in the inbox.
- The run gets a new owner, and the next attempt starts at once.

Each of them checks the number of the attempt, so an outcome counts only once, and late outcomes of
earlier attempts are ignored. ``machine.attempts.decision`` says what follows an attempt without a
result. For each attempt that does not count, the limit of the pending step rises by one.

The start of a step that is not repeatable is recorded before its body runs. A new owner takes over
the attempt if it has not started. Otherwise the step ends with an unknown outcome, unless it is a
single attempt on a worker, whose body the new owner may still adopt.

A step with a place in a queue is ``QUEUED`` before each attempt, and the attempt starts when the
queue admits it (``queues.queued_steps``).

If the code waits for a step that it has cancelled, the attempt stays running until its owner
reports any outcome, its time is up, or the run gets a new owner. No further attempt follows.

**What a change must preserve.** An attempt that may have begun must never begin again under the
same number. See ``tests/machine/test_steps.py``.

The path of a request, 20 of 20. The next activation begins at ``cluster.runs.run_actor`` again.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from attrs import evolve

from flowactor.codec import records
from flowactor.codec.records import encode
from flowactor.codec.truncation import shortened
from flowactor.identity import RunId, StepKey, describe_key
from flowactor.levels import (
    ATTEMPT_REASONS,
    BRIEF_FAILURES,
    FAILING_STEPS,
    IDLE_STEPS_LEAVE_QUEUES,
    QUIETER_REPORTS,
)
from flowactor.limits import (
    BRIEF_FAILURE_BYTES_MAX,
    NANOSECONDS,
    QUEUE_DECLARATION_SECONDS,
    WHOLE_FAILURES,
)
from flowactor.machine.attempts.decision import Verdict, decide, delay_ns, outcome_unknown
from flowactor.machine.attempts.reasons import Phase, Reason
from flowactor.machine.commands import CancelStep, ScheduleStep
from flowactor.machine.events import StepEnded
from flowactor.machine.execution.timers import DueKind
from flowactor.machine.failures import CLEANED_UP, CLEANUP_LOST, CLEANUP_TIMED_OUT, Failure
from flowactor.machine.history import AttemptFailed, AttemptStarted, Checkpoint
from flowactor.machine.interaction.heartbeats import ReportProgress
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.kinds import Admit
from flowactor.machine.notices import ProgressRecorded
from flowactor.machine.operations import FailAttempt, ReturnSlot
from flowactor.machine.owners.stopped_bodies import note_stopped_body
from flowactor.machine.queues.kept_slots import keep_slot, overstay
from flowactor.machine.queues.queued_steps import QueuedStep, name_in_queue
from flowactor.machine.replies import RunStatus
from flowactor.machine.state import PendingStep, RunState, StepState
from flowactor.machine.values.sealed_failures import is_sealed_failure
from flowactor.machine.values.shared_values import joined, shared_checkpoint

if TYPE_CHECKING:
    from flowactor.machine.queues.declarations import Declarations

_OWNER_LOST: Final = Failure(
    "flowactor.errors.WorkerLost", "its node crashed, stopped or lost the run"
)
_PAUSED: Final = Failure("flowactor.errors.Unavailable", "its run was paused")


def wait_after_ns(
    run: RunState, step: PendingStep, failure: Failure, lost_commits: int, now_ns: int
) -> int | None:
    """How long the next attempt will wait if this one fails now; None if there is none."""
    if not decide(step.rule, step.attempt, failure.reason, failure, lost_commits).runs_again:
        return None
    call = run.run_id, step.command.step
    wait_ns = delay_ns(step.rule, call, step.attempt, failure.reason, failure, now_ns)
    return None if step.deadline_ns and now_ns + wait_ns >= step.deadline_ns else wait_ns


def schedule_step(live: LiveState, run: RunState, command: ScheduleStep) -> None:
    """Start the first attempt of a step, or let it wait for its queue."""
    if command.is_job:
        live.queued.note_job(run)
    # The number counts the attempts that have started. A queued step has none yet.
    if command.place is None:
        live.steps.begin_attempt(run, PendingStep(command, 1, StepState.RUNNING, live.clock_ns))
    else:
        send_to_queue(live, run, PendingStep(command, 0, StepState.QUEUED, live.clock_ns))


def cancel_step(live: LiveState, run: RunState, command: CancelStep) -> None:
    """Cancel a step. If the workflow code ``waits`` for it, a running body gets ``cleanup_ns`` to
    end, and the code is told once no body is running. Otherwise the step is simply dropped.
    """
    step = run.steps.get(command.step)
    if step is None or not command.waits:
        if step is not None and step.state is StepState.RUNNING:
            note_stopped_body(live, run)
            keep_slot(live, run, step)
        live.steps.drop(run, command.step)
    elif step.state is StepState.RUNNING:
        # A nonzero due time is what marks a running step as cancelled.
        due_ns = live.clock_ns + max(step.command.cleanup_ns, 1)
        live.steps.change(run, step, StepState.RUNNING, due_ns)
    else:
        _give_up(live, run, step, CLEANED_UP)


def fail_attempt(live: LiveState, operation: FailAttempt) -> RunState | None:
    """Schedule a retry of the step, or end it. Returns its run, unless the operation is refused.

    A report from an earlier epoch is refused.
    """
    run = live.open.get(operation.run_id)
    if run is None or run.status is not RunStatus.RUNNING or run.epoch != operation.epoch:
        epoch = "none" if run is None else f"{run.epoch} ({run.status.value})"
        why = f"of epoch {operation.epoch}, the run's is {epoch}"
        live.refuse(operation.run_id, "FailAttempt", why)
        return None
    key = operation.step
    step = run.steps.get(key)
    if step is None or step.state is not StepState.RUNNING or step.attempt != operation.attempt:
        why = f"attempt {operation.attempt} of {describe_key(key)} is not running"
        live.refuse(operation.run_id, "FailAttempt", why)
        return None
    # The failure has three forms: ``reported`` decides about the retry, ``failure`` is stored with
    # the step, and ``recorded`` may be shortened for the history.
    failure = reported = operation.failure
    if reported.was_cut_off or reported.retry_after_ns is not None:
        # Older clients could not read these fields in a view or a history.
        failure = evolve(reported, was_cut_off=False, retry_after_ns=None, retry_at_ns=0)
    reason = Reason.DEFERRED if reported.was_cut_off else operation.reason
    verdict = _verdict(live, run, step, reason, reported)
    if reason in (Reason.TIMED_OUT, Reason.HOST_LOST):
        note_stopped_body(live, run)
    wait_ns = delay_ns(step.rule, (run.run_id, key), step.attempt, reason, reported, live.clock_ns)
    due_ns = live.clock_ns + wait_ns
    # Failing steps are indexed by their last error, so take the step out while that changes.
    live.failing.leave(run, step)
    if live.level >= FAILING_STEPS:
        live.failing.failed(run, step, live.clock_ns, due_ns)
    recorded = _for_history(step, failure) if live.level >= BRIEF_FAILURES else failure
    step.last_failure = failure
    live.failing.enter(run, step)
    if operation.overstay_ns:
        overstay(live, run, step, operation.overstay_ns)
    if (place := step.command.place) is not None:
        if reported.retry_after_ns is not None:
            # The step has asked for a delay, which also applies to other work with its queue key.
            live.queued_steps.suspend_key(run, key, place.key, due_ns - live.clock_ns)
        live.queued_steps.leave(run, key)
    if step.is_cancelled:
        _give_up(live, run, step, CLEANED_UP)
    elif not verdict.runs_again:
        _end(live, run, step, failure, operation.reason)
    elif step.deadline_ns and due_ns >= step.deadline_ns:
        _end(live, run, step, failure, operation.reason, _out_of_time(step))
    else:
        if not verdict.counts:
            _leave_uncounted(step)
        if reason is Reason.COMMIT_LOST:
            live.progress.note_lost_commit(run.run_id, key)
        elif reason is Reason.NOT_BEGUN:
            _forget_start(live, run, step)
        live.steps.change(run, step, StepState.BACKING_OFF, due_ns)
        live.record(run, AttemptFailed(key, step.attempt, recorded, due_ns, operation.reason))
    return run


def _verdict(
    live: LiveState, run: RunState, step: PendingStep, reason: Reason, failure: Failure
) -> Verdict:
    lost_commits = live.progress.of(run.run_id, step.command.step).lost_commits
    return decide(step.rule, step.attempt, reason, failure, lost_commits)


def _forget_start(live: LiveState, run: RunState, step: PendingStep) -> None:
    """Let an at-most-once step start again, because its body was not called after all."""
    if step.rule.at_most_once and not step.rule.retries_errors:
        live.progress.drop(run.run_id, step.command.step)


def _for_history(step: PendingStep, failure: Failure) -> Failure:
    """Summarize a failure that repeats the previous one. The pending step has the whole failure.

    Messages often contain times or addresses, so only the type and the traceback are compared. The
    traceback of an encrypted failure is hidden, which leaves the type.
    """
    last = step.last_failure
    # The first few failures are kept whole, and then those whose attempt is a power of two.
    is_sample = step.attempt <= WHOLE_FAILURES or step.attempt.bit_count() == 1
    if is_sample or last is None:
        return failure
    if (last.error_type, last.traceback) != (failure.error_type, failure.traceback):
        return failure
    if is_sealed_failure(failure):
        return Failure(failure.error_type, "(the same type of error again)")
    return Failure(failure.error_type, shortened(failure.message, BRIEF_FAILURE_BYTES_MAX))


def report_progress(live: LiveState, report: ReportProgress) -> None:
    """Record what a running attempt has reported, once."""
    run = live.open.get(report.run_id)
    if run is None or not live.progress.is_next(run, report):
        live.refuse(report.run_id, "ReportProgress", "it is repeated, or its attempt is over")
        return
    live.progress.apply(report, live.clock_ns)
    if (report.details or report.values or report.checkpoints) and live.level >= QUIETER_REPORTS:
        live.failing.progressed(run, run.steps[report.step])
    if report.has_begun:
        live.queued_steps.began(run, report.step)
    recorded = []
    for index, (key, own_bytes) in enumerate(report.checkpoints):
        # A checkpoint may be a difference from an earlier value. ``base`` then lists the byte
        # ranges in the history that complete it, and the new row only refers to them.
        base = report.bases[index] if report.bases else ()
        previous = live.checkpoints.last_row(run.run_id, run.steps[report.step].command)
        base_bytes = joined(base, partial(live.history.stored, run.run_id))
        assert base_bytes is not None, "the history is truncated only when no step is pending"
        checkpoint = Checkpoint(report.step, key, own_bytes + base_bytes, report.attempt, previous)
        recorded.append(checkpoint)
        stored = shared_checkpoint(encode(checkpoint), checkpoint.value, base) if base else None
        live.record_checkpoint(run, checkpoint, stored)
    live.notices.append(ProgressRecorded(run.run_id, len(report.values), tuple(recorded)))


def retry(live: LiveState, run: RunState, key: StepKey) -> None:
    """Start the next attempt after the backoff. Ends the step instead if log time has passed its
    deadline, or if it is cancelled.
    """
    step = run.steps[key]
    if step.is_cancelled:
        _give_up(live, run, step, CLEANUP_TIMED_OUT)
    elif step.deadline_ns and live.clock_ns >= step.deadline_ns:
        _give_up(live, run, step, _out_of_time(step))
    elif step.command.place is not None:
        send_to_queue(live, run, step)
    else:
        _start_now(live, run, step)


def retry_at_once(live: LiveState, run: RunState, key: StepKey) -> None:
    """End the backoff of a step early."""
    live.due.discard((run.steps[key].due_ns, run.run_id, DueKind.RETRY, key))
    retry(live, run, key)


def restart_steps(live: LiveState, run: RunState) -> None:
    """Start new attempts for the steps that the previous owner may have run. Steps that are backing
    off keep their attempt and their time. In a run that is held, this waits for the release.
    """
    if hold := live.hold_of(run.run_id):
        live.set_hold(run, evolve(hold, has_new_owner=True))
        release_slots(live, run)
        return
    # In a planned handover, the previous owner has promised that it never began these attempts.
    released = live.steps.take_released(run) if run.steps else ()
    for key, step in sorted(run.steps.items()):
        if step.state is not StepState.RUNNING:
            continue
        # A queued step may have lost its slot in ``release_slots``, and must then queue again.
        lacks_slot = step.command.place is not None and not live.queued_steps.has_slot(run, key)
        if live.steps.starts_in_this_entry(run, key) and not lacks_slot:
            continue  # the previous owner never saw this attempt
        if step.is_cancelled:
            _give_up(live, run, step, CLEANUP_LOST)
            continue
        if step.rule.is_repeatable:
            may_have_begun = key not in released
        else:
            may_have_begun = live.progress.has_started(run.run_id, step)
        if may_have_begun or lacks_slot:
            phase = Phase.MAY_HAVE_BEGUN if may_have_begun else Phase.WAITING
            _replace_attempt(live, run, step, phase.reason_for(Reason.OWNER_LOST))
        elif step.rule.is_repeatable:
            live.steps.begin_attempt(run, step)  # the attempt keeps its number


def _replace_attempt(live: LiveState, run: RunState, step: PendingStep, reason: Reason) -> None:
    """End an attempt that has lost its owner, and start the next one at once if there is one."""
    key = step.command.step
    has_reasons = live.level >= ATTEMPT_REASONS
    verdict = _verdict(live, run, step, reason, _OWNER_LOST)
    counts = verdict.counts
    if not has_reasons:
        counts = step.rule.at_most_once or not step.rule.counts_only_failures
    if not verdict.runs_again:
        if not (step.rule.is_single and live.progress.of(run.run_id, key).holder):
            failure = outcome_unknown(key, step.rule, "its node stopped or lost the run")
            _end(live, run, step, failure, reason if has_reasons else Reason.RAISED)
            return
        live.progress.await_adoption(run.run_id, key)
    _note_interruption(live, run, step, reason, _OWNER_LOST)
    if not counts:
        _leave_uncounted(step)
    if step.command.place is None:
        _next_attempt(live, run, step)
    else:
        send_to_queue(live, run, step)


def _note_interruption(
    live: LiveState, run: RunState, step: PendingStep, reason: Reason, failure: Failure
) -> None:
    """Record why an attempt has ended without a report. The step does not count as failing."""
    if live.level >= ATTEMPT_REASONS:
        retry_ns = max(live.clock_ns, 1)
        live.record(run, AttemptFailed(step.command.step, step.attempt, failure, retry_ns, reason))


def release_slots(live: LiveState, run: RunState) -> None:
    """Free the queue slots of a run whose attempts were cut off and cannot start again yet. They
    join their queues again in ``restart_steps``.
    """
    if live.level >= IDLE_STEPS_LEAVE_QUEUES:
        for key, step in sorted(run.steps.items()):
            if step.command.place is not None and step.state is StepState.RUNNING:
                live.queued_steps.leave(run, key)


def return_slot(live: LiveState, operation: ReturnSlot) -> None:
    """Let an attempt that has not begun join its queue again when the run continues."""
    run = live.open.get(operation.run_id)
    step = run.steps.get(operation.step) if run and run.epoch == operation.epoch else None
    if not run or not step or (step.state, step.attempt) != (StepState.RUNNING, operation.attempt):
        live.refuse(operation.run_id, "ReturnSlot", "the attempt is over")
    elif step.is_cancelled:
        _give_up(live, run, step, CLEANED_UP)
    else:
        live.queued_steps.leave(run, operation.step)
        _note_interruption(live, run, step, Reason.NOT_BEGUN, _PAUSED)
        _leave_uncounted(step)
        send_to_queue(live, run, step)


def send_to_queue(live: LiveState, run: RunState, step: PendingStep) -> None:
    """Let the next attempt join its queue when the entry ends, or when the run continues. A step
    that ends before then, as the finished steps of a fork do, never reaches the queue.
    """
    live.steps.change(run, step, StepState.QUEUED, max(live.clock_ns, 1))


def join_queue(live: LiveState, queues: "Declarations", run: RunState, key: StepKey) -> None:
    """Let a queued step that is due join its queue. Ends the step instead if its time is up, or if
    there is no such queue.
    """
    step = run.steps[key]
    queued = live.queued_steps.of(run, key)
    place = step.command.place
    assert place is not None, "only a step with a place is queued"
    if step.deadline_ns and live.clock_ns >= step.deadline_ns:
        _give_up(live, run, step, _out_of_time(step))
    elif queued is None and (refusal := queues.refusal(place)):
        # A new node needs a moment to declare its queues, so try once more before failing.
        last_try_ns = step.scheduled_ns + QUEUE_DECLARATION_SECONDS * NANOSECONDS
        if live.clock_ns < last_try_ns:
            live.steps.change(run, step, StepState.QUEUED, last_try_ns)
        else:
            error = f"flowactor.errors.{refusal.code}"
            _give_up(live, run, step, Failure(error, refusal.message, retryable=False))
    else:
        id_in_queue = f"{run.run_id} {name_in_queue(key)}"
        queued = queued or QueuedStep(key, queues.shard_for(place, RunId(id_in_queue)))
        live.queued_steps.join(run, queued, place, step.attempt + 1)
        live.queued.waits_for(run, place.queue, id_in_queue, live.inspect)
        live.steps.change(run, step, StepState.QUEUED, step.deadline_ns)


def admit(live: LiveState, run: RunState, message: Admit) -> bool:
    """Start the attempt that a queue has admitted. Returns False if it cannot start. A step of a
    paused or parked run gives the slot back, and joins again when the run continues.
    """
    queued = live.queued_steps.named(run, message.step)
    if queued is None or queued.status != "waiting":
        return False
    step = run.steps[queued.step]
    if live.hold_of(run.run_id) or run.status is not RunStatus.RUNNING:
        live.queued_steps.leave(run, queued.step)
        send_to_queue(live, run, step)
        return False
    live.queued_steps.admitted(run, queued, reports=message.reports)
    _start_now(live, run, step)
    return True


def _leave_uncounted(step: PendingStep) -> None:
    """Allow one more attempt in place of the current one. The caller must store the step."""
    if step.rule.attempts_max:
        rule = evolve(step.rule, attempts_max=step.rule.attempts_max + 1)
        step.command = evolve(step.command, retry=rule)


def _start_now(live: LiveState, run: RunState, step: PendingStep) -> None:
    live.steps.change(run, step, StepState.RUNNING, due_ns=0)
    _next_attempt(live, run, step)
    live.steps.mark_due(run, step.command.step)


def _next_attempt(live: LiveState, run: RunState, step: PendingStep) -> None:
    step.attempt += 1
    live.steps.begin_attempt(run, step)
    live.record(run, AttemptStarted(step.command.step, step.attempt))


def _end(
    live: LiveState,
    run: RunState,
    step: PendingStep,
    failure: Failure,
    reason: Reason,
    outcome: Failure | None = None,
) -> None:
    """End the step after an attempt failed with ``failure``. Unlike ``_give_up``, this also records
    the failed attempt. The run's code gets ``outcome``, or else ``failure``.
    """
    # A retry time of 0 means that no retry follows.
    live.record(run, AttemptFailed(step.command.step, step.attempt, failure, 0, reason))
    _give_up(live, run, step, outcome or failure)


def _give_up(live: LiveState, run: RunState, step: PendingStep, failure: Failure) -> None:
    """Remove a pending step, and put its failure into the run's inbox."""
    live.steps.drop(run, step.command.step)
    live.enqueue(run, StepEnded(step.command.step, step.attempt, failure))


def _out_of_time(step: PendingStep) -> Failure:
    name = describe_key(step.command.step)
    limit = step.command.schedule_to_close_ns / NANOSECONDS
    return Failure(
        "flowactor.errors.StepTimedOut",
        f"step {name} was not done within its schedule_to_close of {limit:g} s",
        records.encode_plain({"kind": "schedule_to_close"}),
        cause=step.last_failure,
        retryable=False,
    )
