"""Event streams and watched variables as plain iterators. A reader can stop at any time, with
nothing to close.

Each iterator requests a page when the previous one is used up. A slow reader misses nothing: it
keeps its own position, and the cluster keeps the events.
"""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import suppress
from typing import Any, Final, TypeVar

from flowactor.client.connection.request_sender import RequestSender, expect
from flowactor.client.event_types import EventTypes
from flowactor.client.variable_values import Versioned, versioned
from flowactor.concurrency.bridge import checkpoint
from flowactor.errors import InvalidInput, NotFound
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.protocol.calls import ReadStream, StreamPage
from flowactor.protocol.inspection import ReadLogs, RunLogs, newest_lines
from flowactor.protocol.requests import (
    DescribeRun,
    EventPage,
    EventPlace,
    EventView,
    FollowedEvents,
    FollowEvents,
    GetHistory,
    VariableView,
    WatchVariable,
)
from flowactor.protocol.run_views import RunView

T = TypeVar("T")

_LOGGED_EVENTS_MAX: Final = 100
"""How many of a run's most recent events are searched for the log lines of failed attempts."""

POLL_SECONDS: Final = 10.0
"""How long a node waits for something new before it sends an empty answer."""
PAGE_EVENTS_MAX: Final = 500

TERMINAL_KINDS: Final = frozenset(status.value for status in RunStatus if not status.is_open)
"""The kinds of events that end a history."""


class EventStream(AsyncIterator[EventView]):
    """Events of all runs after some positions, or from now on, without end.

    Each event comes from the group in which it happened. Events of one group are in log order.
    Events of different groups are merged by the groups' own times, as far as they are available.
    """

    def __init__(
        self, sender: RequestSender, after: Iterable[EventPlace], *, from_now: bool
    ) -> None:
        self._sender = sender
        # ``_cursors`` advances as the reader takes events, so it can lag behind ``_page_end``.
        self._cursors = {cursor.group: cursor for cursor in after}
        self._page_end = tuple(self._cursors.values())  # where the current page ends
        self._from_now = from_now
        self._page: deque[EventView] = deque()

    @property
    def places(self) -> tuple[EventPlace, ...]:
        """The positions up to which events were read. Pass them to a new stream to continue from
        there.
        """
        return tuple(self._cursors.values())

    async def __anext__(self) -> EventView:
        await checkpoint()
        while not self._page:
            body = FollowEvents(
                self._page_end, PAGE_EVENTS_MAX, int(POLL_SECONDS * 1000), self._from_now
            )
            answer = await self._sender.read(body, wait_seconds=POLL_SECONDS)
            page = expect(answer, FollowedEvents)
            self._from_now, self._page_end = False, page.places
            self._page.extend(page.events)
            if not page.events:
                self._mark_read(page.places)
        event = self._page.popleft()
        if self._page:
            self._mark_read((EventPlace(event.group, event.index, event.ordinal),))
        else:  # the page's end also advances the groups that had no events in it
            self._mark_read(self._page_end)
        return event

    def _mark_read(self, cursors: Iterable[EventPlace]) -> None:
        self._cursors.update((cursor.group, cursor) for cursor in cursors)


async def newest_events(
    sender: RequestSender, workflow_id: str, run_id: str, limit: int
) -> tuple[EventView, ...]:
    """The last ``limit`` events of a run, oldest first."""
    body = GetHistory(workflow_id, run_id, after=0, limit=limit, newest=True)
    events = expect(await sender.read(body), EventPage).events
    types = EventTypes()
    # ``attach`` lets events decode their values. For that, it must first see the run's first event,
    # which names the workflow.
    if any(event.payload for event in events) and events[0].kind != "started":
        with suppress(NotFound):  # the run has just been deleted
            body = GetHistory(workflow_id, events[0].run_id, after=0, limit=1)
            types.attach(expect(await sender.read(body), EventPage).events)
    types.attach(events)
    return events


async def read_logs(sender: RequestSender, workflow_id: str, run_id: str) -> RunLogs:
    """The log lines that nodes have in memory, and the stored lines of recent failed attempts."""
    logs = expect(await sender.read(ReadLogs(workflow_id, run_id)), RunLogs)
    failures: list[Failure | None] = []
    with suppress(NotFound):  # the lines in memory outlast their run
        body = GetHistory(workflow_id, run_id, after=0, limit=_LOGGED_EVENTS_MAX, newest=True)
        failures += [event.failure for event in expect(await sender.read(body), EventPage).events]
        run = expect(await sender.read(DescribeRun(workflow_id, run_id)), RunView)
        failures += [step.last_failure for step in run.steps]  # the history may have a summary
    kept = (line for failure in failures if failure for line in failure.log)
    return RunLogs(newest_lines((*kept, *logs.lines)), logs.silent)


class RunEventStream(AsyncIterator[EventView]):
    """The history of one run from its start. With ``follow``, also new events until it has
    ended.
    """

    def __init__(
        self, sender: RequestSender, workflow_id: str, run_id: str, *, follow: bool
    ) -> None:
        self._sender = sender
        self._workflow_id = workflow_id
        self._run_id = run_id
        self._wait_seconds = POLL_SECONDS if follow else 0.0
        self._page: deque[EventView] = deque()
        self._cursor = (0, 0)  # ``next_after`` and ``next_offset`` of the previous page
        self._last_kind = ""
        self._types = EventTypes()

    async def __anext__(self) -> EventView:
        await checkpoint()
        if self._last_kind in TERMINAL_KINDS:
            raise StopAsyncIteration
        while not self._page:
            await self._load_page()
            if not self._page and not self._wait_seconds:
                raise StopAsyncIteration
        event = self._page.popleft()
        self._run_id = event.run_id  # the workflow id may get another run during the iteration
        self._last_kind = event.kind
        return event

    async def _load_page(self) -> None:
        number, offset = self._cursor
        body = GetHistory(
            self._workflow_id,
            self._run_id,
            number,
            PAGE_EVENTS_MAX,
            offset=offset,
            wait_ms=int(self._wait_seconds * 1000),
        )
        answer = await self._sender.read(body, wait_seconds=self._wait_seconds)
        page = expect(answer, EventPage)
        self._types.attach(page.events)
        self._page.extend(page.events)
        self._cursor = (page.next_after, page.next_offset)


class StreamReader(AsyncIterator[T]):
    """Reads the values of a run's stream. You can keep reading after a network error.

    Attributes:
        offset: the offset of the last value read. Pass it as ``after`` to continue from there.
    """

    def __init__(
        self,
        sender: RequestSender,
        run: tuple[str, str],
        name: str,
        decode: Callable[[bytes], T],
        after: int,
        *,
        follow: bool,
    ) -> None:
        if type(after) is not int or after < 0:
            raise InvalidInput(f"after is {after!r:.80}, but it must be a non-negative integer")
        self.offset = after
        self._sender = sender
        self._workflow_id, self._run_id = run
        self._name = name
        self._decode = decode
        self._wait_seconds = POLL_SECONDS if follow else 0.0
        self._page: deque[bytes] = deque()
        self._is_last = False  # no page follows the current one

    async def __anext__(self) -> T:
        await checkpoint()
        while not self._page:
            if self._is_last:
                raise StopAsyncIteration
            wait_ms = int(self._wait_seconds * 1000)
            body = ReadStream(self._workflow_id, self._run_id, self._name, self.offset, wait_ms)
            answer = await self._sender.read(body, wait_seconds=self._wait_seconds)
            page = expect(answer, StreamPage)
            self._run_id = page.run_id  # the workflow id may get another run during the iteration
            # A reader that does not follow the stream ends at the first empty page.
            self._is_last = page.is_last or (not page.values and not wait_ms)
            self._page.extend(page.values)
        self.offset += 1
        return self._decode(self._page.popleft())


class VariableWatch(AsyncIterator[Versioned[T]]):
    """The value of a cluster variable, first the current one, then again after each change."""

    def __init__(self, sender: RequestSender, name: str, value_type: Any) -> None:
        self._sender = sender
        self._name = name
        self._type = value_type
        self._version = -1  # no variable has this version, so the first read returns at once

    async def __anext__(self) -> Versioned[T]:
        await checkpoint()
        while True:
            body = WatchVariable(self._name, self._version, int(POLL_SECONDS * 1000))
            answer = await self._sender.read(body, wait_seconds=POLL_SECONDS)
            view = expect(answer, VariableView)
            if view.version != self._version:
                self._version = view.version
                return versioned(view, self._type)
