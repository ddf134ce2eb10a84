"""The page of a run, and the actions on it.

``action.fits`` tells whether an action applies to a run, and ``page.ended`` is None while the run
is open.
"""

from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final

import anyio
from attrs import evolve
from starlette.responses import Response

from flowactor.client import WorkflowHandle
from flowactor.client.family import RELATIVES_SECONDS, with_origins
from flowactor.client.views.json_shapes import payload
from flowactor.errors import FlowactorError, NotFound, PromiseRejected
from flowactor.identity import ALERT_QUEUE, BUILT_IN_TYPES, actor_of
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import DeleteRun, RetryRun
from flowactor.protocol.requests import Ended, EventView
from flowactor.protocol.run_views import RunView
from flowactor.security import Role
from flowactor.web.actions import (
    ACTIONS,
    DESPITE_PARENT,
    FORK,
    SIGNAL,
    UPDATE,
    Action,
    ActionField,
    action_named,
    for_run,
)
from flowactor.web.history_rows import DisplayRows, Row
from flowactor.web.majority import unless_stopped
from flowactor.web.pages.calls import handlers_of, kinds_of
from flowactor.web.panels import PANELS, RunPageData, read_run_page, types_of
from flowactor.web.retry_dialog import retry_dialog
from flowactor.web.successors import successors_of
from flowactor.web.visit import Visit
from flowactor.workflow import members_of, message_of

_EVENTS_MAX: Final = 200
"""Events in one page."""


async def show(visit: Visit) -> Response:
    """All panels that have something to show."""
    run = await unless_stopped(visit, _handle(visit).describe)
    may_read_values = await visit.may_read_values()
    handlers = await handlers_of(visit, run) if may_read_values else ()
    page = await read_run_page(visit, run, handlers, may_read_values=may_read_values)
    panels = [(panel, await panel.load(page)) for panel in PANELS]
    may_fork = FORK.fits(run) and visit.user.may(FORK.needs, run.workflow_type)
    shows_retry = may_fork and may_read_values and run.status is not RunStatus.COMPLETED
    child = await _first_as_child(visit, run)
    return visit.page(
        "run.html",
        run=run,
        page=page,
        panels=[(panel, values) for panel, values in panels if values is not None],
        actions=[
            _for_family(fork_action(page.ended, page.history, visit.asked("repair")), child)
            if action is FORK and page.ended
            else for_run(action, run)
            for action in ACTIONS
            if visit.user.may(action.needs, run.workflow_type) and action.fits(run)
            if action not in (SIGNAL, UPDATE)  # they have pages of their own
        ],
        retry=await retry_dialog(visit, page) if shows_retry else None,
        parent_warning=child and await _parent_warning(visit, child),
        reported=_reported_run(page),
        call_kinds=kinds_of(page),
        successor=(await successors_of(visit.client, [run]))[run.run_id],
        said=_said(visit, run),
    )


def _reported_run(page: RunPageData) -> tuple[str, str] | None:
    """The workflow id and the run id of the run that an alert reports."""
    if page.history.input and page.run.attributes.get("queue") == ALERT_QUEUE:
        match payload(page.history.input):
            case [{"workflow_id": str(workflow_id), "run_id": str(run_id)}]:
                return workflow_id, run_id
    return None


async def history(visit: Visit) -> Response:
    """A long history from its beginning, page by page; or the value of one event."""
    if visit.asked("event"):
        return await _value(visit)
    run = await _handle(visit).describe()
    skip = visit.number("skip")
    events = await _events(visit, run, skip, _EVENTS_MAX + 1)
    events, has_more = events[:_EVENTS_MAX], len(events) > _EVENTS_MAX
    values = {"events": events, "start_ns": run.started_ns, "hidden": False, "types": types_of(run)}
    return visit.page(
        "history.html", run=run, values=values, skip=skip, size=_EVENTS_MAX, has_more=has_more
    )


async def _value(visit: Visit) -> Response:
    """One value of a history, which was too large for the page of its run."""
    run = await _handle(visit).describe()
    number = visit.number("event")
    events = await _events(visit, run, number - 1, 1) if number else []
    # ``event`` counts from 1, and ``at`` is the event's timestamp. After continue-as-new, the same
    # number may belong to another event, which the timestamp reveals.
    if not events or events[0].stamp_ns != visit.number("at"):
        raise NotFound(f"this value is not in the history of {run.workflow_id} any more")
    return visit.page("value.html", run=run, event=events[0], types=types_of(run))


async def _events(visit: Visit, run: RunView, skip: int, count: int) -> list[EventView]:
    handle = visit.client.get_handle(run.workflow_id, run.run_id)
    return await visit.site.histories.events(visit.user, handle, run, skip, count)


def _handle(visit: Visit) -> WorkflowHandle[Any]:
    return visit.client.get_handle(visit.asked("id"), visit.asked("run"))


def _said(visit: Visit, run: RunView) -> str:
    """The confirmation of an action that has redirected back to this page.

    It is encoded in the query parameter ``did``. For example, ``pause:1`` means that the run was
    paused, and ``pause:`` means that the action changed nothing.
    """
    name, _, changed = visit.asked("did").partition(":")
    if not name:
        return ""
    if name == "start":
        return f"{run.workflow_id}: {'started' if changed else 'was started before'}"
    if (name, changed) == ("promise", "closed"):
        return f"{run.workflow_id}: the promise was already answered, or its run has ended"
    if name == "promise":
        return f"{run.workflow_id}: promise {'answered' if changed else 'was answered before'}"
    if name == RetryRun.command and not changed and run.paused:
        return f"{run.workflow_id}: it is paused, so its steps are retried once you resume it"
    action = action_named(name)
    return f"{run.workflow_id}: {action.done if changed else action.otherwise}"


async def act(visit: Visit) -> Response:
    """Do something to a run, and go back to its page."""
    action = action_named(visit.form.get("action", ""))
    handle = _handle(visit)
    await visit.require(action.needs, action.name)
    changed = await action.do(handle, visit.form)
    if action.name == DeleteRun.command:
        return visit.redirect("/", did=f"delete:{handle.id or handle.run_id}")
    did = f"{action.name}:{'1' if changed else ''}"
    return visit.redirect("/run", id=handle.id, run=handle.run_id, did=did)


async def answer_promise(visit: Visit) -> Response:
    """Resolve or reject a promise, and go back to the page of its run."""
    await visit.require(Role.OPERATOR, "resolve")
    token = visit.form.get("promise", "")
    text = visit.form.get("value", "").strip()
    if visit.form.get("answer") == "reject":
        changed = await visit.client.reject(token, PromiseRejected(text or "rejected"))
    else:
        changed = await visit.client.resolve_json(token, text or "null")
    return visit.redirect("/run", id=visit.asked("id"), did=f"promise:{'1' if changed else ''}")


# -- the button that forks -------------------------------------------------------------------------

_KEEPS = "A new run (a fork) keeps the results of the earlier steps, and"


def fork_action(ended: Ended, history: DisplayRows, repair: str = "") -> Action:
    """The action ``FORK`` with the wording for this run.

    ``repair`` is the step whose failed calls the visitor has chosen to repeat, if any.
    """
    if ended.status is RunStatus.COMPLETED:
        return evolve(
            FORK,
            title="Run again from a step",
            help=f"{_KEEPS} repeats everything from the step that you name.",
            fields=(
                ActionField("before", "Before step", "its name in the timeline", is_required=True),
            ),
        )
    if repair:
        keys, _, _, *options = FORK.fields
        return evolve(
            FORK,
            title="Retry the failed calls",
            help=f"{_KEEPS} starts at the first failure of {repair}.",
            fields=(keys, ActionField("repair", "Repair step", value=repair), *options),
        )
    # Sagas get an extra sentence at the end. The cases to which it does not apply clear this list.
    sagas_to_mention = [row for row in history.rows if row.kind == "saga"]
    if ended.status is RunStatus.CANCELLED:
        title = "Continue from before the cancellation"
        does = "continues as if it had not been cancelled"
    elif ended.status is not RunStatus.FAILED:
        title = "Continue where it stopped"
        does = "repeats the unfinished ones"
        sagas_to_mention = []
    elif (cause := _cause(ended.failure, history)) is None:
        title = "Retry from the failure"
        does = "continues from just before the error"
    elif any(saga.start_ns >= cause.end_ns for saga in sagas_to_mention):
        title = "Retry from the first compensated step"
        does = "repeats what the saga has undone"
        sagas_to_mention = []
    else:
        title = f"Retry from the failed {cause.kind}"
        does = f"tries {cause.title} again"
        sagas_to_mention = []
    note = (
        " If a saga has compensated because of this, its steps run again too."
        if sagas_to_mention
        else ""
    )
    return evolve(FORK, title=title, help=f"{_KEEPS} {does}.{note}")


def _for_family(fork: Action, child: RunView | None) -> Action:
    """Leave out the field about the parent if the run has none."""
    return evolve(fork, fields=tuple(x for x in fork.fields if child or x is not DESPITE_PARENT))


async def _first_as_child(visit: Visit, run: RunView) -> RunView | None:
    """If a child or its fork can be retried, return that child. Only it names the parent."""
    if run.status is RunStatus.COMPLETED or not FORK.fits(run):
        return None
    child = run
    with anyio.move_on_after(RELATIVES_SECONDS), suppress(FlowactorError):
        child = (await with_origins(visit.client, run))[-1]  # the oldest in a chain of forks
    parent_id = child.family.parent
    if not parent_id or actor_of(parent_id)[0] in BUILT_IN_TYPES:
        return None
    return child


async def _parent_warning(visit: Visit, child: RunView) -> tuple[str, str, str] | None:
    """Warn that retrying a child will not change the outcome that its parent has received.

    Returns the parent's workflow id, its run id and the warning, or None if no warning is needed.
    """
    if child.status is RunStatus.COMPLETED:
        return None
    parent_id = child.family.parent
    parent = None
    with anyio.move_on_after(RELATIVES_SECONDS), suppress(FlowactorError):
        parent = await visit.client.get_handle(parent_id).describe()
    if parent is None or parent.started_ns > child.closed_ns:  # it is unknown, or a later run
        return (
            parent_id,
            "",
            "may already have used this failure, and would not get the new result.",
        )
    has_parent_ended_first = 0 < parent.closed_ns <= child.closed_ns  # 0 means that it is open
    if has_parent_ended_first and parent.status is not RunStatus.FAILED:
        return None
    if parent.status is RunStatus.FAILED:
        warning = (
            "has already failed. A retry of this run does not continue it, so retry the parent."
        )
    else:
        warning = "has already received this failure, and will not get the result of the retry."
    return parent_id, parent.run_id, warning


def _cause(failure: Failure | None, history: DisplayRows) -> Row | None:
    """The step or child whose error has failed the run. None if the code raised its own error."""
    # A row has its error only as text, so the match is by text. It only decides the button's
    # wording.
    errors = tuple(_errors_in(failure))
    rows = (row for row in reversed(history.rows) if row.kind in ("step", "child"))
    return next((r for r in rows if r.outcome == "failed" and r.error.endswith(errors)), None)


def _errors_in(failure: Failure | None) -> Iterator[str]:
    """Yield "Type: message" for a failure, its causes, and the members of a group."""
    if failure is not None:
        yield f"{failure.error_type.rpartition('.')[2]}: {message_of(failure)}"
        for inner in (failure.cause, *members_of(failure)):
            yield from _errors_in(inner)
