"""Joins the lists of runs of all groups."""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence

from attrs import evolve

from flowactor.cluster.protocol.requests import (
    Answer,
    ListRuns,
    Request,
    RunPage,
    RunView,
    SelectedRuns,
)
from flowactor.cluster.protocol.selection import Criteria, SelectRuns
from flowactor.cluster.protocol.validation import Serve
from flowactor.identity import GroupId, RunId
from flowactor.limits import PAGE_ITEMS_MAX

__all__ = ["join_pages", "list_everywhere", "select_everywhere"]

Ask = Callable[[Request, GroupId], Awaitable[Answer]]


async def select_everywhere(
    request: Request, body: SelectRuns, groups: Sequence[GroupId], ask: Ask
) -> Answer:
    """Return the next runs of all groups, and the sums of their counts."""
    found: dict[RunId, RunView] = {}
    counts, is_exact = Counter[tuple[str, str]](), True
    for group in groups:
        answer = await ask(evolve(request, group=group), group)
        if not isinstance(answer, SelectedRuns):
            return answer
        found.update((run.run_id, run) for run in answer.runs)
        counts.update({(name, status): count for name, status, count in answer.counts})
        is_exact &= answer.is_exact
    runs = sorted(found.values(), key=body.criteria.order)[: body.limit]
    sums = tuple((*cell, count) for cell, count in sorted(counts.items()))
    return SelectedRuns(tuple(runs), sums, is_exact)


async def list_everywhere(
    request: Request, body: ListRuns, groups: Sequence[GroupId], ask: Ask
) -> Answer:
    """Return the page at an offset. Each group must name all of its runs up to there."""
    if len(groups) == 1:
        return await ask(request, groups[0])
    parts = [evolve(request, group=group) for group in groups]
    return await join_pages(body, parts, lambda part: ask(part, GroupId(part.group)))


async def join_pages(body: ListRuns, parts: Sequence[Request], serve: Serve) -> Answer:
    """Return the page that ``body`` selects from the lists of ``parts`` together."""
    wanted, total = body.offset + body.limit, 0
    found: dict[RunId, RunView] = {}
    for part in parts:
        assert isinstance(part.body, ListRuns)
        offset, is_last = 0, False
        while not is_last:
            limit = min(PAGE_ITEMS_MAX, wanted - offset)
            page = evolve(part.body, offset=offset, limit=limit)
            answer = await serve(evolve(part, body=page))
            if not isinstance(answer, RunPage):
                return answer
            found.update((run.run_id, run) for run in answer.runs)
            offset += len(answer.runs)
            is_last = len(answer.runs) < limit or offset >= wanted
            total += answer.total * is_last
    runs = sorted(found.values(), key=Criteria().order)
    return RunPage(tuple(runs[body.offset : wanted]), total)
