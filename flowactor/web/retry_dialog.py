"""The part of the retry dialog that lists what a retry will repeat and reuse.

``visit.asked`` returns a URL parameter, or "" if it is missing. Two parameters matter here.
``retry`` is set if the visitor has asked for the lists, however long they take to compute.
``repair`` names a step whose failed calls the visitor wants to treat as the cause of the failure.

A failed call is *unexplained* if the run's failure cannot be traced to it. A retry repeats such a
call only if ``repair`` names its step.
"""

from typing import Final

import anyio
from attrs import frozen

from flowactor.client.exports import ExportedHistory
from flowactor.client.forks.previews import preview
from flowactor.errors import FlowactorError
from flowactor.web.panels import RunPageData
from flowactor.web.visit import Visit
from flowactor.workflow.engine.retries.retry_questions import shown_call

_EVENTS_MAX: Final = 500
"""A longer history is only exported if the visitor asks for the lists."""
_EXPORT_SECONDS: Final = 2.0
"""A history whose values take longer than this to read is also exported only on request."""
_CALLS_MAX: Final = 50
"""How many calls each list shows."""


@frozen
class CallList:
    """One list of the dialog. It has ``count`` calls, and ``calls`` describes the first of them."""

    name: str
    title: str
    count: int
    calls: list[str]


@frozen
class RetryDialog:
    """The values for ``retry.html``.

    Attributes:
        unexplained: the failed steps that the visitor can choose to repair.
        is_deferred: the history is long, so the dialog only has a link to the lists.
        problem: why there are no lists.
    """

    lists: tuple[CallList, ...] = ()
    unexplained: tuple[str, ...] = ()
    is_deferred: bool = False
    problem: str = ""


async def retry_dialog(visit: Visit, page: RunPageData) -> RetryDialog:
    """Read the history of a finished run, and plan its retry without starting it."""
    if page.history.count > _EVENTS_MAX and not visit.asked("retry"):
        return RetryDialog(is_deferred=True)
    handle = visit.client.get_handle(page.run.workflow_id, page.run.run_id)
    try:
        with anyio.move_on_after(None if visit.asked("retry") else _EXPORT_SECONDS) as waiting:
            # With ``opened``, the node decrypts and decompresses the values.
            origin = await handle._export(opened=True)  # noqa: SLF001  # as a retry reads it
        if waiting.cancelled_caught:
            return RetryDialog(is_deferred=True)
        return await anyio.to_thread.run_sync(_planned, origin, visit.asked("repair"))
    except FlowactorError as error:
        return RetryDialog(problem=str(error))


def _planned(origin: ExportedHistory, repair: str) -> RetryDialog:
    """Plan the retry of ``origin``, and group its calls by what the retry would do with them."""
    plan = preview(origin, repair)
    groups = (
        ("repeated", "Runs again", plan.repeated),
        ("doubtful", "May have been undone, so it asks you before it keeps the key", plan.doubtful),
        ("unaccounted", "A saga may have undone it, so it asks you first", plan.unaccounted),
        (
            "cleanup",
            "Handled the error, so it asks you first, unless the step declares after_repair",
            plan.cleanup,
        ),
        ("closing", "Asks you first, unless the step declares after_repair", plan.closing),
        ("reused", "Reuses from after the failure", plan.reused),
        ("kept", "Keeps from before the failure", plan.kept),
    )
    lists = (
        CallList(name, title, len(calls), [shown_call(call) for call in calls[:_CALLS_MAX]])
        for name, title, calls in groups
        if calls
    )
    return RetryDialog(tuple(lists), tuple(plan.unexplained))
