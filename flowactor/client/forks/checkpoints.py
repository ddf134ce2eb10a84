"""Lets a fork resume the steps that its origin left unfinished, without repeating their effects.

Suppose that a step recorded two results with ``fa.compute``, called a payment service, and then
failed. When a retry runs the step again, the step needs two things from the failed run: the
recorded results (its checkpoints), and its original idempotency key, by which the service can
recognize the payment. ``inherited_checkpoints`` and ``with_resumed_steps`` provide them.

In this module, ``origin`` is the stored rows of the origin's history, and ``history`` is the same
history as a list of activations. The fork receives the events of the first ``point.received``
activations.

A step that a saga has compensated must get neither checkpoints nor its old key. The service would
take the new payment for the refunded one (``tests/features/repair``). If it is unknown whether an
``on_failure`` has undone the step, the fork inherits the checkpoints and asks. It discards them
unless the answer is to keep the key (``workflow.engine.retries.kept_keys``).
"""

from collections.abc import Iterable, Sequence
from typing import Final

from attrs import evolve

from flowactor.identity import RunId, StepKey
from flowactor.levels import RESUMED_STEPS
from flowactor.machine.commands import CancelStep, ScheduleStep
from flowactor.machine.events import (
    CheckpointedCalls,
    Forked,
    KeptKey,
    RunStarted,
    StepCompleted,
    StepEnded,
)
from flowactor.machine.execution.call_identities import key_prefix_of
from flowactor.machine.forks.plan import ForkPlan, doubted_steps
from flowactor.machine.history import Arrived, Checkpoint, HistoryRecord
from flowactor.machine.interaction.checkpoints import digest_of_arguments
from flowactor.workflow import Activated
from flowactor.workflow.forks.compensations import Compensations
from flowactor.workflow.forks.effects import ForkPoint
from flowactor.workflow.forks.keys import kept_key
from flowactor.workflow.steps.checkpoint_positions import START_PREFIX

_MODEL_REQUEST: Final = "__model.request"
"""pydantic-ai has this in the name of each checkpoint that holds an answer of the model."""


def inherited_checkpoints(
    origin: Sequence[HistoryRecord],
    history: Sequence[Activated],
    point: ForkPoint,
    plan: ForkPlan,
    *,
    is_retry: bool,
) -> tuple[Checkpoint, ...]:
    """The checkpoints of the steps that the origin did not complete and the fork resumes.

    A step starts from scratch if it has completed, if a saga has compensated it, or if it was
    called after a fork point that the caller chose. Checkpoints that the origin inherited for a
    step that it has not called yet are passed on.
    """
    recorded = [row for row in origin if isinstance(row, Checkpoint)]
    if not recorded:
        return ()
    steps = {row.step for row in recorded} - _not_resumed(origin, history, point, plan)
    # A retry also resumes the unfinished steps after its fork point, which ``own_earlier`` lists.
    # With checked matching, an empty ``first_key`` means that the step must start from scratch.
    resumable = (x for x in plan.own_earlier if x.first_key or not x.is_checked)
    steps |= {call.key for call in resumable if not (call.outcome or call.is_message)}
    # What a saga may have undone is passed on only to a fork that will ask about it.
    steps -= _still_doubted(origin, history, plan)
    repeated = () if is_retry else _calls(history[point.received :])
    steps |= doubted_steps(plan.forked).keys() - {call.step for call in repeated}
    # A checkpoint is valid only for the arguments with which its step was called. Only a row that
    # the origin has itself inherited has their digest; otherwise ``row.arguments`` is empty.
    digests = {
        each.step: digest_of_arguments(each) for each in _calls(history) if each.step in steps
    }
    started_over = _started_over(history, plan)
    inherited = []
    finished = {(row.step, START_PREFIX + row.key) for row in recorded}
    for row in recorded:
        if (row.step, row.key) in finished:  # the start of a call that has its result
            continue
        if row.step in started_over and not row.attempt:  # the origin has ignored it too
            continue
        digest = digests.get(row.step, row.arguments)
        if row.step in steps and row.arguments in (b"", digest):
            # Attempt 0 marks an inherited result. ``previous`` referred to a row of the origin.
            inherited.append(evolve(row, attempt=0, previous=0, arguments=digest))
    return tuple(inherited)


def with_resumed_steps(
    origin: Sequence[HistoryRecord],
    history: Sequence[Activated],
    point: ForkPoint,
    plan: ForkPlan,
) -> ForkPlan:
    """Fill in ``Forked.resumed``: the prefix of each resumed step's first idempotency key."""
    first = plan.events[0]
    origin_id = plan.origin.run_id
    if not isinstance(first, RunStarted) or first.level < RESUMED_STEPS:
        return plan
    key_prefixes = {
        call.step: key_prefix_of(origin_id, first.level, call) for call in _calls(history)
    }
    # If the origin is itself a fork, the prefixes that it has inherited take precedence.
    for call in _calls(history):
        if call.earlier and call.earlier.first_key and call.earlier.key == call.step:
            key_prefixes[call.step] = RunId(call.earlier.first_key)
    started_over = _started_over(history, plan)
    for row in origin:
        match row:
            case Arrived(event=Forked() as earlier) if earlier.run_id == origin_id:
                key_prefixes.update(x for x in earlier.resumed if x[0] not in started_over)
            case _:
                pass
    dropped = _not_resumed(origin, history, point, plan)
    resumed = tuple((step, prefix) for step, prefix in key_prefixes.items() if step not in dropped)
    inbox = (evolve(e, resumed=resumed) if isinstance(e, Forked) else e for e in plan.inbox)
    return evolve(plan, inbox=tuple(inbox))


def with_checkpointed_calls(
    origin: Sequence[HistoryRecord], history: Sequence[Activated], plan: ForkPlan
) -> ForkPlan:
    """Fill in ``Forked.checkpointed``, by which the fork notices other work in their places.

    Other arguments count only for agents. Any other step loses its checkpoints with them anyway,
    and must keep its ``original_key``, by which ``once`` refuses to write a second time.
    """
    rows = [x for x in origin if isinstance(x, Checkpoint) and not x.key.startswith(START_PREFIX)]
    calls: dict[StepKey, KeptKey] = {}
    for event in (row.event for row in origin if isinstance(row, Arrived)):
        # The origin may not have reached such a call, or may have recorded nothing in it.
        if isinstance(event, Forked):
            calls = {x.step: x for x in event.checkpointed.calls} if event.checkpointed else {}
    steps = {row.step for row in rows} | calls.keys()
    agents = {row.step for row in rows if _MODEL_REQUEST in row.key}
    agents |= {step for step, call in calls.items() if call.digest}
    for call in _calls(history):
        if call.step in steps:
            arguments = call.arguments if call.step in agents else b""
            context = call.note.context if call.note else b""
            calls[call.step] = kept_key(call.step, "", arguments, context)
    resumed = {step for step, _ in plan.forked.resumed}
    resumed |= {call.key for call in plan.own_earlier if not call.outcome}
    listed = tuple(x for x in calls.values() if x.step in resumed and (x.digest or x.context))
    if not listed:
        return plan
    checkpointed = CheckpointedCalls(listed, may_start_over=True)
    return plan.with_forked(evolve(plan.forked, checkpointed=checkpointed))


def _still_doubted(
    origin: Sequence[HistoryRecord], history: Sequence[Activated], plan: ForkPlan
) -> set[StepKey]:
    """If the origin is a fork, the steps that a saga may have undone and it has not called."""
    forks = (x.event for x in origin if isinstance(x, Arrived) and isinstance(x.event, Forked))
    doubted = {step for x in forks if x.run_id == plan.origin.run_id for step in doubted_steps(x)}
    return doubted - {call.step for call in _calls(history)}


def _started_over(history: Sequence[Activated], plan: ForkPlan) -> set[StepKey]:
    """The origin's calls that have ignored what the origin had inherited for their places."""
    return {call.step for call in _calls(history) if call.starts_over_in(plan.origin.run_id)}


def _not_resumed(
    origin: Sequence[HistoryRecord],
    history: Sequence[Activated],
    point: ForkPoint,
    plan: ForkPlan,
) -> set[StepKey]:
    """The steps that the fork does not run, or runs from scratch."""
    arrived = (row.event for row in origin if isinstance(row, Arrived))
    events = [*arrived, *(event for activated in history for event in activated.events)]
    dropped = Compensations(history).undone()
    dropped.update(event.step for event in events if isinstance(event, StepCompleted))
    dropped.update(event.step for event in plan.events if isinstance(event, StepEnded))
    dropped.update(each.step for each in plan.commands if isinstance(each, CancelStep))
    dropped.update(call.step for call in _calls(history[point.received :]))
    return dropped


def _calls(history: Iterable[Activated]) -> list[ScheduleStep]:
    commands = (command for activated in history for command in activated.commands)
    return [command for command in commands if isinstance(command, ScheduleStep)]
