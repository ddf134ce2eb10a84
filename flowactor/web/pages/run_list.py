"""The page that lists and searches runs. Keyed actors have their own page.

``wanted`` is the filter in the URL, and ``kinds`` has the workflow and actor types that the visitor
may see. A search returns a page of runs and the ``counts`` of all matches as (type, status,
number), which are lower bounds unless ``is_exact``. ``page(0)`` only counts. ``FAILING`` is a
filter, not a stored status, so it needs a search of its own.
"""

import re
import shlex
from collections import Counter
from contextlib import suppress
from typing import Final

from attrs import evolve
from starlette.responses import Response

from flowactor.errors import InvalidInput, NotFound
from flowactor.identity import actor_of
from flowactor.levels import CONFIRMED_BULKS
from flowactor.machine.replies import RunStatus
from flowactor.protocol.group_health import warnings
from flowactor.protocol.run_views import RunView, SelectedRuns
from flowactor.protocol.selection import ListPlace
from flowactor.web.actions import ACTIONS
from flowactor.web.run_filter import FAILING, PERIODS, STATUSES, RunFilter
from flowactor.web.run_kinds import ACTORS, WORKFLOWS, Kinds
from flowactor.web.successors import successors_of
from flowactor.web.task_rows import ELLIPSIS, short_ids
from flowactor.web.visit import Visit

ROWS: Final = 50
_RUN_ID: Final = re.compile(r"[0-9a-f]{32}")
_ID_END: Final = re.compile(r"[0-9a-f]{8}|@\d{4}-\S+|\S{24}")
"""The short id of a task, without the ellipsis."""
_TYPE_TERM: Final = re.compile(r"type=[^\s/]+")
# "COUNT FIRST LAST", which the page of schedules puts into the parameter ``did`` after a backfill.
_BACKFILL: Final = re.compile(r"(\d+) ([-+:\dTZ]+) ([-+:\dTZ]+)")
_ONLY_FOR_ACTORS: Final = ("skip", "redeliver", "discard")


async def show(visit: Visit) -> Response:
    """The runs that the filter chooses. A search that names one run leads to it."""
    try:
        wanted = evolve(RunFilter.of(visit), kind=WORKFLOWS, key="")
    except InvalidInput:
        if response := await _as_id_prefix(visit):
            return response
        raise
    after = cursor_of(visit)
    kinds = await Kinds.of(visit)
    found, any_status = await _find(visit, kinds, wanted, after)
    if wanted.q and (response := await _leads_elsewhere(visit, kinds, wanted, found, any_status)):
        return response
    actors = await _actors(visit, kinds, wanted, found)
    if actors and wanted.type and wanted == RunFilter(type=wanted.type, kind=WORKFLOWS):
        return visit.redirect("/actors", type=wanted.type)
    runs = found.runs[:ROWS]
    columns = [*filter(None, wanted.columns.split(","))]
    types = kinds.workflows | {wanted.type, *(name for name, _, _ in found.counts)} - {""}
    return visit.page(
        "run_list.html",
        wanted=wanted,
        runs=runs,
        short_ids=short_ids(run.workflow_id for run in runs if run.task),
        task_arguments=await visit.site.task_calls.read(visit.user, visit.client, runs),
        successors=await successors_of(visit.client, runs),
        has_more=len(found.runs) > ROWS,
        is_first=after is None,
        backfill=_BACKFILL.fullmatch(visit.asked("did")),
        deleted=visit.asked("did").partition("delete:")[2],
        heading=wanted.describe(found),
        statuses=await status_numbers(visit, kinds, wanted, any_status),
        periods=PERIODS,
        types=sorted(filter(visit.may_see, types)),
        columns=columns,
        other_columns=sorted({name for run in runs for name in run.attributes} - {*columns}),
        actors=actors,
        # This relies on the wording "has lost its majority" in ``group_health``.
        warnings=[line for line in warnings(kinds.cluster) if "lost" in line],
        actions=[
            action
            for action in ACTIONS
            if action.name not in _ONLY_FOR_ACTORS
            and visit.user.may(action.needs)
            and wanted.reached_by(action)
        ],
    )


def cursor_of(visit: Visit) -> ListPlace | None:
    """The cursor in the address after which the page begins."""
    if not visit.asked("run"):
        return None
    return ListPlace(visit.number("after"), visit.asked("id"), visit.asked("run"))


async def _find(
    visit: Visit, kinds: Kinds, wanted: RunFilter, after: ListPlace | None
) -> tuple[SelectedRuns, SelectedRuns]:
    """The page, and the counts of all statuses. A search that finds nothing is not repeated."""
    if not wanted.status:
        found = await wanted.select(visit, kinds).page(ROWS + 1, after=after)
        return found, found
    any_status = await wanted.with_status("").select(visit, kinds).page(0)
    statuses = {status for _, status, _ in any_status.counts}
    # Skip the second search if the counts already show that no run has this status. A term
    # ``status=`` in the search box also narrows ``any_status``, which then omits other statuses.
    are_counts_complete = any_status.is_exact and "status=" not in wanted.q
    if are_counts_complete and wanted.status not in {FAILING, *statuses}:
        return SelectedRuns((), (), is_exact=True), any_status
    return await wanted.select(visit, kinds).page(ROWS + 1, after=after), any_status


async def _leads_elsewhere(
    visit: Visit, kinds: Kinds, wanted: RunFilter, found: SelectedRuns, any_status: SelectedRuns
) -> Response | None:
    """Redirect a search that names one run, or that finds runs only if it is read as an id."""
    if run := await _named(visit, wanted, found):
        return visit.redirect("/run", id=run.workflow_id, run=run.run_id)
    if any_status.total:
        return None
    if not wanted.is_prefix:
        return await _as_id_prefix(visit)
    if _ID_END.fullmatch(wanted.q) and kinds.cluster.level >= CONFIRMED_BULKS:
        short = evolve(wanted, q=ELLIPSIS + wanted.q)
        if (await short.select(visit, kinds).page(1, count_max=0)).runs:
            return visit.redirect("/", **short.list_query)
    return None


async def _as_id_prefix(visit: Visit) -> Response | None:
    """An id such as ``order=7`` looks like a search term. Redirect to the runs whose ids begin with
    the text of the search, if there are any.
    """
    text = visit.asked("q").strip()
    if RunFilter(q=text).is_prefix:
        return None
    runs = (await visit.client.select(id_prefix=text).page(2, count_max=0)).runs
    if [run.workflow_id for run in runs] == [text]:
        return visit.redirect("/run", id=text, run=runs[0].run_id)
    others = {name: visit.asked(name) for name in ("status", "type", "since", "columns")}
    return visit.redirect("/", q=f"id_prefix={shlex.quote(text)}", **others) if runs else None


async def _named(visit: Visit, wanted: RunFilter, found: SelectedRuns) -> RunView | None:
    """The run or actor whose workflow id or run id was searched for, unless others fit, too."""
    if not found.total and _RUN_ID.fullmatch(wanted.q):
        with suppress(NotFound):
            return await visit.client.get_handle("", wanted.q).describe()
    if wanted != RunFilter(q=wanted.q, kind=WORKFLOWS):  # the visitor is narrowing a list
        return None
    if wanted.q.startswith(ELLIPSIS) and found.total == 1:
        return next(iter(found.runs), None)
    # The list leaves out actors, so search again if the text has the form TYPE/KEY.
    if not found.total and wanted.is_prefix and actor_of(wanted.q)[1]:
        found = await visit.client.select(id_prefix=wanted.q).page(1, count_max=2)
    exact = (run for run in found.runs if run.workflow_id == wanted.q)
    return next(exact, None) if found.total == 1 else None


async def _actors(
    visit: Visit, kinds: Kinds, wanted: RunFilter, found: SelectedRuns
) -> list[tuple[RunFilter, str]]:
    """Links to the actors that match the filter, if the visitor may be looking for them."""
    if found.total and wanted.status not in (FAILING, RunStatus.PARKED.value):
        return []
    is_type = _TYPE_TERM.fullmatch(wanted.q) is not None
    # The page of actors can filter only by type, key and status.
    if wanted.since or (wanted.q and not wanted.is_prefix and not is_type):
        return []
    matches = await evolve(wanted, kind=ACTORS).select(visit, kinds).page(0)
    # That page has no filter "running", so the link leads to actors with any status.
    status = "" if wanted.status == RunStatus.RUNNING.value else wanted.status
    links = []
    for name in dict.fromkeys(name for name, _, _ in matches.counts):
        link = RunFilter(status, name, kind=ACTORS, key=actor_of(wanted.q)[1])
        counts = tuple(each for each in matches.counts if each[0] == name)
        links.append((link, link.describe(evolve(matches, counts=counts))))
    return links


async def status_numbers(
    visit: Visit, kinds: Kinds, wanted: RunFilter, every: SelectedRuns
) -> dict[str, str]:
    """How many runs the filter would choose with each status; empty if none, or not counted.
    ``every`` has the counts of the filter without a status.
    """
    failing = await wanted.with_status(FAILING).select(visit, kinds).page(0)
    numbers = Counter({FAILING: failing.total})
    if every.is_exact:
        for _, status, count in every.counts:
            numbers.update({status: count, "": count})  # "" stands for any status
    texts = {status: f"{numbers[status]:,}" if numbers[status] else "" for status in STATUSES}
    texts[FAILING] += "" if failing.is_exact else "+"
    return texts
