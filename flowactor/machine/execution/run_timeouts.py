"""Ends a run at its timeout, after it has cleaned up (rule *timeout_allows_cleanup*).

At its deadline, the run is cancelled and gets a second deadline. It closes as ``timed_out`` when
its code ends, whatever the outcome is, or else at the second deadline. A run that has nothing to
clean up, or that is paused or parked, closes at once. So does a run that began below level 13.
The exception is a run that waits for a node with a new field, which a correct deploy can cause.

A run whose timeout has passed between a backup and its restore also closes at once. It may have
completed in the lost cluster, so only an operator can tell whether its work should be undone.

If the second deadline is noticed late, the cluster was down, and the run gets its time again. The
same holds if no node has its code, or if its owner has left its events or steps waiting, as the
only node does while it drains.
"""

from typing import TYPE_CHECKING, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.levels import TIMEOUT_CLEANUP
from flowactor.limits import (
    CANCEL_TIMEOUT_SECONDS,
    CLEANUP_OUTAGE_SECONDS,
    CLEANUP_RENEWALS_MAX,
    CLEANUP_SECONDS,
    NANOSECONDS,
)
from flowactor.machine.events import CancelRequested, RunEvent, TimerFired
from flowactor.machine.owners.new_fields import AWAITS_FIELD
from flowactor.machine.replies import RunStatus
from flowactor.machine.rows.run_records import ResidentTable
from flowactor.machine.state import Parking, RunState, StepState

if TYPE_CHECKING:
    from flowactor.machine.live_state import LiveState


@record(2960)
@frozen
class TimingOut:
    """A run is cleaning up after its timeout, and will close with this reason. Since level 13.

    Attributes:
        renewals: how often it has got its time again.
        was_held: its owner was holding it up at the latest deadline, so it has had less time.
    """

    reason: str
    renewals: int = 0
    was_held: bool = False


TIMING_OUT: Final = ResidentTable[TimingOut]("timing_out")
_NOT_UNDONE: Final = (
    ", which passed before the cluster was restored. It has not cleaned up or compensated, because"
    " it may have completed in the lost cluster"
)


def reach_deadline(live: "LiveState", run: RunState, *, precedes_restore: bool) -> None:
    """Handle a run's deadline, which has passed."""
    if timing_out := live.records.table(TIMING_OUT).get(run.run_id):
        _reach_second_deadline(live, run, timing_out)
        return
    reason = live.timeout_reason(run)
    can_clean_up = _can_clean_up(live, run)
    if can_clean_up and precedes_restore:
        reason += _NOT_UNDONE
    if not can_clean_up or precedes_restore or _awaits_node(run):
        live.close_run(run, RunStatus.TIMED_OUT, reason=reason, closed_ns=run.deadline_ns)
        return
    _allow_cleanup(live, run, TimingOut(reason))
    if not run.cancel_requested:
        run.cancel_requested = True
        live.enqueue(run, CancelRequested(reason))


def is_timing_out(live: "LiveState", run: RunState) -> bool:
    """True if the run has reached its timeout, and is still cleaning up."""
    return bool(run.deadline_ns) and live.records.table(TIMING_OUT).get(run.run_id) is not None


def close_if_timed_out(live: "LiveState", run: RunState) -> bool:
    """The run's code has ended. Close the run and return True if it had reached its timeout."""
    timing_out = live.records.table(TIMING_OUT).get(run.run_id) if run.deadline_ns else None
    if timing_out is not None:
        live.close_run(run, RunStatus.TIMED_OUT, reason=timing_out.reason)
    return timing_out is not None


def _reach_second_deadline(live: "LiveState", run: RunState, timing_out: TimingOut) -> None:
    is_late = live.clock_ns - run.deadline_ns > CLEANUP_OUTAGE_SECONDS * NANOSECONDS
    is_held = _awaits_node(run) or _awaits_field(run) or _is_held_by_owner(live, run)
    has_lost_time = is_late or is_held or timing_out.was_held
    if has_lost_time and timing_out.renewals < CLEANUP_RENEWALS_MAX and _can_clean_up(live, run):
        _allow_cleanup(live, run, TimingOut(timing_out.reason, timing_out.renewals + 1, is_held))
    else:
        reason = f"{timing_out.reason}, and its cleanup did not finish in time"
        live.close_run(run, RunStatus.TIMED_OUT, reason=reason, closed_ns=run.deadline_ns)


def _awaits_node(run: RunState) -> bool:
    """True if the run continues by itself as soon as a node has its code."""
    return run.parking is Parking.NO_NODE


def _awaits_field(run: RunState) -> bool:
    """True if the run is parked only until a node with a new field takes it over."""
    return run.parking is Parking.MISMATCH and AWAITS_FIELD in run.reason


def _is_held_by_owner(live: "LiveState", run: RunState) -> bool:
    return bool(run.owner) and (
        _has_steps_in_drain(live, run)
        or any(_is_held_back(live, run, each) for each in run.inbox.values())
    )


def _has_steps_in_drain(live: "LiveState", run: RunState) -> bool:
    """True if the run has pending steps, and its owner is stopping and begins no attempts."""
    return bool(run.steps) and live.nodes[run.owner].is_finishing


def _is_held_back(live: "LiveState", run: RunState, event: RunEvent) -> bool:
    """False for a timer that has only just fired, and if the run's code has recently run."""
    since_ns = max(run.now_ns, event.due_ns if isinstance(event, TimerFired) else 0)
    return live.clock_ns - since_ns > CLEANUP_OUTAGE_SECONDS * NANOSECONDS


def _allow_cleanup(live: "LiveState", run: RunState, timing_out: TimingOut) -> None:
    live.records.table(TIMING_OUT).put(run.run_id, "", timing_out)
    # The time counts from now, because the cluster may have been down at the deadline.
    live.move_deadline(run, live.clock_ns + _wait_ns(live, run) + CLEANUP_SECONDS * NANOSECONDS)


def _can_clean_up(live: "LiveState", run: RunState) -> bool:
    if live.level < TIMEOUT_CLEANUP or not run.position:
        return False
    may_continue = run.status is RunStatus.RUNNING or _awaits_node(run) or _awaits_field(run)
    if not may_continue or live.hold_of(run.run_id):
        return False
    if any(step.command.is_job for step in run.steps.values()):
        return False  # the step is all of its code
    started = live.history.started(run.run_id)
    return started is not None and started.level >= TIMEOUT_CLEANUP


def _wait_ns(live: "LiveState", run: RunState) -> int:
    """The time that the cleanup may spend waiting for the calls that the timeout stops."""
    steps = [step for step in run.steps.values() if step.state is StepState.RUNNING]
    if not steps and not live.outbox.relations.of((run.slot, run.run_id)).children:
        return 0
    return max(CANCEL_TIMEOUT_SECONDS * NANOSECONDS, *(x.command.cleanup_ns for x in steps), 0)
