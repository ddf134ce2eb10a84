"""The list of runs."""

import re
from collections import Counter
from contextlib import suppress
from typing import Final

from starlette.responses import Response

from flowactor.cluster.protocol.group_health import warnings
from flowactor.cluster.protocol.run_views import RunView, SelectedRuns
from flowactor.cluster.protocol.selection import ListPlace
from flowactor.errors import NotFound
from flowactor.web.actions import ACTIONS
from flowactor.web.run_filter import FAILING, PERIODS, STATUSES, RunFilter
from flowactor.web.visit import Visit

_ROWS: Final = 50
_RUN_ID: Final = re.compile(r"[0-9a-f]{32}")


async def show(visit: Visit) -> Response:
    """The runs that the filter chooses. A search that names one run leads to it."""
    wanted, after = RunFilter.of(visit), None
    if visit.asked("run"):
        after = ListPlace(visit.number("after"), visit.asked("id"), visit.asked("run"))
    found = await wanted.select(visit).page(_ROWS + 1, after=after)
    if wanted.q and wanted == RunFilter(q=wanted.q) and (run := await _named(visit, wanted, found)):
        return visit.redirect("/run", id=run.workflow_id, run=run.run_id)
    cluster = await visit.client.cluster.view()
    types = {name.rpartition(" ")[0] for node in cluster.nodes for name in node.workflows}
    types |= {wanted.type, *(name for name, _, _ in found.counts)} - {""}
    return visit.page(
        "run_list.html",
        wanted=wanted,
        runs=found.runs[:_ROWS],
        has_more=len(found.runs) > _ROWS,
        is_first=after is None,
        heading=wanted.describe(found),
        statuses=await _numbers(visit, wanted, found),
        periods=PERIODS,
        types=sorted(filter(visit.may_see, types)),
        warnings=[line for line in warnings(cluster) if "lost" in line],
        actions=[a for a in ACTIONS if visit.user.may(a.needs) and wanted.among(a.statuses)],
    )


async def _named(visit: Visit, wanted: RunFilter, found: SelectedRuns) -> RunView | None:
    """The run whose workflow id or run id was searched for, unless others fit, too."""
    if not found.total and _RUN_ID.fullmatch(wanted.q):
        with suppress(NotFound):
            return await visit.client.get_handle("", wanted.q).describe()
    exact = (run for run in found.runs if run.workflow_id == wanted.q)
    return next(exact, None) if found.total == 1 else None


async def _numbers(visit: Visit, wanted: RunFilter, found: SelectedRuns) -> dict[str, str]:
    """How many runs the filter would choose with each status; empty if none, or not counted."""

    async def counted(status: str) -> SelectedRuns:
        other = wanted.with_status(status)
        return found if other == wanted else await other.select(visit).page(0)

    every, failing = await counted(""), await counted(FAILING)
    numbers = Counter({FAILING: failing.total})
    for _, status, count in every.counts if every.is_exact else ():
        numbers.update({status: count, "": count})
    texts = {status: f"{numbers[status]:,}" if numbers[status] else "" for status in STATUSES}
    texts[FAILING] += "" if failing.is_exact else "+"
    return texts
