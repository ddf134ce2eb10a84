"""The pages of a bulk action, which applies to all runs that match a filter.

``confirm`` shows how many runs match, ``act`` starts the action, and ``progress`` follows it. The
cluster executes the action, so the visitor can leave the progress page and return later.
"""

from contextlib import suppress
from typing import Final

from starlette.responses import Response

from flowactor.client.bulk import outbox_warning
from flowactor.client.forks.attended import begin_forks
from flowactor.errors import (
    DeadlineExceeded,
    InvalidInput,
)
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.replies import RunStatus
from flowactor.web.actions import FORK, OPEN, Action, action_named, keys_in, matching_in
from flowactor.web.run_filter import RunFilter
from flowactor.web.run_kinds import Kinds
from flowactor.web.visit import Visit

_SHOWN: Final = 5
_WAIT_SECONDS: Final = 3.0
"""How long ``act`` waits, so that a short action has finished when its progress is shown."""


async def confirm(visit: Visit) -> Response:
    """Say what would be done, and to how many runs. Runs that start later are left alone."""
    action, wanted = await _asked(visit, visit.asked("action"))
    newest = await visit.client.select().page(1)
    until_ns = max((run.started_ns for run in newest.runs), default=1)
    selection = wanted.select(visit, await Kinds.of(visit), action.statuses, until_ns)
    selection = selection.reached_by(action.name)
    found = await selection.page(_SHOWN, count_max=REQUEST_NUMBER_MAX)
    choice = wanted.describe(found, _kind_of(action))
    return visit.page(
        "apply.html",
        action=action,
        wanted=wanted,
        found=found,
        choice=choice,
        until_ns=until_ns,
        warning=await outbox_warning(visit.client.cluster, action.name),
    )


async def act(visit: Visit) -> Response:
    """Start the confirmed action, and redirect to its progress page."""
    action, wanted = await _asked(visit, visit.form.get("action", ""))
    selection = wanted.select(visit, await Kinds.of(visit), action.statuses, visit.number("until"))
    form = {name: value.strip() for name, value in visit.form.items()}
    if action is FORK:
        operation = await begin_forks(
            selection,
            matching_in(form),
            name=form.get("before", ""),
            repair=form.get("repair", ""),
            keys=keys_in(form),
        )
    else:
        operation = await selection.begin(
            action.name,
            reason=form.get("reason", ""),
            name=form.get("call") or form.get(action.name, ""),
            option=form.get("option", ""),
            arguments=form.get("arguments") or "[]",
        )
    with suppress(DeadlineExceeded):
        await operation.run.wait(_WAIT_SECONDS)
    return visit.redirect("/applied", id=operation.id, action=action.name, **wanted.query)


async def progress(visit: Visit) -> Response:
    """The progress of a bulk action, and the runs that refused it."""
    operation = visit.client.get_bulk(visit.asked("id"))
    report = await operation.report()
    action = action_named(report.action or visit.asked("action"))
    wanted = RunFilter.of(visit)
    return visit.page(
        "applied.html",
        action=action,
        wanted=wanted,
        operation=operation,
        report=report,
        warning=await outbox_warning(visit.client.cluster, action.name),
    )


async def _asked(visit: Visit, name: str) -> tuple[Action, RunFilter]:
    """Return the requested action and filter, after checking the visitor's role.

    Raise ``InvalidInput`` if the filter excludes every status to which the action applies.
    """
    action = action_named(name)
    wanted = RunFilter.of(visit)
    await visit.require(action.needs, action.name)
    if not wanted.among(action.statuses):
        why = "which the filter excludes" if "status=" in wanted.q else f"not {wanted.status} ones"
        raise InvalidInput(f"{action.name} is for {_kind_of(action)} runs, {why}")
    return action, wanted


def _kind_of(action: Action) -> str:
    """Describe the runs to which an action applies, such as "open" or "closed"."""
    if {*action.statuses} == {*RunStatus} - {*OPEN}:
        return "closed"
    return "open" if action.statuses == OPEN else " or ".join(s.value for s in action.statuses)
