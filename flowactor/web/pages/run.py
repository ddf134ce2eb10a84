"""The page of a run, and the actions on it."""

from typing import Any, Final

from starlette.responses import Response

from flowactor.client import WorkflowHandle
from flowactor.errors import NotFound, PromiseRejected
from flowactor.machine.requests import DeleteRun
from flowactor.protocol.requests import EventView
from flowactor.protocol.run_views import RunView
from flowactor.security import Role
from flowactor.web.actions import ACTIONS, FORK, SIGNAL, UPDATE, action_named
from flowactor.web.fork_wording import fork_action
from flowactor.web.pages.calls import handlers_of, kinds_of
from flowactor.web.panels import PANELS, read_run_page, types_of
from flowactor.web.visit import Visit

_EVENTS_MAX: Final = 200
"""Events in one page."""


async def show(visit: Visit) -> Response:
    """All panels that have something to show."""
    run = await _handle(visit).describe()
    may_read_values = await visit.may_read_values()
    handlers = await handlers_of(visit, run) if may_read_values else ()
    page = await read_run_page(visit, run, handlers, may_read_values=may_read_values)
    panels = [(panel, await panel.load(page)) for panel in PANELS]
    return visit.page(
        "run.html",
        run=run,
        page=page,
        panels=[(panel, values) for panel, values in panels if values is not None],
        actions=[
            fork_action(page.ended, page.history) if action is FORK and page.ended else action
            for action in ACTIONS
            if visit.user.may(action.needs, run.workflow_type) and action.fits(run)
            if action not in (SIGNAL, UPDATE)  # they have pages of their own
        ],
        call_kinds=kinds_of(page),
        said=_said(visit, run),
    )


async def history(visit: Visit) -> Response:
    """A long history from its beginning, page by page; or the value of one event."""
    if visit.asked("event"):
        return await _value(visit)
    run, skip = await _handle(visit).describe(), visit.number("skip")
    events = await _events(visit, run, skip, _EVENTS_MAX + 1)
    events, has_more = events[:_EVENTS_MAX], len(events) > _EVENTS_MAX
    values = {"events": events, "start_ns": run.started_ns, "hidden": False, "types": types_of(run)}
    return visit.page(
        "history.html", run=run, values=values, skip=skip, size=_EVENTS_MAX, has_more=has_more
    )


async def _value(visit: Visit) -> Response:
    """One value of a history, which was too large for the page of its run."""
    run, number = await _handle(visit).describe(), visit.number("event")
    events = await _events(visit, run, number - 1, 1) if number else []
    if not events or events[0].stamp_ns != visit.number("at"):
        raise NotFound(f"this value is not in the history of {run.workflow_id} any more")
    return visit.page("value.html", run=run, event=events[0], types=types_of(run))


async def _events(visit: Visit, run: RunView, skip: int, count: int) -> list[EventView]:
    handle = visit.client.get_handle(run.workflow_id, run.run_id)
    return await visit.site.histories.events(visit.user, handle, run, skip, count)


def _handle(visit: Visit) -> WorkflowHandle[Any]:
    return visit.client.get_handle(visit.asked("id"), visit.asked("run"))


def _said(visit: Visit, run: RunView) -> str:
    """The message about an action that has redirected back to this page."""
    name, _, changed = visit.asked("did").partition(":")
    if not name:
        return ""
    if name == "start":
        return f"{run.workflow_id}: {'started' if changed else 'was started before'}"
    if (name, changed) == ("promise", "closed"):
        return f"{run.workflow_id}: the promise was already answered, or its run has ended"
    if name == "promise":
        return f"{run.workflow_id}: promise {'answered' if changed else 'was answered before'}"
    action = action_named(name)
    return f"{run.workflow_id}: {action.done if changed else action.otherwise}"


async def act(visit: Visit) -> Response:
    """Do something to a run, and go back to its page."""
    action = action_named(visit.form.get("action", ""))
    handle = _handle(visit)
    await visit.require(action.needs, action.name)
    changed = await action.do(handle, visit.form)
    if action.name == DeleteRun.command:
        return visit.redirect("/")
    did = f"{action.name}:{'1' if changed else ''}"
    return visit.redirect("/run", id=handle.id, run=handle.run_id, did=did)


async def answer_promise(visit: Visit) -> Response:
    """Resolve or reject a promise, and go back to the page of its run."""
    await visit.require(Role.OPERATOR, "resolve")
    token, text = visit.form.get("promise", ""), visit.form.get("value", "").strip()
    if visit.form.get("answer") == "reject":
        changed = await visit.client.reject(token, PromiseRejected(text or "rejected"))
    else:
        changed = await visit.client.resolve_json(token, text or "null")
    return visit.redirect("/run", id=visit.asked("id"), did=f"promise:{'1' if changed else ''}")
