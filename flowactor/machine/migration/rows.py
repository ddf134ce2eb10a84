"""Iterates over the rows that are migrated or deleted with a hash slot, in a fixed order.

A slot may have millions of rows in many tables, so it is processed in pages. A ``RowCursor`` is a
tuple that identifies a row, and that sorts in the order of the iteration. Given the last cursor of
one page, any node can produce the next page.

For example, ``(17, _RUN, "order-1", _HISTORY, 40)`` is history row 40 of the run ``order-1`` in
slot 17. Its elements are:

1. the slot;
2. the *kind*: current runs, variables, earlier runs of an id, and then each table of ``_BY_SLOT``;
3. the workflow id, the variable's name, or the run id;
4. the *part* of the run, such as its inbox or its history;
5. the ``tail``, which is the number or key of the row within that part.

For the tables of ``_BY_SLOT``, the rest of the row's key follows the kind. Cursors are stored and
are exchanged between versions, so existing kinds and parts must keep their numbers.

The *head* of a run is the rows that identify it. It is copied first, because the receiver must know
the run. It is deleted last, because the iteration finds the other rows through it.

**What a change must preserve.** A row that the walk misses is silently lost in a move. A table
whose key begins with the run id is found automatically, but a table whose key begins with the slot
must be added to ``_BY_SLOT``. ``tests/machine/migration/test_properties.py`` tests moves.
"""

from collections.abc import Iterator, Sequence
from functools import cache
from operator import attrgetter
from typing import Any, Final

from flowactor.identity import RunId, Slot
from flowactor.machine.actors.failed_messages import FAILED_TOTALS
from flowactor.machine.actors.reminders import REMINDERS
from flowactor.machine.clients.cluster_variables import VARIABLES
from flowactor.machine.dormancy.index import DORMANT_LISTS, DORMANT_TOTALS, WAKE_TIMES
from flowactor.machine.forks.lineage import PAST_RUNS
from flowactor.machine.history import HISTORY
from flowactor.machine.interaction.signal_ids import SIGNAL_ID_EXPIRIES, SIGNAL_IDS
from flowactor.machine.messages.lanes import LANES
from flowactor.machine.messages.outbox import OUTBOX
from flowactor.machine.messages.relations import CHILDREN, PAST_CHILDREN, RELATIONS, WATCHERS
from flowactor.machine.retention.index import EXPIRIES
from flowactor.machine.rows.run_records import resident_tables
from flowactor.machine.rows.schema import LOWEST, RUN_ID, all_tables
from flowactor.machine.rows.tables import (
    OPEN_RUNS,
    RUNS,
    WORKFLOWS,
    history_length,
    is_open_workflow,
)
from flowactor.machine.runs.counters import REFUSED_ENDS, SUSPICION
from flowactor.machine.runs.inbox import INBOX
from flowactor.machine.runs.steps import STEPS
from flowactor.machine.runs.timers import TIMERS
from flowactor.machine.runs.variables import RUN_VARIABLES
from flowactor.ports import RowReader, RowWrite

RowCursor = tuple[Any, ...]
"""(slot, kind, name, part, number or key within the part); empty before the first row."""

_Key = tuple[Any, ...]
_Values = tuple[Any, ...] | None
"""None if they have not been read."""

# The kinds, which are the second element of a cursor.
_RUN: Final = 0
_VARIABLE: Final = 1
_PAST_RUN: Final = 2
_OF_MESSAGES: Final = (OUTBOX, LANES, RELATIONS, CHILDREN, PAST_CHILDREN, WATCHERS)
_OF_SIGNALS: Final = (SIGNAL_IDS, SIGNAL_ID_EXPIRIES)
_OF_DORMANCY: Final = (WAKE_TIMES, DORMANT_LISTS, DORMANT_TOTALS)
_BY_SLOT: Final = tuple(
    enumerate((*_OF_MESSAGES, REMINDERS, EXPIRIES, FAILED_TOTALS, *_OF_SIGNALS, *_OF_DORMANCY), 10)
)
"""The other tables whose keys begin with the slot, each with its kind. Add new tables at the end.
"""
# The parts of a run, which are the fourth element of a cursor.
_HEAD_FIRST: Final = 0
_INBOX, _STEPS, _TIMERS, _VARIABLES, _HISTORY = range(1, 6)
_RECORD: Final = 5.5
"""The part for ``_other_run_tables``. It was added later, and had to fit between 5 and 6."""
_HEAD_LAST: Final = 6

_PAGE_ROWS: Final = 200

# The parts that are read with a single scan for each run, and their tables.
_SCANNED: Final = (
    (_INBOX, INBOX.name),
    (_STEPS, STEPS.name),
    (_TIMERS, TIMERS.name),
    (_VARIABLES, RUN_VARIABLES.name),
)
_RESET: Final = (REFUSED_ENDS, SUSPICION)
"""Tables in which a frozen run has no rows."""


@cache
def _other_run_tables(*, is_open: bool) -> dict[str, object]:
    """All other tables whose key begins with the run id, each with the lowest value of the second
    key column. Their rows follow the history, sorted by table name and key.
    """
    skipped = {RUNS.name, HISTORY.name, *(table.name for table in _RESET)}
    skipped.update(name for _, name in _SCANNED)
    skipped.update(() if is_open else resident_tables())
    lowest: dict[str, object] = {}
    for table in sorted(all_tables(), key=attrgetter("name")):
        if table.key[0] == RUN_ID and table.name not in skipped:
            assert len(table.key) == 2, f"{table.name} needs a key of two columns to be migrated"
            _, column_type = table.key[1]
            lowest[table.name] = LOWEST[column_type]
    return lowest


def count_contents(rows: RowReader, slot: Slot, limit: int) -> int:
    """Count the runs and variables of a slot, or return ``limit`` if it has at least that many."""
    count = 0
    for table in (WORKFLOWS, PAST_RUNS, VARIABLES):
        if count < limit:
            count += len(rows.page(table.name, (slot,), "", limit - count))
    return count


def count_runs(rows: RowReader, slot: Slot) -> int:
    """Count the open and closed runs of a slot."""
    return sum(len(rows.scan(table.name, (slot,))) for table in (WORKFLOWS, PAST_RUNS))


def copies(
    rows: RowReader, slots: Sequence[Slot], after: RowCursor
) -> Iterator[tuple[RowCursor, RowWrite]]:
    """The rows of ``slots`` (sorted) after the cursor ``after``."""
    for cursor, table, key, already_read in _walk(rows, slots, after, _HEAD_FIRST):
        values = rows.get(table, key) if already_read is None else already_read
        # The walk also names rows that may not exist, such as a closed run's row in ``OPEN_RUNS``.
        if values is not None:
            yield cursor, RowWrite(table, key, values)


def deletions(
    rows: RowReader, slots: Sequence[Slot], after: RowCursor
) -> Iterator[tuple[RowCursor, RowWrite]]:
    """The writes that delete the rows of ``slots`` (sorted) after the cursor ``after``."""
    for cursor, table, key, _ in _walk(rows, slots, after, _HEAD_LAST):
        yield cursor, RowWrite(table, key, None)


def _walk(
    rows: RowReader, slots: Sequence[Slot], after: RowCursor, head: int
) -> Iterator[tuple[RowCursor, str, _Key, _Values]]:
    """Yield the cursor, table, key and values of each row after the cursor ``after``. ``head`` is
    ``_HEAD_FIRST`` or ``_HEAD_LAST``.

    Comparisons with a prefix of ``after`` skip whole slots, runs or tables that earlier pages have
    covered. They also work for the first page, because ``()`` sorts before every cursor.
    """
    for slot in slots:
        if (slot,) < after[:1]:
            continue
        for _, workflow_id, run_id in rows.scan(WORKFLOWS.name, (slot,)):
            yield from _run_after(rows, (slot, _RUN, workflow_id), run_id, after, head)
        for _, variable, *values in rows.scan(VARIABLES.name, (slot,)):
            cursor = (slot, _VARIABLE, variable, 0, 0)
            if cursor > after:
                yield cursor, VARIABLES.name, (slot, variable), tuple(values)
        for _, run_id, *_ in rows.scan(PAST_RUNS.name, (slot,)):
            yield from _run_after(rows, (slot, _PAST_RUN, run_id), run_id, after, head)
        yield from _others(rows, slot, after)


def _run_after(
    rows: RowReader, name: RowCursor, run_id: RunId, after: RowCursor, head: int
) -> Iterator[tuple[RowCursor, str, _Key, _Values]]:
    """Like ``_walk``, for the run whose cursors begin with the three elements ``name``."""
    last_name = after[:3]
    if name < last_name:
        return  # an earlier page has finished this run
    # The (part, tail) at which the previous page ended, if that was within this run.
    begun = after[3:] if name == last_name else ()
    for part, tail, table, key, values in _run(rows, name, run_id, begun, head):
        if (part, tail) > begun:
            yield (*name, part, tail), table, key, values


def _others(
    rows: RowReader, slot: Slot, after: RowCursor
) -> Iterator[tuple[RowCursor, str, _Key, _Values]]:
    """Like ``_walk``, for the tables of ``_BY_SLOT``."""
    for kind, table in _BY_SLOT:
        if (slot, kind) >= after[:2]:
            width = len(table.key)
            if (slot, kind) == after[:2]:  # the previous page ended in this table
                start = after[2]
            else:
                _, column_type = table.key[1]
                start = LOWEST[column_type]
            for row in _rows_from(rows, table.name, slot, start):
                cursor = (slot, kind, *row[1:width])
                if cursor > after:
                    yield cursor, table.name, row[:width], row[width:]


def _rows_from(rows: RowReader, table: str, slot: Slot, start: Any) -> Iterator[_Key]:
    """The rows of a slot whose second key column is at least ``start``. They are read in pages,
    because a slot can have millions.

    Several rows can share a value in that column, and a read can only begin at the first of them.
    So the rows with a page's last value are held back, and are read again with the next page.
    """
    while len(page := rows.page(table, (slot,), start, _PAGE_ROWS + 1)) > _PAGE_ROWS:
        start = page[-1][1]
        if page[0][1] == start:  # more than a page of rows have this value
            yield from rows.scan(table, (slot, start))
            # Continue with the smallest value that is greater than this one.
            start += {int: 1, str: "\0", bytes: b"\0"}[type(start)]
        else:
            yield from (row for row in page if row[1] != start)
    yield from page


def _run(
    rows: RowReader, name: RowCursor, run_id: RunId, begun: _Key, head: int
) -> Iterator[tuple[float, Any, str, _Key, _Values]]:
    """Yield the rows of one run as (part, tail, table, key, values).

    ``begun`` is the (part, tail) at which the previous page ended, or empty. It only saves reads:
    some earlier rows may still be yielded, and the caller skips them.
    """
    slot, kind, listed_as = name
    listing = WORKFLOWS.name if kind == _RUN else PAST_RUNS.name
    # Keep this order. The receiver reads the ``RUNS`` row when it imports the ``OPEN_RUNS`` row,
    # and a deletion needs the listing until the end.
    head_keys = (
        (RUNS.name, (run_id,)),
        (OPEN_RUNS.name, (slot, run_id)),
        (listing, (slot, listed_as)),
    )
    heads = ((head, number, table, key, None) for number, (table, key) in enumerate(head_keys))
    if head == _HEAD_FIRST:
        yield from heads
    run = rows.get(RUNS.name, (run_id,))
    # Only open runs have an inbox, steps and timers, while closed runs keep their variables.
    # ``OPEN_RUNS`` lists loaded workflows and active actors, but not dormant workflows.
    is_loaded = rows.get(OPEN_RUNS.name, (slot, run_id)) is not None
    is_open = is_loaded or (run is not None and is_open_workflow(run))
    others = _other_run_tables(is_open=is_open)
    # Most runs have no row in most tables, so this one statement saves dozens.
    used = rows.candidates(dict.fromkeys((*others, *(table for _, table in _SCANNED)), (run_id,)))
    for part, table in _SCANNED:
        may_have_rows = table in used and (is_open or part == _VARIABLES)
        is_done = (part,) < begun[:1]
        if may_have_rows and not is_done:
            for _, tail, *values in rows.scan(table, (run_id,)):
                yield part, tail, table, (run_id, tail), tuple(values)
    if run and begun[:1] <= (_HISTORY,):
        resumes_history = begun[:1] == (_HISTORY,)
        first = begun[1] if resumes_history else 1
        for number in _history_numbers(rows, run_id, first, history_length(run)):
            yield _HISTORY, number, HISTORY.name, (run_id, number), None
    for table, lowest in others.items():
        if table in used:
            for _, key, *values in _records(rows, table, run_id, lowest, begun):
                yield _RECORD, (table, key), table, (run_id, key), tuple(values)
    if head == _HEAD_LAST:
        yield from heads


def _history_numbers(rows: RowReader, run_id: RunId, first: int, last: int) -> Iterator[int]:
    """The numbers from ``first`` to ``last``. A truncated history has a gap after row 1."""
    yield first
    next_rows = rows.page(HISTORY.name, (run_id,), first + 1, 1)
    next_number = next_rows[0][1] if next_rows else first + 1
    yield from range(next_number, last + 1)


def _records(
    rows: RowReader, table: str, run_id: RunId, start: object, begun: _Key
) -> Iterator[_Key]:
    """The rows of a run in one of ``_other_run_tables``, at least from ``begun`` on."""
    if begun[:1] == (_RECORD,):
        _, (last_table, last_key) = begun
        if last_table > table:
            return  # an earlier page has finished this table
        if last_table == table:
            start = last_key
    elif begun[:1] > (_RECORD,):
        return  # only the head of the run is left
    # Read one extra row, whose key is where the next read starts.
    while len(page := rows.page(table, (run_id,), start, _PAGE_ROWS + 1)) > _PAGE_ROWS:
        start = page.pop()[1]
        yield from page
    yield from page
