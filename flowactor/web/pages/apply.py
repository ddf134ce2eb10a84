"""An action on all runs of a filter: first how many they are, then the progress.

The progress is one long response, which every browser shows while it arrives. To stop it, stop
loading.
"""

from collections.abc import AsyncIterator, Sequence
from functools import partial
from typing import Final

import anyio
from attrs import Factory, define
from starlette.responses import Response, StreamingResponse

from flowactor.cluster.protocol.requests import RunView
from flowactor.errors import AlreadyClosed, FlowactorError, Forbidden, InvalidInput
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.replies import RunStatus
from flowactor.web.actions import OPEN, Action, action_named
from flowactor.web.run_filter import RunFilter
from flowactor.web.visit import Visit

__all__ = ["act", "confirm"]

_AT_ONCE: Final = 32
_SHOWN: Final = 5
_ERRORS_SHOWN: Final = 10
_PLACE: Final = "<!-- progress -->"
"""Where the template has the progress."""


async def confirm(visit: Visit) -> Response:
    """Say what would be done, and to how many runs. Runs that start later are left alone."""
    action, wanted = await _asked(visit, visit.asked("action"))
    newest = await visit.client.select().page(1)
    until_ns = max((run.started_ns for run in newest.runs), default=1)
    selection = wanted.select(visit, action.statuses, until_ns)
    found = await selection.page(_SHOWN, count_max=REQUEST_NUMBER_MAX)
    choice = wanted.describe(found, _kind_of(action))
    return visit.page(
        "apply.html", action=action, wanted=wanted, found=found, choice=choice, until_ns=until_ns
    )


async def act(visit: Visit) -> Response:
    """Do it, and tell how far it is."""
    action, wanted = await _asked(visit, visit.form.get("action", ""))
    selection = wanted.select(visit, action.statuses, visit.number("until"))
    progress = _Progress(await selection.count())
    before, _, after = visit.render("applied.html", action=action, wanted=wanted).partition(_PLACE)
    tell = partial(visit.render, "progress.html", progress=progress, action=action)

    async def parts() -> AsyncIterator[str]:
        yield before + tell(end="")
        waiting, end = aiter(selection), "Done"
        try:
            while runs := await _next_runs(waiting):
                if visit.site.visitors.account_of(visit.request) != visit.account:
                    raise Forbidden("the token was taken back")
                await _act_on(visit, action, runs, progress)
                yield tell(end="")
            progress.missed += max(0, progress.total - progress.done)
        except FlowactorError as error:
            end = "Stopped"
            progress.errors.append(str(error))
        yield tell(end=end) + after

    return StreamingResponse(parts(), media_type="text/html", headers={"x-accel-buffering": "no"})


async def _next_runs(waiting: AsyncIterator[RunView]) -> list[RunView]:
    return [run for _ in range(_AT_ONCE) if (run := await anext(waiting, None))]


async def _asked(visit: Visit, name: str) -> tuple[Action, RunFilter]:
    action, wanted = action_named(name), RunFilter.of(visit)
    await visit.require(action.needs, action.name)
    if not wanted.among(action.statuses):
        raise InvalidInput(
            f"{action.name} is for {_kind_of(action)} runs, not {wanted.status} ones"
        )
    return action, wanted


def _kind_of(action: Action) -> str:
    if {*action.statuses} == {*RunStatus} - {*OPEN}:
        return "closed"
    return "open" if action.statuses == OPEN else " or ".join(s.value for s in action.statuses)


@define
class _Progress:
    """``missed`` runs had ended or left the filter before it was their turn."""

    total: int
    changed: int = 0
    unchanged: int = 0
    missed: int = 0
    failed: int = 0
    errors: list[str] = Factory(list)

    @property
    def done(self) -> int:
        return self.changed + self.unchanged + self.missed + self.failed


async def _act_on(
    visit: Visit, action: Action, runs: Sequence[RunView], progress: _Progress
) -> None:
    async def one(run: RunView) -> None:
        handle = visit.client.get_handle(run.workflow_id, run.run_id)
        try:
            changed = await action.do(handle, visit.form)
        except AlreadyClosed:
            progress.missed += 1
        except FlowactorError as error:
            progress.failed += 1
            if len(progress.errors) < _ERRORS_SHOWN:
                progress.errors.append(f"{run.workflow_id}: {error}")
        else:
            progress.changed += changed
            progress.unchanged += not changed

    async with anyio.create_task_group() as tasks:
        for run in runs:
            tasks.start_soon(one, run)
