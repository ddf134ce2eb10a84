"""Shows beforehand which calls a retry would keep, and which it would repeat."""

from flowactor._support.lazy_classes import frozen
from flowactor.client.exports import ExportedHistory
from flowactor.client.forks.planning import (
    NO_ANCESTORS,
    guarded_point,
    later_calls,
    retry_point,
    unexplained_failures,
    with_cause,
)
from flowactor.machine.events import CallRole, EarlierCall
from flowactor.workflow.engine.retries.kept_keys import as_earlier
from flowactor.workflow.forks.finished_work import RunWork
from flowactor.workflow.forks.unknown_outcomes import UnknownOutcomes


@frozen
class RetryPreview:
    """What a retry would do with the calls of a run, if its code makes the same calls again.

    Attributes:
        kept: the calls that finished before the fork point.
        repeated: the calls that had not finished, or were compensated.
        cleanup: the calls that handled the error. The retry asks about them before it begins.
        reused: the later calls whose results the retry takes.
        closing: the later calls that ran without the failed work.
        unexplained: the steps whose failed calls are only repeated with ``repair``.
        doubtful: the calls that may have been undone, so that the retry asks which key to use.
        unaccounted: the finished calls that a saga may or may not have compensated.
    """

    kept: list[EarlierCall]
    repeated: list[EarlierCall]
    cleanup: list[EarlierCall]
    reused: list[EarlierCall]
    closing: list[EarlierCall]
    unexplained: list[str]
    doubtful: list[EarlierCall]
    unaccounted: list[EarlierCall]


def preview(origin: ExportedHistory, repair: str = "") -> RetryPreview:
    """Describe the retry of a closed run. ``repair`` names a step whose failed calls count as the
    cause of the run's failure. Raises the same errors as ``fork_request``.
    """
    origin = with_cause(origin, repair)
    history = origin.activations()
    work = RunWork(origin)
    point = retry_point(history, origin.status, work)
    later = later_calls(history, work, point, {}, "strict")
    finished = [call for call in later if call.outcome and not call.is_handling]
    # These calls need not run again: they ended before the fork point and are not to be redone, or
    # they finished after it.
    settled = work.settled_before(point) - set(point.redo) | {call.key for call in finished}
    unknown = UnknownOutcomes(origin, work)
    handlers = {each.key for each in unknown.handlers()} & work.outcomes.keys()
    kept = []
    repeated = []
    cleanup = []
    for effect in work.calls():
        call = work.described(effect)
        if point.keeps(effect) and effect.key in work.outcomes:
            kept.append(call)
        elif effect.key in work.cleanup or effect.key in handlers:
            cleanup.append(call)
        elif effect.key not in settled:
            repeated.append(call)
    guarded, _ = guarded_point(work, unknown, point, "keep", NO_ANCESTORS)
    listed = unknown.for_fork(guarded, may_ask=True)
    return RetryPreview(
        kept,
        repeated,
        cleanup,
        reused=[call for call in finished if call.role is not CallRole.CLOSING],
        closing=[
            call for call in finished if call.role is CallRole.CLOSING and not call.may_be_undone
        ],
        unaccounted=[call for call in finished if call.may_be_undone],
        unexplained=list(
            dict.fromkeys(name for _, name, _ in unexplained_failures(history, point))
        ),
        doubtful=[as_earlier(call) for call in listed.calls if call.doubt] if listed else [],
    )
