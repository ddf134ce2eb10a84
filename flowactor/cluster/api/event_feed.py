"""Merges the events of all groups into one stream for a client.

Each group has its own log, so no single number can say how far a client has read. The client keeps
a cursor for each group (``EventPlace``), and sends all of them with each request:

1. The feed asks every group for the events after the client's cursor, without waiting.
2. If there are none, it asks them all to wait, and stops as soon as one has events.
3. It merges the events by time, and returns them with the new cursors.

If a group does not answer in time, or its events do not fit into the reply, the client's cursor in
it stays the same. A later request gets those events, so none is lost.
"""

from collections.abc import Awaitable, Callable, Iterable
from heapq import merge
from typing import Final

import trio
from attrs import evolve

from flowactor.cluster.service.context import rejection_of
from flowactor.cluster.service.event_views import event_bytes
from flowactor.errors import FlowactorError, Unavailable
from flowactor.identity import GroupId
from flowactor.limits import PAGE_BYTES_MAX
from flowactor.machine.replies import Rejected
from flowactor.protocol.requests import (
    Answer,
    EventView,
    FollowedEvents,
    FollowEvents,
    Request,
)

_LATE_SECONDS: Final = 0.5
"""How long a group may exceed the requested waiting time, for example if its nodes are frozen."""
_GROUPS_CHECK_SECONDS: Final = 1.0
"""How often the feed checks for new groups while it waits."""


class EventFeed:
    """Follows the events of all groups.

    Args:
        groups: returns all execution groups.
        ask: sends a request to a group. Raises ``FlowactorError`` if the group cannot answer.
    """

    def __init__(
        self,
        groups: Callable[[], Iterable[GroupId]],
        ask: Callable[[Request, GroupId], Awaitable[Answer]],
    ) -> None:
        self._groups: Final = groups
        self._ask: Final = ask

    async def follow(self, request: Request, asked: FollowEvents) -> Answer:
        """Return the next events of all groups, and the cursors to continue from."""
        deadline = trio.current_time() + asked.wait_ms / 1000
        answers = await self._ask_all(request, evolve(asked, wait_ms=0))
        # ``from_now`` only asks for the current cursor in each group, so it does not wait.
        while not asked.from_now and _must_wait(answers) and trio.current_time() < deadline:
            left_ms = int((deadline - trio.current_time()) * 1000)
            answers = await self._ask_all(request, evolve(asked, wait_ms=left_ms))
        if asked.from_now and answers.keys() != set(self._groups()):
            # Without a cursor, a group would be followed from its beginning.
            return rejection_of(Unavailable("a group of the cluster did not answer: retry later"))
        return _merged(asked, answers)

    async def _ask_all(self, request: Request, asked: FollowEvents) -> dict[GroupId, Answer]:
        """Ask all groups and return their answers. With a waiting time, return as soon as one group
        has events, or the set of groups has changed; then some answers may be missing.
        """
        groups = sorted(self._groups())
        answers: dict[GroupId, Answer] = {}
        with trio.move_on_after(asked.wait_ms / 1000 + _LATE_SECONDS):
            async with trio.open_nursery() as nursery:

                async def ask(group: GroupId) -> None:
                    try:
                        answers[group] = await self._ask(
                            evolve(request, group=group, body=asked), group
                        )
                    except FlowactorError as error:
                        answers[group] = rejection_of(error)
                    has_events = asked.wait_ms and any(map(_events, answers.values()))
                    if has_events or len(answers) == len(groups):
                        nursery.cancel_scope.cancel()

                for group in groups:
                    nursery.start_soon(ask, group)
                while sorted(self._groups()) == groups:  # noqa: ASYNC110  # the end cancels this
                    await trio.sleep(_GROUPS_CHECK_SECONDS)
                nursery.cancel_scope.cancel()
        return answers


def _events(answer: Answer) -> tuple[EventView, ...]:
    return answer.events if isinstance(answer, FollowedEvents) else ()


def _must_wait(answers: dict[GroupId, Answer]) -> bool:
    """True if there are no events yet, and a group can be asked to wait for them."""
    followed = [answer for answer in answers.values() if isinstance(answer, FollowedEvents)]
    all_refused = bool(answers) and not followed
    return not any(map(_events, followed)) and not all_refused


def _merged(asked: FollowEvents, answers: dict[GroupId, Answer]) -> Answer:
    """Merge the answers of the groups into one, oldest events first, limited to one message."""
    rejected = [answer for answer in answers.values() if isinstance(answer, Rejected)]
    followed = [answer for answer in answers.values() if isinstance(answer, FollowedEvents)]
    if rejected and (asked.from_now or not followed):
        return rejected[0]
    cursors = {cursor.group: cursor for cursor in asked.places}
    pages: list[tuple[EventView, ...]] = []
    bytes_left = PAGE_BYTES_MAX
    events_left = asked.limit
    for answer in sorted(followed, key=_first_stamp):
        bytes_left -= sum(map(event_bytes, answer.events))
        events_left -= len(answer.events)
        # A group's page is taken whole or not at all, because its cursor refers to its end. The
        # first page with events is always taken, so that the client makes progress.
        if not any(pages) or (bytes_left >= 0 and events_left >= 0):
            pages.append(answer.events)
            cursors.update((cursor.group, cursor) for cursor in answer.places)
    events = merge(*pages, key=lambda event: event.stamp_ns)
    return FollowedEvents(tuple(events), tuple(cursors[group] for group in sorted(cursors)))


def _first_stamp(answer: FollowedEvents) -> int:
    return answer.events[0].stamp_ns if answer.events else 0
