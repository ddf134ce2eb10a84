"""Chooses the *candidates* for the relay's next batch among the rows that are due.

This choice is only about fairness: each lane gets a share of a batch, and other rows get past a
busy workflow id or line. It cannot affect the order, because ``reading`` adds every row that
precedes a candidate.
"""

import math
from collections.abc import Iterator
from operator import attrgetter
from typing import Final

from attrs import frozen

from flowactor.ext.outbox import keys
from flowactor.ext.outbox.rows import Message, Start
from flowactor.ext.outbox.searches import Pending, Search, between, within_bytes
from flowactor.ext.outbox.tables import IS_WAITING, Condition, Subquery, Tables

_LOW_SHARE: Final = 0.1
"""The part of a batch that is left to negative priorities while other starts have a backlog."""
_OLDEST: Final = ("due", "created")

Bookmarks = dict[tuple[str, str], float]
"""For a large range of keys, the time at which its oldest new start was created. The next search
begins there, instead of passing the older backlog of other lanes again. A start that commits late
may be older, so the relay keeps bookmarks only for one round.
"""


@frozen
class Busy:
    """The workflow ids and the lines that have taken up large parts of the previous batches."""

    ids: frozenset[str] = frozenset()
    lines: frozenset[str] = frozenset()


@frozen
class Candidates:
    """The choice for one batch. Each method also returns whether more rows may be due.

    Args:
        due: the latest ``due`` that counts.
        limit: the usual number of candidates from each table.
        left_out: the rows to look behind.
        bookmarks: updated for the next batch.
    """

    _tables: Tables
    _due: float
    _limit: int
    _left_out: Busy
    _bookmarks: Bookmarks

    @property
    def _is_due(self) -> list[Condition]:
        return [("due", "lte", self._due)]

    @property
    def _is_not_busy(self) -> list[Condition]:
        return [("id", "not in", sorted(self._left_out.ids))] if self._left_out.ids else []

    def messages(self) -> tuple[list[Pending], bool]:
        """Choose the first messages, except for ids that have a row which waits for its retry."""
        is_postponed: list[Condition] = [("due", "gt", self._due), IS_WAITING]
        is_free: list[Condition] = [
            ("id", "not in", Subquery(table, "id", is_postponed))
            for table in (Message.table, Start.table)
        ]
        search = Search(self._tables, "messages", ["number"], self._limit)
        found = search.first_rows(self._is_due, self._is_not_busy + is_free)
        return within_bytes(found), self._is_full(found)

    def starts(self) -> tuple[list[Pending], bool]:
        """Choose the oldest starts. From a backlog, add a share for each lane."""
        oldest = self._oldest("", "", self._limit)
        return (self._from_all_lanes(oldest), True) if self._is_full(oldest) else (oldest, False)

    def _is_full(self, found: list[Pending]) -> bool:
        return len(found) == self._limit or len(within_bytes(found)) < len(found)

    def _from_all_lanes(self, oldest: list[Pending]) -> list[Pending]:
        """Negative priorities get the room that the other starts leave."""
        limit = self._limit
        lanes = _lanes(self._tables, limit)
        # The lanes of negative priorities sort after ``LOW_LANES``.
        low = {lane: end for lane, end in lanes.items() if lane > keys.LOW_LANES}
        usual = {lane: end for lane, end in lanes.items() if lane not in low}
        if not (low and usual):
            return self._with_shares(lanes, oldest, limit)
        chosen = list[Pending]()
        for side, first, end in ((usual, "", keys.LOW_LANES), (low, keys.LOW_LANES, "")):
            room = max(limit - len(chosen), int(limit * _LOW_SHARE), 1)
            chosen += self._with_shares(side, self._oldest(first, end, room), room)
        return chosen

    def _with_shares(
        self, lanes: dict[str, str], oldest: list[Pending], limit: int
    ) -> list[Pending]:
        """Add the first starts of each lane that has less than its share of the ``oldest`` ones."""
        oldest = within_bytes(oldest)
        others = list[Pending]()
        share = max(1, limit // max(1, len(lanes)))
        for lane, end in lanes.items():
            already_chosen = sum(lane < each.key < end for each in oldest)
            if already_chosen < min(share, len(oldest)):
                others += self._oldest(lane, end, share)
        return oldest + within_bytes(others)

    def _oldest(self, first: str, end: str, limit: int) -> list[Pending]:
        """Return the oldest starts in a range of keys, without the busy ones."""
        found = list[Pending]()
        for gap in self._around_busy_lines(first, end):
            found += self._oldest_in(*gap, limit)
        return sorted(found, key=attrgetter("due", "position"))[:limit]

    def _around_busy_lines(self, first: str, end: str) -> Iterator[tuple[str, str]]:
        """Split a range of keys, so that no search has to pass the backlog of a busy line."""
        for line in sorted(self._left_out.lines):
            if first <= line and (not end or line < end):
                yield first, line
                first = keys.end_of(line)
        yield first, end

    def _oldest_in(self, first: str, end: str, limit: int) -> list[Pending]:
        search = Search(self._tables, "starts", _OLDEST, limit)
        is_due, is_not_busy = self._is_due, self._is_not_busy
        if not (part := between(first, end)):
            return search.follow_order(is_due, is_not_busy)
        found = search.sort_if_few(part, is_due + is_not_busy)
        if found is not None:
            return found
        found = []
        if (created := self._bookmarks.get((first, end))) is not None:
            before = math.nextafter(created, -math.inf)
            is_new: list[Condition] = [("due", "exact", 0), ("created", "gt", before)]
            found = search.follow_order(is_new, part + is_not_busy)
        if len(found) < limit:
            found = search.follow_order(is_due, part + is_not_busy)
        if not is_not_busy and (new := [each for each in found if each.due == 0]):
            self._bookmarks[first, end] = new[0].position[0]
        return found


def _lanes(tables: Tables, limit: int) -> dict[str, str]:
    """Map the key prefix of each lane that has rows to the end of its range of keys. Each query
    jumps past the previous lane, so the cost does not depend on the size of the backlog.
    """
    lanes = dict[str, str]()
    end = ""
    while len(lanes) < limit:
        next_rows = tables.select("starts", ["key"], ("key", "gt", end), order=["key"], limit=1)
        if not next_rows:
            break
        (key,) = next_rows[0]
        # The keys of older versions have no lane. They share the lane "".
        lane = key[: keys.LANE_LENGTH] if key.startswith(keys.LANES) else ""
        if lane in lanes:
            break
        lanes[lane] = end = keys.end_of(lane) if lane else keys.LANES
    return lanes
