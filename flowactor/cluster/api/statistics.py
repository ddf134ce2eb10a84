"""Collects the statistics of all groups."""

from collections.abc import Callable, Sequence
from typing import Final

import trio
from attrs import evolve

from flowactor.cluster.api.run_lists import Ask, has_each_slot_once
from flowactor.cluster.service.statistics import check_period
from flowactor.errors import DeadlineExceeded, FlowactorError
from flowactor.identity import GroupId
from flowactor.limits import TICK_SECONDS
from flowactor.machine.replies import Rejected
from flowactor.protocol.requests import Request
from flowactor.protocol.statistics import GetStatistics, RunStatistics, joined

_GROUP_SECONDS: Final = 3.0
"""How long a group has to answer. A group without a majority must not hide all the others."""
_TIMEOUT_SHARE: Final = 0.8
"""The groups get at most this share of a request's timeout, which leaves time for the answer."""


async def statistics_everywhere(
    request: Request, body: GetStatistics, groups: Callable[[], Sequence[GroupId]], ask: Ask
) -> RunStatistics:
    """Return the statistics of all groups that answer in time, and name the other groups.

    While a hash slot moves between groups, its runs may be counted twice or not at all. In that
    case all groups are asked once more. If the problem remains, the result has ``is_moving`` set.
    """
    check_period(body)
    seconds = min(_GROUP_SECONDS, request.timeout_ms / 1000 * _TIMEOUT_SHARE)
    found = await _ask_all(request, body, groups(), ask, seconds)
    if found.is_moving:
        with trio.move_on_after(seconds / 4):
            await trio.sleep(TICK_SECONDS)
            found = await _ask_all(request, body, groups(), ask, seconds)
    return found


async def _ask_all(
    request: Request, body: GetStatistics, groups: Sequence[GroupId], ask: Ask, seconds: float
) -> RunStatistics:
    parts: list[RunStatistics] = []
    missing = dict.fromkeys(groups, f"it did not answer within {seconds:g} s")

    async def ask_one(group: GroupId) -> None:
        try:
            answer = await ask(evolve(request, group=group), group)
        except (trio.TooSlowError, DeadlineExceeded):
            return
        except FlowactorError as error:
            missing[group] = str(error)
            return
        if isinstance(answer, Rejected):
            missing[group] = answer.message
        else:
            assert isinstance(answer, RunStatistics)
            parts.append(answer)
            del missing[group]

    with trio.move_on_after(seconds):
        async with trio.open_nursery() as nursery:
            for group in groups:
                nursery.start_soon(ask_one, group)
    is_moving = not missing and not has_each_slot_once(part.slots for part in parts)
    return evolve(joined(parts, body.buckets), missing=tuple(missing.items()), is_moving=is_moving)
