"""Plans the redelivery of an actor's failed message as a retry of its handler.

Suppose that a handler charges a card, and then fails to ship. The actor's state is unchanged, so a
redelivery must run the handler from its beginning. That makes it a retry whose fork point is the
start: it gets the result of the charge, and repeats the shipping with its idempotency key.

An actor's history is trimmed, so the plan is made when the message fails, and is stored with it.
The state machine adds the checkpoints (``machine.actors.kept_checkpoints``).

A retry keeps the failures that its origin has handled. A redelivery keeps nothing, and would make
those calls again, so it asks first. It also asks before it restarts a child that has failed, and
before it repeats an at-most-once step. A retry would be refused in these two cases.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from attrs import evolve

from flowactor.codec import records
from flowactor.identity import RunId, StepKey
from flowactor.limits import REDELIVERY_BYTES_MAX
from flowactor.machine.actors.kept_checkpoints import renumbered_key
from flowactor.machine.commands import FailRun, ScheduleStep
from flowactor.machine.events import (
    Caution,
    FailedDelivery,
    Forked,
    Guards,
    KeptKey,
    UnknownCall,
    UnknownCalls,
)
from flowactor.machine.forks.failed_calls import failed_calls
from flowactor.machine.forks.plan import doubted_steps
from flowactor.machine.history import HistoryRecord
from flowactor.machine.interaction.checkpoints import digest_of_arguments
from flowactor.workflow.engine.replay import Activated
from flowactor.workflow.forks.cautions import about, cautions_at
from flowactor.workflow.forks.effects import ForkPoint
from flowactor.workflow.forks.finished_work import RunWork
from flowactor.workflow.forks.unknown_outcomes import UnknownOutcomes

_START: Final = ForkPoint(0, repeats=True)
_TOO_LARGE: Final = Caution(
    "The calls of the failed delivery were too large to record, so all of them run again."
)


class _Delivery(NamedTuple):
    """The history of one delivery, in the form of a ``RecordedRun``."""

    run_id: RunId
    history: Sequence[Activated]
    rows: Sequence[HistoryRecord] = ()

    def activations(self) -> Sequence[Activated]:
        return self.history


def plan_redelivery(
    run_id: RunId, history: Sequence[Activated], seed: bytes
) -> FailedDelivery | None:
    """Return what the next delivery must know, or None if this one has left nothing to consider.

    ``history`` looks like a failed run's: it begins with ``RunStarted``, and ends with ``FailRun``.
    """
    delivery = _Delivery(run_id, history)
    work = RunWork(delivery)
    unknown = UnknownOutcomes(delivery, work)
    children = [send for send in work.unfinished_children() if send.key not in work.replies]
    joins = {
        send.target: RunId(send.earlier.run_id if send.earlier else "") or RunId(send.run_id)
        for send in children
    }
    earlier = work.checked_calls(_START, (), joins)
    refused = unknown.refused_steps()
    calls = _with_doubts(_unknown_calls(unknown, refused), work)
    cautions = (*cautions_at(work, unknown, _START), *_own_cautions(work, unknown))
    if not (earlier or calls or cautions):
        return None
    plain = Forked("", run_id, "", run_id)
    plan = evolve(
        plain,
        earlier=earlier,
        kept_keys=tuple(x.kept for x in calls.calls if not x.target) if calls else (),
        unknown=calls,
        guards=Guards(tuple(dict.fromkeys(cautions))),
    )
    if len(records.encode(plan)) > REDELIVERY_BYTES_MAX:
        return FailedDelivery(evolve(plain, guards=Guards((_TOO_LARGE,))), seed)
    return FailedDelivery(plan, seed, _argument_digests(plan, history), refused)


def _unknown_calls(unknown: UnknownOutcomes, refused: Collection[StepKey]) -> UnknownCalls | None:
    """Include the ``refused`` steps, because they have had effects if they have checkpoints."""
    calls = unknown.for_fork(_START, may_ask=True, agents=frozenset(refused))
    # A refused step that the state machine removes must still count as a call of the origin.
    if calls and refused and (others := unknown.for_fork(_START, may_ask=True)):
        return evolve(calls, known=others.known)
    return calls


def _argument_digests(
    plan: Forked, history: Sequence[Activated]
) -> tuple[tuple[StepKey, bytes], ...]:
    """See ``FailedDelivery``. The state machine cannot compute them from encrypted arguments."""
    unfinished = {call.key for call in plan.earlier if call.outcome is None}
    unfinished.update(doubted_steps(plan))
    return tuple(
        (command.step, digest_of_arguments(command))
        for activated in history
        for command in activated.commands
        if isinstance(command, ScheduleStep) and command.step in unfinished
    )


def _with_doubts(unknown: UnknownCalls | None, work: RunWork) -> UnknownCalls | None:
    """An at-most-once step must not run again unasked, even with its key."""
    if unknown is None:
        return None
    commands = (each.command for each in work.every)
    steps = {x.step for x in commands if isinstance(x, ScheduleStep) and x.retry.at_most_once}
    calls = (
        evolve(call, doubt=call.doubt or "its step must run at most once")
        if call.kept.step in steps
        else call
        for call in unknown.calls
    )
    return evolve(unknown, calls=tuple(calls))


def _own_cautions(work: RunWork, unknown: UnknownOutcomes) -> Iterator[Caution]:
    end = work.history[-1].commands[-1]
    assert isinstance(end, FailRun), "the message has failed"
    failed = failed_calls(work.history)
    ended = (each for each in unknown.children() if each.key in work.replies)
    yield from about(
        ended, "The child of {} has not completed, and would start from the beginning."
    )
    finished_at = max((x.position for x in work.effects if x.key in work.outcomes), default=-1)
    handled = (
        each
        for each in work.effects
        if each.key not in end.causes and each.key not in work.outcomes
        if each.key in failed and failed[each.key] <= finished_at
    )
    yield from about(handled, "The handler has continued after a call of {} had failed.")


def renumbered(plan: Forked, number: int) -> Forked:
    """Adapt a plan to the delivery with this number."""

    def key(old: StepKey) -> StepKey:
        return renumbered_key(old, number)

    def kept(old: KeptKey) -> KeptKey:
        return evolve(old, step=key(old.step))

    def call(old: UnknownCall) -> UnknownCall:
        return evolve(old, kept=kept(old.kept))

    return evolve(
        plan,
        earlier=tuple(evolve(each, key=key(each.key)) for each in plan.earlier),
        kept_keys=tuple(map(kept, plan.kept_keys)),
        unknown=plan.unknown and evolve(plan.unknown, calls=tuple(map(call, plan.unknown.calls))),
    )
