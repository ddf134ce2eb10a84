"""Gives a fork the outcome of a call that its origin has already made. Since level 8.

If the failed run has charged a card, its retry must not charge it again. The retry's call is
therefore matched with an ``EarlierCall``. If that has an outcome, these functions put it into the
inbox at once, as if the step had run or the receiver had answered.
"""

from attrs import evolve

from flowactor.identity import ACTOR_VERSION, RunId, StepKey
from flowactor.machine.commands import CallNote, ScheduleStep, Send
from flowactor.machine.events import EarlierCall, MessageAnswered, ReplyReceived, StepCompleted
from flowactor.machine.forks.lineage import Lineage
from flowactor.machine.live_state import LiveState
from flowactor.machine.messages.kinds import SendUpdate, StartChild, Wanted
from flowactor.machine.replies import Done
from flowactor.machine.state import RunState


def reuse_step(live: LiveState, run: RunState, call: ScheduleStep, earlier: EarlierCall) -> bool:
    """Complete a step with its earlier result, or return False if there is none and it has to run.
    If it has the same step key as the earlier call, it then keeps its ``original_key``.
    """
    if earlier.outcome is not None:
        live.enqueue(run, StepCompleted(call.step, 0, earlier.outcome.result))
    elif earlier.first_key and earlier.key == call.step and run.version != ACTOR_VERSION:
        live.lineage.resume_step(run.run_id, call.step, RunId(earlier.first_key))
    return earlier.outcome is not None


def original_prefix_of(lineage: Lineage, run: RunState, call: ScheduleStep) -> str:
    """The prefix of the first key of a step that a retry or a redelivery resumes, or else ""."""
    if run.version != ACTOR_VERSION:
        return lineage.first_run_of(run.run_id, call.step)
    # An actor has no rows for its resumed steps, because nothing would ever delete them.
    return call.earlier.first_key if call.earlier and call.earlier.key == call.step else ""


def adjust_inheritance(live: LiveState, run: RunState, call: ScheduleStep, note: CallNote) -> None:
    """Apply what a new call's note says about the work that the fork has inherited."""
    if call.starts_over_in(run.run_id):
        start_over(live, run, call)
    for source in note.choice.moved_from if note.choice else ():
        _move_checkpoints(live, run, call, source)


def start_over(live: LiveState, run: RunState, call: ScheduleStep) -> None:
    """Take from a call what the fork has inherited for its place. Since level 12."""
    live.checkpoints.drop(run.run_id, call.step)
    if run.version != ACTOR_VERSION:
        live.lineage.resume_step(run.run_id, call.step, RunId(""))


def _move_checkpoints(live: LiveState, run: RunState, call: ScheduleStep, source: StepKey) -> None:
    """Give a renamed or moved call the checkpoints that the fork has inherited for ``source``. The
    owner has already compared the arguments of the two calls. Since level 13.
    """
    if source in run.steps:  # another call has taken that place, and its checkpoints
        return
    inherited = [row for row in live.checkpoints.chain(run.run_id, source) if not row.attempt]
    if not inherited:
        return
    live.checkpoints.drop(run.run_id, source)
    previous = 0
    for row in reversed(inherited):
        live.record_checkpoint(run, evolve(row, step=call.step, previous=previous, arguments=b""))
        previous = run.history_length


def reuse_message(live: LiveState, run: RunState, send: Send, earlier: EarlierCall) -> bool:
    """Answer a message with its earlier outcome, or return False if it has to be sent."""
    if earlier.outcome is None:
        return False
    if send.wanted is Wanted.ANY:
        live.enqueue(run, MessageAnswered(send.key, send.target, Done()))
    if isinstance(send.message, StartChild | SendUpdate):
        sender = (send.target, RunId(earlier.run_id))
        live.enqueue(run, ReplyReceived(send.key, *sender, earlier.outcome))
    return True
