"""The page that lists the keyed actors of one type, in the order of their keys.

``page(0)`` only counts the matches, as (type, status, number), and ``count_max=0`` skips the count.
The status "" means any status. ``kinds.actors`` has the types whose code the nodes have, but stored
actors may have other types.
"""

from collections import Counter
from typing import Final

from attrs import evolve
from starlette.responses import Response

from flowactor.errors import InvalidInput
from flowactor.protocol.run_views import SelectedRuns
from flowactor.protocol.selection import ListPlace
from flowactor.web.actions import ACTIONS
from flowactor.web.pages.run_list import ROWS, cursor_of, status_numbers
from flowactor.web.run_filter import FAILING, RunFilter
from flowactor.web.run_kinds import ACTORS, Kinds
from flowactor.web.visit import Visit

_STATUSES: Final = ("", FAILING, "parked")
_ACTIONS: Final = (
    "signal",
    "update",
    "retry-now",
    "pause",
    "resume",
    "skip",
    "redeliver",
    "discard",
)


async def show(visit: Visit) -> Response:
    """The actors whose key begins with ``key``. Without a type, the first one that has matches."""
    status = visit.asked("status")
    if status not in _STATUSES:
        raise InvalidInput(f"actors have no status {status!r:.40}; use one of: failing, parked")
    wanted = RunFilter(status, visit.asked("type"), key=visit.asked("key").strip(), kind=ACTORS)
    kinds = await Kinds.of(visit)
    after = cursor_of(visit)
    counts_by_type = Counter(dict.fromkeys(kinds.actors, 0))
    for name, _, count in (await RunFilter(kind=ACTORS).select(visit, kinds).page(0)).counts:
        counts_by_type[name] += count
    found = SelectedRuns((), (), is_exact=True)
    # If the user has not chosen a type, show the first type that has matching actors.
    for name in [wanted.type] if wanted.type else sorted(counts_by_type):
        found = await _page(visit, kinds, evolve(wanted, type=name), after)
        if found.total:
            wanted = evolve(wanted, type=name)
            break
    if not (counts_by_type or wanted.type):
        return visit.page("actors.html", types={})
    wanted = evolve(wanted, type=wanted.type or min(counts_by_type))
    any_status = await wanted.with_status("").select(visit, kinds).page(0) if status else found
    numbers = await status_numbers(visit, kinds, wanted, any_status)
    return visit.page(
        "actors.html",
        types={name: counts_by_type[name] for name in sorted({*counts_by_type, wanted.type})},
        wanted=wanted,
        actors=found.runs[:ROWS],
        has_more=len(found.runs) > ROWS,
        is_first=after is None,
        heading=wanted.describe(found),
        statuses={each: numbers[each] for each in _STATUSES},
        may_call=wanted.type in kinds.actors,
        actions=[
            action
            for action in ACTIONS
            if action.name in _ACTIONS
            and visit.user.may(action.needs)
            and wanted.reached_by(action)
        ],
    )


async def _page(
    visit: Visit, kinds: Kinds, wanted: RunFilter, after: ListPlace | None
) -> SelectedRuns:
    """Read one page of actors in key order, with one extra row to detect a next page.

    A listing is ordered by id only if it has an id prefix, so the type serves as the prefix when no
    key was given. The total then comes from a second query without a prefix, for which the count is
    exact and cheap.
    """
    if wanted.key:
        return await wanted.select(visit, kinds).page(ROWS + 1, after=after)
    by_key = wanted.select(visit, kinds, id_prefix=f"{wanted.type}/")
    runs = (await by_key.page(ROWS + 1, after=after, count_max=0)).runs
    return evolve(await wanted.select(visit, kinds).page(0), runs=runs)
