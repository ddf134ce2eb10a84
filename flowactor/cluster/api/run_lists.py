"""Joins the lists of runs of all groups.

Each group knows only the runs of its own hash slots. So a node asks every group, sorts the answers
together, and cuts out the requested page. For ``ListRuns``, which pages by offset, runs 100 to 120
require the first 120 runs of every group, because any group could have all of them.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence

import trio
from attrs import evolve

from flowactor.identity import GroupId, RunId
from flowactor.limits import PAGE_ITEMS_MAX, SLOTS, TICK_SECONDS
from flowactor.protocol.requests import Answer, ListRuns, Request
from flowactor.protocol.run_views import RunPage, RunView, SelectedRuns
from flowactor.protocol.selection import Criteria, SelectRuns
from flowactor.protocol.validation import Serve

Ask = Callable[[Request, GroupId], Awaitable[Answer]]


async def select_everywhere(
    request: Request, body: SelectRuns, groups: Callable[[], Sequence[GroupId]], ask: Ask
) -> Answer:
    """Return the next runs of all groups, and the sums of their counts.

    While a slot changes its group, two answers may have it, or none. Then all are asked again,
    until the caller's timeout cancels this.
    """
    while True:
        answers = []
        for group in groups():
            answer = await ask(evolve(request, group=group), group)
            if not isinstance(answer, SelectedRuns):
                return answer
            answers.append(answer)
        if has_each_slot_once(answer.slots for answer in answers):
            return _joined(body, answers)
        await trio.sleep(TICK_SECONDS)


def has_each_slot_once(groups: Iterable[Iterable[tuple[int, int]]]) -> bool:
    """Whether the slot ranges that the groups have named cover all slots without overlapping."""
    ranges = sorted(each for slots in groups for each in slots)
    next_slot = 0
    for first, last in ranges:
        if first != next_slot:
            return False
        next_slot = last + 1
    return next_slot == SLOTS


def _joined(body: SelectRuns, answers: Sequence[SelectedRuns]) -> SelectedRuns:
    counts = Counter[tuple[str, str]]()
    for answer in answers:
        counts.update({(name, status): count for name, status, count in answer.counts})
    runs = sorted((run for answer in answers for run in answer.runs), key=body.criteria.order)
    return SelectedRuns(
        tuple(runs[: body.limit]),
        tuple((*cell, count) for cell, count in sorted(counts.items())),
        all(answer.is_exact for answer in answers),
        versions=tuple(count for answer in answers for count in answer.versions),
    )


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
    page_end = body.offset + body.limit
    total = 0
    # A run can appear twice, if new runs shift the offsets or its hash slot moves meanwhile.
    runs_by_id: dict[RunId, RunView] = {}
    for part in parts:
        assert isinstance(part.body, ListRuns)
        offset = 0
        is_last = False
        while not is_last:
            limit = min(PAGE_ITEMS_MAX, page_end - offset)
            page = evolve(part.body, offset=offset, limit=limit)
            answer = await serve(evolve(part, body=page))
            if not isinstance(answer, RunPage):
                return answer
            runs_by_id.update((run.run_id, run) for run in answer.runs)
            offset += len(answer.runs)
            is_last = len(answer.runs) < limit or offset >= page_end
            if is_last:  # every page repeats the total of its list
                total += answer.total
    runs = sorted(runs_by_id.values(), key=Criteria().order)
    return RunPage(tuple(runs[body.offset : page_end]), total)
