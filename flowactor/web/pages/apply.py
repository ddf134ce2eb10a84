"""The pages of a bulk action, which applies to all runs that match a filter.

``confirm`` shows how many runs match, ``act`` starts the action, and ``progress`` follows it. The
cluster executes the action, so the visitor can leave the progress page and return later.

An action reaches no more runs than the visitor has confirmed. Runs that start later are left out.
An older run can begin to match as well, so the form also repeats the number of runs, and the ids of
a small selection. If those no longer cover the selection, the visitor must confirm it again.
"""

from contextlib import suppress
from typing import Final

from attrs import evolve
from starlette.responses import Response

from flowactor.client import Selection
from flowactor.client.bulk import outbox_warning
from flowactor.client.narrowing import narrowed
from flowactor.errors import DeadlineExceeded, InvalidInput, WorkflowFailed
from flowactor.levels import CONFIRMED_BULKS
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.replies import RunStatus
from flowactor.web.actions import (
    DESPITE_PARENT,
    FORK,
    OPEN,
    Action,
    action_named,
    keys_in,
    matching_in,
)
from flowactor.web.refusals import in_form_words
from flowactor.web.run_filter import RunFilter
from flowactor.web.run_kinds import Kinds
from flowactor.web.visit import Visit

_SHOWN: Final = 5
_NAMED_MAX: Final = 100
"""The form repeats the run ids of a selection up to this size."""
_WAIT_SECONDS: Final = 3.0
"""How long ``act`` waits, so that a short action has finished when its progress is shown."""


async def confirm(visit: Visit) -> Response:
    """Say what would be done, and to how many runs. Runs that start later are left alone."""
    action, wanted = await _asked(visit, visit.form.get("action") or visit.asked("action"))
    newest = await visit.client.select().page(1)
    until_ns = max((run.started_ns for run in newest.runs), default=1)
    selection = await _selection(visit, action, wanted, until_ns)
    found = await selection.page(_NAMED_MAX, count_max=REQUEST_NUMBER_MAX)
    is_default = {*wanted.reached_by(action)} <= {*action.statuses}
    choice = wanted.describe(found, _kind_of(action) if is_default else "")
    return visit.page(
        "apply.html",
        action=action,
        wanted=wanted,
        found=evolve(found, runs=found.runs[:_SHOWN]),
        run_ids=[run.run_id for run in found.runs] if found.total <= _NAMED_MAX else [],
        choice=choice,
        until_ns=until_ns,
        warning=await outbox_warning(visit.client.cluster, action.name),
    )


async def act(visit: Visit) -> Response:
    """Start the confirmed action, and redirect to its progress page."""
    action, wanted = await _asked(visit, visit.form.get("action", ""))
    selection = await _selection(visit, action, wanted, visit.number("until"))
    form = {name: value.strip() for name, value in visit.form.items()}
    confirmed = form.get("confirmed", "")
    if not confirmed.isdecimal() or len(confirmed) >= len(str(REQUEST_NUMBER_MAX)):
        raise InvalidInput("nothing was changed, because the number of runs was not confirmed")
    if named := {*form.get("run_ids", "").split()}:
        matching = await selection.page(_NAMED_MAX + 1, count_max=0)
        if not named.issuperset(run.run_id for run in matching.runs):
            raise InvalidInput(
                "other runs match now than those that you confirmed, so nothing was changed"
            )
    if action is FORK:
        operation = await selection.begin(
            "fork",
            option=matching_in(form),
            name=form.get("before", ""),
            repair=form.get("repair", ""),
            keys=keys_in(form),
            despite_parent=bool(form.get(DESPITE_PARENT.name)),
            at_most=int(confirmed),
        )
    else:
        operation = await selection.begin(
            action.name,
            reason=form.get("reason", ""),
            name=form.get("call") or form.get(action.name, ""),
            option=form.get("option", ""),
            arguments=form.get("arguments") or "[]",
            at_most=int(confirmed),
        )
    with suppress(DeadlineExceeded):
        await operation.run.wait(_WAIT_SECONDS)
    return visit.redirect("/applied", id=operation.id, action=action.name, **wanted.query)


async def progress(visit: Visit) -> Response:
    """The progress of a bulk action, and the runs that refused it."""
    operation = visit.client.get_bulk(visit.asked("id"))
    try:
        report = await operation.report()
    except WorkflowFailed as error:  # it has found too many runs, and has changed none
        return await confirm(evolve(visit, refusal=str(error.__cause__ or error)))
    action = action_named(report.action or visit.asked("action"))
    wanted = RunFilter.of(visit)
    return visit.page(
        "applied.html",
        action=action,
        wanted=wanted,
        operation=operation,
        report=report,
        in_form_words=in_form_words,
        warning=await outbox_warning(visit.client.cluster, action.name),
    )


async def _selection(visit: Visit, action: Action, wanted: RunFilter, until_ns: int) -> Selection:
    """The runs that the action would reach. A retry leaves out those that have been retried."""
    kinds = await Kinds.of(visit)
    selection = wanted.select(visit, kinds, wanted.reached_by(action), until_ns)
    if action is FORK and kinds.cluster.level >= CONFIRMED_BULKS:
        selection = narrowed(selection, without_successor=True)
    return selection.reached_by(action.name)


async def _asked(visit: Visit, name: str) -> tuple[Action, RunFilter]:
    """Return the requested action and filter, after checking the visitor's role.

    Raise ``InvalidInput`` if the filter excludes every status to which the action applies.
    """
    action = action_named(name)
    wanted = RunFilter.of(visit)
    await visit.require(action.needs, action.name)
    if not wanted.reached_by(action):
        why = "which the filter excludes" if "status=" in wanted.q else f"not {wanted.status} ones"
        raise InvalidInput(f"{action.name} is for {_kind_of(action)} runs, {why}")
    return action, wanted


def _kind_of(action: Action) -> str:
    """Describe the runs to which an action applies, such as "open" or "closed"."""
    if {*action.statuses} == {*RunStatus} - {*OPEN}:
        return "closed"
    return "open" if action.statuses == OPEN else " or ".join(s.value for s in action.statuses)
