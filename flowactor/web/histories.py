"""Reads and caches whole histories, so that the counts on a run's page cover the whole run.

Long histories are cached, and the next request reads only their new events. Each account has its
own entries, because accounts may see different values. A history is dropped from the cache if a
missing encryption key has hidden some of its values, since the key may arrive later.

A cursor is the pair ``(after, offset)`` of a ``GetHistory`` request. The cursor of every page is
cached too, so that later pages of a closed run can be fetched directly.
"""

from collections.abc import Sequence
from typing import Any, Final

from flowactor.client import WorkflowHandle
from flowactor.client.connection.request_sender import expect
from flowactor.cluster.service.revealing import placeholder
from flowactor.identity import ACTOR_VERSION
from flowactor.limits import NANOSECONDS, PAGE_ITEMS_MAX
from flowactor.machine.values.sealed_failures import names_a_key
from flowactor.ports import Clock
from flowactor.protocol.requests import EventPage, EventView, GetHistory
from flowactor.protocol.run_views import RunView
from flowactor.security import Account, Role
from flowactor.web.history_rows import DisplayRows

_READ_SECONDS_MAX: Final = 3
"""How long one request reads. The page then shows what it has, and the next request continues."""
_SHORT_EVENTS_MAX: Final = 200
"""A history up to this length is simply read again."""
_RUNS_MAX: Final = 8
_EVENTS_MAX: Final = 200_000
"""The limit on events in all cached histories. The latest history is kept even if it is longer."""
# The last byte encodes the empty key id, so the rest is common to all placeholders.
_PLACEHOLDER: Final = placeholder("")[:-1]
"""The first bytes of the payload that stands for an encrypted value."""


class _Reading:
    """The rows of a history, and the cursor from which to continue.

    Attributes:
        cursors: number of events -> the cursor after them, for each page that was read.
    """

    def __init__(self) -> None:
        self.rows: Final = DisplayRows()
        self.cursor = (0, 0)
        self.cursors: Final = {0: self.cursor}
        self.has_placeholders = False


class Histories:
    """The long histories that visitors have looked at most recently."""

    def __init__(self) -> None:
        self._readings: Final[dict[tuple[Account, str, int], _Reading]] = {}

    async def read(
        self, account: Account, handle: WorkflowHandle[Any], run: RunView, clock: Clock
    ) -> tuple[DisplayRows, bool]:
        """Return the rows of a run, and whether they cover its whole history."""
        key = _key(account, run)
        reading = self._readings.get(key) or _Reading()
        deadline_ns = clock.now_ns() + _READ_SECONDS_MAX * NANOSECONDS
        is_whole = bool(reading.rows.closed_ns)  # set once the run's last event has been read
        while not is_whole and clock.now_ns() < deadline_ns:
            cursor = reading.cursor
            page = await _page_at(handle, cursor, PAGE_ITEMS_MAX)
            if cursor != reading.cursor:  # another request has read this page meanwhile
                continue
            # Continue-as-new has replaced the history that was read so far, so start again.
            if reading.rows.input is not None and _continues_as_new(page.events):
                reading = _Reading()
                self._readings.pop(key, None)
                continue
            for event in page.events:
                reading.rows.read(event)
            reading.has_placeholders |= any(map(_is_encrypted, page.events))
            reading.cursor = (page.next_after, page.next_offset)
            reading.cursors[reading.rows.count] = reading.cursor
            is_whole = not page.events or bool(reading.rows.closed_ns)
        is_long = reading.rows.count > _SHORT_EVENTS_MAX or not is_whole
        # A reader gets placeholders even if the node has the key, so its entry can stay cached.
        if is_whole and reading.has_placeholders and account.role is not Role.READER:
            self._readings.pop(key, None)  # the node may get the missing key at any moment
        elif is_long and run.version != ACTOR_VERSION:  # the history of an actor is cut regularly
            self._remember(key, reading)
        return reading.rows, is_whole

    async def events(
        self, account: Account, handle: WorkflowHandle[Any], run: RunView, skip: int, count: int
    ) -> list[EventView]:
        """Up to ``count`` events that follow the first ``skip`` ones."""
        cursor = (0, 0)
        reading = self._readings.get(_key(account, run))
        if reading and reading.rows.closed_ns:  # an open run may replace its history at any time
            before = max(number for number in reading.cursors if number <= skip)
            skip = skip - before
            cursor = reading.cursors[before]
        events: list[EventView] = []
        while len(events) < count:
            page = await _page_at(handle, cursor, min(PAGE_ITEMS_MAX, skip + count - len(events)))
            if not page.events:
                break
            events += page.events[skip:]
            skip = max(0, skip - len(page.events))
            cursor = (page.next_after, page.next_offset)
        return events

    def _remember(self, key: tuple[Account, str, int], reading: _Reading) -> None:
        """Cache a history as the most recently used, and evict the oldest if necessary."""
        readings = self._readings
        readings.pop(key, None)
        readings[key] = reading
        while len(readings) > _RUNS_MAX or (
            len(readings) > 1 and sum(each.rows.count for each in readings.values()) > _EVENTS_MAX
        ):
            del readings[next(iter(readings))]


def _key(account: Account, run: RunView) -> tuple[Account, str, int]:
    return (account, run.run_id, run.started_ns)


async def _page_at(handle: WorkflowHandle[Any], cursor: tuple[int, int], limit: int) -> EventPage:
    after, offset = cursor
    body = GetHistory(handle.id, handle.run_id, after, limit, offset=offset)
    return expect(await handle._sender.read(body), EventPage)  # noqa: SLF001


def _is_encrypted(event: EventView) -> bool:
    return event.payload.startswith(_PLACEHOLDER) or names_a_key(event.detail)


def _continues_as_new(events: Sequence[EventView]) -> bool:
    """True if one is the input of a continuation. A run's first input has no ``detail``."""
    return any(event.kind == "input" and event.detail for event in events)
