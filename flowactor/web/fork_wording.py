"""Describes the fork of a run, for the label of its button."""

from collections.abc import Iterator

from attrs import evolve

from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.protocol.requests import Ended
from flowactor.web.actions import FORK, Action, Field
from flowactor.web.history_rows import HistoryRows, Row
from flowactor.workflow import members_of, message_of

_KEEPS = "A new run (a fork) keeps the results of the earlier steps, and"


def fork_action(ended: Ended, history: HistoryRows) -> Action:
    """The action ``FORK`` with the wording for this run."""
    if ended.status is RunStatus.COMPLETED:
        return evolve(
            FORK,
            title="Run again from a step",
            help=f"{_KEEPS} repeats everything from the step that you name.",
            fields=(Field("before", "Step", "its name in the timeline", is_required=True),),
        )
    sagas = [row for row in history.rows if row.kind == "saga"]
    if ended.status is RunStatus.CANCELLED:
        title, does = (
            "Continue from before the cancellation",
            "continues as if it had not been cancelled",
        )
    elif ended.status is not RunStatus.FAILED:
        title, does, sagas = "Continue where it stopped", "repeats the unfinished ones", []
    elif (cause := _cause(ended.failure, history)) is None:
        title, does = "Retry from the failure", "continues from just before the error"
    elif any(saga.start_ns >= cause.end_ns for saga in sagas):
        title, does = "Retry from the first compensated step", "repeats what the saga has undone"
        sagas = []
    else:
        title, does = f"Retry from the failed {cause.kind}", f"tries {cause.title} again"
        sagas = []
    note = " If a saga has compensated because of this, its steps run again too." * bool(sagas)
    return evolve(FORK, title=title, help=f"{_KEEPS} {does}.{note}")


def _cause(failure: Failure | None, history: HistoryRows) -> Row | None:
    """The step or child whose error has failed the run. None if the code raised its own error."""
    errors = tuple(_errors_in(failure))
    rows = (row for row in reversed(history.rows) if row.kind in ("step", "child"))
    return next((r for r in rows if r.outcome == "failed" and r.error.endswith(errors)), None)


def _errors_in(failure: Failure | None) -> Iterator[str]:
    if failure is not None:
        yield f"{failure.error_type.rpartition('.')[2]}: {message_of(failure)}"
        for inner in (failure.cause, *members_of(failure)):
            yield from _errors_in(inner)
