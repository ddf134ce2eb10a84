"""Passes the checkpoints of a failed message on to its redelivery. Since level 13.

Suppose that a step charges a card with ``fa.compute``, and then fails its handler. As in a fork,
the step must get that result when it runs again. An actor's history is trimmed, so the checkpoints
are copied into the failed message, and back into the history when its redelivery begins.
"""

from typing import Final

from attrs import evolve

from flowactor.identity import StepKey
from flowactor.limits import CHECKPOINT_OVERHEAD_BYTES, REDELIVERY_BYTES_MAX
from flowactor.machine.commands import BeginMessage, EndMessage
from flowactor.machine.events import Caution, FailedDelivery, Forked, Guards, KeptCheckpoint
from flowactor.machine.forks.plan import doubted_steps
from flowactor.machine.history import Checkpoint
from flowactor.machine.live_state import LiveState
from flowactor.machine.state import RunState

_TOO_LARGE: Final = Caution(
    "The checkpoints of the failed delivery were too large to keep, so its unfinished steps repeat"
    " their calls of fa.compute."
)


def with_checkpoints(live: LiveState, run: RunState, end: EndMessage) -> EndMessage:
    """Add the checkpoints of the steps that the redelivery may resume. Call this before the end is
    applied, which forgets them.
    """
    if (delivery := end.delivery) is None:
        return end
    plan = delivery.plan
    digests = dict(delivery.argument_digests)
    resumed = (x.key for x in plan.earlier if x.first_key and not (x.outcome or x.is_message))
    kept: list[KeptCheckpoint] = []
    size = 0
    for step in dict.fromkeys((*resumed, *doubted_steps(plan))):
        for row in live.checkpoints.chain(run.run_id, step):
            size += len(row.key) + len(row.value) + CHECKPOINT_OVERHEAD_BYTES
            if size > REDELIVERY_BYTES_MAX:
                cautions = plan.guards.cautions if plan.guards else ()
                guarded = evolve(plan, guards=Guards((*cautions, _TOO_LARGE)))
                return evolve(end, delivery=FailedDelivery(guarded, delivery.seed))
            arguments = row.arguments or digests.get(step, b"")
            kept.append(KeptCheckpoint(step, row.key, row.value, arguments))
    plan = _knowing_checkpoints(delivery, {each.step for each in kept})
    return evolve(end, delivery=FailedDelivery(plan, delivery.seed, checkpoints=tuple(kept[::-1])))


def _knowing_checkpoints(delivery: FailedDelivery, checkpointed: set[StepKey]) -> Forked:
    """The plan, given the steps that have checkpoints. Other refused steps have had no effect."""
    plan = delivery.plan
    harmless = set(delivery.refused) - checkpointed
    if unknown := plan.unknown:
        calls = tuple(x for x in unknown.calls if x.kept.step not in harmless)
        unknown = evolve(unknown, calls=calls) if calls else None
    return evolve(
        plan,
        earlier=tuple(evolve(x, has_checkpoints=x.key in checkpointed) for x in plan.earlier),
        kept_keys=tuple(x for x in plan.kept_keys if x.step not in harmless),
        unknown=unknown,
    )


def inherit_checkpoints(live: LiveState, run: RunState, begin: BeginMessage) -> None:
    """Give a message that has just begun the checkpoints of its failed delivery, if it has any."""
    delivery: FailedDelivery | None = getattr(begin.event, "delivery", None)
    last_rows: dict[StepKey, int] = {}
    for each in delivery.checkpoints if delivery else ():
        step = renumbered_key(each.step, begin.number)
        row = Checkpoint(step, each.key, each.value, 0, last_rows.get(step, 0), each.arguments)
        live.record_checkpoint(run, row)
        last_rows[step] = run.history_length


def renumbered_key(key: StepKey, number: int) -> StepKey:
    """The key of a call in the delivery with this number, with which its tasks' paths begin."""
    path, name, occurrence = key
    return (number, *path[1:]), name, occurrence
