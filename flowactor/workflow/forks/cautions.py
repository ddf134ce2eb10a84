"""Lists the calls by which a failed run may have undone or replaced the work of its retry.

``workflow.engine.retries.cautions`` asks about them. A call counts if it has had its effect, or may
have, and the run made it in reaction to an error:

- It was made in an ``except`` or ``finally`` block, or in the exit of ``async with``, while an
  error was being handled. Python does not tell these apart, and each can refund a payment.
- It is a closing call whose values all come from one finished call. Code can note an
  error in its ``except`` block, and call ``refund(receipt)`` later.

The compensations of a saga do not count, because the retry repeats what they have undone. A fork
with ``before`` may keep such a call, and then it asks too.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator

from flowactor.machine.commands import ScheduleStep
from flowactor.machine.events import CallDecided, CallRole, Caution
from flowactor.workflow.engine.retries.item_values import Values, values_of, values_of_payload
from flowactor.workflow.engine.retries.kept_keys import as_call
from flowactor.workflow.forks.effects import ForkPoint, RecordedEffect
from flowactor.workflow.forks.finished_work import RunWork, names_of
from flowactor.workflow.forks.unknown_outcomes import UnknownOutcomes


def cautions_at(work: RunWork, unknown: UnknownOutcomes, point: ForkPoint) -> tuple[Caution, ...]:
    """The cautions of a retry that starts at this point."""
    handlers = [each for each in unknown.handlers() if each.position >= point.position]
    found = (
        *_unanswered(work, unknown),
        *about(handlers, "The failed run has called {} while it was handling an error."),
        *about(_reactions(work, point), "The failed run has called {} after its error."),
    )
    return tuple({(each.workflow_type, each.step): each for each in found}.values())


def cautions_about_kept(work: RunWork, point: ForkPoint) -> tuple[Caution, ...]:
    """The cautions of a fork whose caller has chosen a point after a compensated call. It would
    ship an order that was refunded, unless somebody has repeated the payment by hand.
    """
    undone = (work.sagas.compensated_before(point) & work.completed) - work.unaccounted.keys()
    names = names_of([each.key for each in work.every if each.key in undone])
    if not names:
        return ()
    return (Caution(f"The fork keeps the result of {names}, which a saga has compensated."),)


def cautions_for_child(
    work: RunWork, unknown: UnknownOutcomes, start: RecordedEffect, parent_id: str, parent_type: str
) -> Iterator[Caution]:
    """The cautions that a run passes on to the retry of the child that it began with ``start``."""
    handlers = (each for each in unknown.handlers() if each.number > start.number)
    for each in about(handlers, "has called {} while it was handling an error."):
        yield Caution(f"The parent {parent_id!r} {each.text}", each.step, parent_type)
    if work.sagas.kept_at(ForkPoint(start.position, repeats=True)):
        yield Caution(f"The parent {parent_id!r} has compensated steps that preceded this run.")


def about(calls: Iterable[RecordedEffect], template: str) -> list[Caution]:
    """One caution for each name among these calls."""
    names = {
        each.command.name if isinstance(each.command, ScheduleStep) else each.key[1]: None
        for each in calls
    }
    return [Caution(template.format(name), name) for name in names]


def _unanswered(work: RunWork, unknown: UnknownOutcomes) -> tuple[Caution, ...]:
    """If the run is itself a retry that has not got past its cautions, these still apply."""
    forked = unknown.steps.forked
    if forked is None or forked.guards is None:
        return ()
    if any(isinstance(each, CallDecided) and each.run_id == forked.run_id for each in work.events):
        return ()
    return forked.guards.cautions


def _reactions(work: RunWork, point: ForkPoint) -> Iterator[RecordedEffect]:
    """The closing calls whose values all come from the arguments and result of a finished call."""
    later = work.checked_calls(point, (), {})
    closing = {call.key for call in later if call.role is CallRole.CLOSING}
    if not closing:
        return
    # By value, the finished calls so far that have it: their names, and all their values.
    sources = defaultdict[str, list[tuple[str, Values]]](list)
    for each in work.effects:
        _, name, _ = each.key
        values = values_of(as_call(each.command))
        if each.key in closing:
            candidates = min((sources[value] for value in values), key=len, default=[])
            if any(name != other and values <= given for other, given in candidates):
                yield each
        elif outcome := work.outcomes.get(each.key):
            given = values.union(values_of_payload(outcome.result))
            for value in given:
                sources[value].append((name, given))
