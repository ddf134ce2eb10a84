"""Chooses and reads the rows of the outbox that the relay delivers next.

Rows must stay in order if they have the same workflow id or the same line, and each lane gets a
fair share of a batch. ``keys`` encodes the lane and the line in a start's primary key.

First, *candidates* are chosen among the rows that are due. That choice is about fairness, and
cannot affect the order, because every row that precedes a candidate in its workflow id or its line
is then read as well. Such a row is tried again even if its retry is not due yet, so a new start
cannot overtake a start that was refused just before a deploy.

The column ``created`` orders starts among each other and among messages. It comes from the
database's clock (``databases.CLOCKS``), so the clocks of the writers do not matter. Messages keep
the order of their numbers.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final

from attrs import Factory, define, frozen

import flowactor as fa
from flowactor.ext.outbox import keys
from flowactor.ext.outbox.encryption import Encryption
from flowactor.ext.outbox.rows import CONFLICT, Message, Row, Start
from flowactor.ext.outbox.tables import (
    BATCH_BYTES,
    IS_WAITING,
    LINE,
    SIZE,
    Condition,
    Subquery,
    Table,
    Tables,
    fitting,
    load,
)

_VALUES_MAX: Final = 900
"""For one ``IN``. Older versions of SQLite allow 999 parameters in a statement."""
_LOW_SHARE: Final = 0.1
"""The part of a batch that is left to negative priorities while other starts have a backlog."""
_SORTED_PAGES_MAX: Final = 5
"""A line with this many pages of starts is too long to sort for every batch."""
_OLDEST: Final = ("due", "created")
_IS_IN_LINE: Final[Condition] = (
    "key",
    "not in",
    Subquery("starts", "key", [("due", "gt", 0), ("error", "like", f"{CONFLICT}%")]),
)
"""A start whose id is taken has left its line. It may stay in the table for a long time."""


@define(eq=False)
class Pending:
    """A row in the outbox, with what the relay has read about it.

    Attributes:
        position: ``(created, number, key)``, where the number of a start is 0. It sorts the rows of
            both tables in the order in which they were written.
        line: see ``keys``. It is empty if the row has no line.
        row: None if the payload has not been read.
        call: the call of a start, unless it is damaged or has not been read.
        unread: where it may have predecessors that have not been read: in the ``"starts"`` or the
            ``"messages"`` of its workflow id, or in its ``"line"``.
    """

    table: Table
    key: str
    id: str
    position: tuple[float, int, str]
    size: int
    error: str
    line: str
    row: Row | None = None
    call: fa.Call | None = None
    unread: set[str] = Factory(lambda: {"starts", "messages", "line"})

    @property
    def has_conflict(self) -> bool:
        """True for a start that was last refused because its id belongs to another run."""
        return self.table == "starts" and self.error.startswith(CONFLICT)


@frozen
class Busy:
    """The workflow ids and the lines that have taken up large parts of the previous batches."""

    ids: frozenset[str] = frozenset()
    lines: frozenset[str] = frozenset()


def read_batch(
    tables: Tables,
    now: float,
    limit: int,
    *,
    has_messages: bool,
    overtaken: Busy | None = None,
    unordered: Collection[str] = (),
    encryption: Encryption | None = None,
) -> tuple[list[Pending], bool]:
    """Return the candidates and their predecessors in order, and whether more rows may be due.

    Args:
        tables: the database.
        now: the current time.
        limit: the usual number of candidates from each table.
        has_messages: False with the tables of version 0.3.0.
        overtaken: to look behind a backlog, the rows to leave out. Retries are then left out too.
        unordered: the lines whose order does not matter.
        encryption: opens the rows that are encrypted.
    """
    # Only a row that waits for a retry has a positive ``due``.
    due = now if overtaken is None else 0
    where: list[Condition] = [("due", "lte", due)]
    if overtaken and overtaken.ids:
        where.append(("id", "not in", sorted(overtaken.ids)))
    messages = list[Pending]()
    has_more_messages = False
    if has_messages:
        # Skip the messages of every id that has a row which waits for its retry.
        is_postponed: list[Condition] = [("due", "gt", due), IS_WAITING]
        is_free: list[Condition] = [
            ("id", "not in", Subquery(table, "id", is_postponed))
            for table in (Message.table, Start.table)
        ]
        found = _select(tables, "messages", [*where, *is_free], ["number"], limit)
        messages = _within_bytes(found)
        has_more_messages = len(found) == limit or len(messages) < len(found)
    if overtaken and overtaken.lines:
        where.append((LINE, "not in", sorted(overtaken.lines)))
    starts = _select(tables, "starts", where, _OLDEST, limit)
    has_more_starts = len(starts) == limit or len(_within_bytes(starts)) < len(starts)
    if has_more_starts:
        starts = _from_all_lanes(tables, where, starts, limit)
    # The second argument is how many rows of one id or line are read at most.
    reader = _Predecessors(tables, 2 * limit + 1, has_messages, unordered)
    rows = reader.added_to([*messages, *starts])
    _load_payloads(tables, _within_bytes(rows, 3 * BATCH_BYTES), encryption or Encryption())
    return rows, has_more_messages or has_more_starts


def has_rows_for(tables: Tables, workflow_id: str) -> bool:
    """True if a start or a message for this workflow id is yet to be delivered."""
    return any(
        tables.select(table, ["key"], ("id", "exact", workflow_id), IS_WAITING, limit=1)
        for table in filter(tables.has, (Message.table, Start.table))
    )


def has_rows_in(tables: Tables, line: str) -> bool:
    """True if a start in this line is yet to be delivered."""
    where = [*_between(line, keys.end_of(line)), IS_WAITING, _IS_IN_LINE]
    return bool(tables.select("starts", ["key"], *where, limit=1))


def by_id(rows: Iterable[Pending]) -> dict[str, list[Pending]]:
    """Group the rows by their workflow ids, and keep their order."""
    groups = defaultdict[str, list[Pending]](list)
    for each in rows:
        groups[each.id].append(each)
    return groups


# -- candidates -----------------------------------------------------------------------------------


def _from_all_lanes(
    tables: Tables, where: list[Condition], oldest: list[Pending], limit: int
) -> list[Pending]:
    """Choose from a backlog: the oldest starts, and a share for each lane. Negative priorities get
    the room that the other starts leave.
    """
    lanes = _lanes(tables, limit)
    chosen = list[Pending]()
    # The lanes of negative priorities sort after ``LOW_LANES``.
    low = {lane: end for lane, end in lanes.items() if lane > keys.LOW_LANES}
    usual = {lane: end for lane, end in lanes.items() if lane not in low}
    if not (low and usual):
        return _with_shares(tables, where, lanes, oldest, limit)
    sides: list[Condition] = [("key", "lt", keys.LOW_LANES), ("key", "gt", keys.LOW_LANES)]
    for side_lanes, side in zip((usual, low), sides, strict=True):
        room = max(limit - len(chosen), int(limit * _LOW_SHARE), 1)
        oldest = _select(tables, "starts", [*where, side], _OLDEST, room)
        chosen += _with_shares(tables, where, side_lanes, oldest, room)
    return chosen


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


def _with_shares(
    tables: Tables, where: list[Condition], lanes: dict[str, str], oldest: list[Pending], limit: int
) -> list[Pending]:
    """Add the first starts of each lane that has less than its share of the ``oldest`` ones."""
    oldest = _within_bytes(oldest)
    others = list[Pending]()
    share = max(1, limit // max(1, len(lanes)))
    for lane, end in lanes.items():
        already_chosen = sum(lane < each.key < end for each in oldest)
        if already_chosen < min(share, len(oldest)):
            others += _select(tables, "starts", [*where, *_between(lane, end)], _OLDEST, share)
    return oldest + _within_bytes(others)


# -- predecessors ---------------------------------------------------------------------------------


@define
class _Predecessors:
    """Finds the rows that precede other rows. It reads the first ``page`` rows of an id or a line
    at most, and notes in ``Pending.unread`` where that was not enough.
    """

    _tables: Tables
    _page: int
    _has_messages: bool
    _unordered: Collection[str]
    _known: dict[str, Pending] = Factory(dict)
    """Every row that has been read, by its key."""
    _ids: dict[str, list[Pending]] = Factory(dict)
    """The first rows of each workflow id that has been read, in order."""
    _refused_ids: set[str] = Factory(set)
    """The workflow ids that have a row with an error."""
    _lines: dict[str, list[Pending]] = Factory(dict)
    """The first starts of each line that has been read, in order."""

    def added_to(self, candidates: list[Pending]) -> list[Pending]:
        """Return the candidates with their direct and indirect predecessors, in order.

        For example, a signal needs the start of its run. That start needs the earlier starts of its
        line, which need the earlier rows of their own ids. The loop ends when no new row turns up.
        """
        new = set(map(self._unique, candidates))
        chosen = set[Pending]()
        while new:
            chosen |= new
            self._read_ids({each.id for each in new}.difference(self._ids))
            self._read_lines({x.line for x in new}.difference(self._lines, self._unordered, [""]))
            ordered = _in_order(new)
            needed = set[Pending]()
            last_by_id = {each.id: each for each in ordered}
            for last in last_by_id.values():
                rows = self._ids[last.id]
                has_refusal = last.id in self._refused_ids  # a later row may resolve the refusal
                needed.update(x for x in rows if has_refusal or x.position <= last.position)
                # Messages may have to wait for the first start, even if it was written later.
                starts = [x for x in rows if x.table == "starts"]
                needed.update(starts[:1])
            last_by_line = {each.line: each for each in ordered}
            for last in last_by_line.values():
                rows = self._lines.get(last.line, [])
                needed.update(each for each in rows if each.position <= last.position)
            new = needed - chosen
        for each in chosen:
            if not each.line or each.has_conflict:
                each.unread.discard("line")
        return _in_order(chosen)

    def _read_ids(self, ids: set[str]) -> None:
        """Read the first starts and messages of these workflow ids.

        The starts are read both before and after the messages, because of this race:

        1. The relay reads the starts of an id, and finds none.
        2. The application commits a start, and then a signal for that run.
        3. The relay reads the messages, and finds the signal without its start.

        Only a statement that follows the one that found a row is sure to see all of the row's
        predecessors. So a row loses an ``unread`` flag only through such a statement.
        """
        starts, _ = self._first_rows("starts", "id", ids)
        messages, more_messages = self._first_rows(
            "messages", "id", ids if self._has_messages else ()
        )
        starts_now, more_starts = self._first_rows("starts", "id", set(messages))
        for name in ids:
            created = 0.0
            for each in messages[name]:
                # Older versions used the writer's clock, so make the times follow the numbers.
                written_at, number, key = each.position
                created = max(created, written_at)
                each.position = (created, number, key)
                each.unread.discard("messages")
                # All earlier starts are known if none is left unread, or a later one was read.
                if name not in more_starts or each.position < starts_now[name][-1].position:
                    each.unread.discard("starts")
            for each in starts[name]:
                each.unread.discard("starts")
                if name not in more_messages or each.position < messages[name][-1].position:
                    each.unread.discard("messages")
            self._ids[name] = _in_order({*starts[name], *messages[name], *starts_now[name]})

    def _read_lines(self, lines: set[str]) -> None:
        found, _ = self._first_rows("starts", LINE, lines)
        for line in lines:
            self._lines[line] = found[line]
            for each in found[line]:
                each.unread.discard("line")

    def _first_rows(
        self, table: Table, column: str, values: Collection[str]
    ) -> tuple[defaultdict[str, list[Pending]], set[str]]:
        """Return the first rows of each id or line, and the ids or lines that may have more.

        One query covers many ``values``. If its page is full, only the values with at least an
        average share of the page are done. For example, if A has 400 rows of the page and B has
        one, A is done and may have more, and the query is repeated without A.
        """
        first = defaultdict[str, list[Pending]](list)
        have_more = set[str]()
        order = ["number"] if table == "messages" else ["created", "key"]
        remaining = sorted(values)
        while queried := remaining[:_VALUES_MAX]:
            where: list[Condition] = [(column, "in", queried)]
            if column == LINE:
                where = [*self._in_lines(queried), _IS_IN_LINE]
            page = _select(self._tables, table, [*where, IS_WAITING], order, self._page)
            by_value = defaultdict[str, list[Pending]](list)
            for each in map(self._unique, page):
                by_value[each.line if column == LINE else each.id].append(each)
            done = set(queried)
            if len(page) == self._page:  # ask again for the values that were crowded out
                average = len(page) // len(by_value)
                done = {x for x, rows in by_value.items() if len(rows) >= average}
                for value in sorted(done):
                    has_refusal = any(x.id in self._refused_ids for x in by_value[value])
                    if len(by_value) > 1 and has_refusal:
                        # These rows may not advance, so they need a whole page to get past them.
                        alone, more = self._first_rows(table, column, [value])
                        by_value[value] = alone[value]
                        have_more |= more
                    else:
                        have_more.add(value)
            first.update({value: rows for value, rows in by_value.items() if value in done})
            remaining = [value for value in remaining if value not in done]
        return first, have_more

    def _in_lines(self, lines: list[str]) -> list[Condition]:
        """Select the starts of these sorted lines. Both forms match the same rows. Given a range of
        keys, the database sorts the whole range. Given a pattern, it can follow the index on
        ``created`` and stop after one page, which is faster for a long line.
        """
        in_range = _between(lines[0], keys.end_of(lines[-1]))
        many = _SORTED_PAGES_MAX * self._page
        if len(lines) == 1:
            found = self._tables.select("starts", ["key"], *in_range, order=["key"], limit=many)
            if len(found) == many:
                return [("key", "like", f"{lines[0]}%")]
        return [(LINE, "in", lines), *in_range]

    def _unique(self, found: Pending) -> Pending:
        """Return the one ``Pending`` object for a row, which several statements may have found."""
        if found.error:
            self._refused_ids.add(found.id)
        return self._known.setdefault(found.key, found)


# -- statements -----------------------------------------------------------------------------------


def _select(
    tables: Tables, table: Table, where: list[Condition], order: Sequence[str], limit: int
) -> list[Pending]:
    """Read rows without their payloads, which are loaded only for those that fit into the batch."""
    is_start = table == "starts"
    columns = ["key", "id", "created", SIZE, "error", *([] if is_start else ["number"])]
    rows = []
    for found in tables.select(table, columns, *where, order=order, limit=limit):
        key, workflow_id, created, size, error = found[:5]
        number, line = (0, keys.line_in(key)) if is_start else (found[5], "")
        position = (created, number, key)
        rows.append(Pending(table, key, workflow_id, position, size, error or "", line))
    return rows


def _load_payloads(tables: Tables, rows: list[Pending], encryption: Encryption) -> None:
    by_key = {each.key: each for each in rows}

    def listed(table: Table) -> Iterator[Condition]:
        row_keys = [each.key for each in rows if each.table == table]
        for first in range(0, len(row_keys), _VALUES_MAX):
            yield ("key", "in", row_keys[first : first + _VALUES_MAX])

    for is_listed in listed("messages"):
        for message in load(tables, "messages", Message, is_listed):
            by_key[message.key].row = encryption.opened(message)
    for is_listed in listed("starts"):
        for start in map(encryption.opened, load(tables, "starts", Start, is_listed)):
            pending = by_key[start.key]
            pending.row = start
            with suppress(fa.FlowactorError):  # its delivery reports a damaged row
                pending.call = start.decoded()
                pending.line = pending.line or keys.line_of(pending.call)  # an older key has none


def _between(first: str, end: str) -> list[Condition]:
    return [("key", "gt", first), ("key", "lt", end)]


def _within_bytes(rows: list[Pending], limit: int = BATCH_BYTES) -> list[Pending]:
    """Return the leading rows whose payloads fit into a batch of ``limit`` bytes."""
    return rows[: fitting((each.size for each in rows), limit)]


def _in_order(rows: Iterable[Pending]) -> list[Pending]:
    return sorted(rows, key=lambda each: each.position)
