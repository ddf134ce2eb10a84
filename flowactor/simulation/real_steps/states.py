"""Compares the outside world after two runs, for ``--real-steps`` and for ``pytest --crash-test``.

A state is a set of named *tables*, such as the rows of a query, and named single values. Rows are
compared in any order. Generated ids and timestamps differ between correct runs, so they are left
out: some are recognized by their form, and the others by comparing two runs without faults.

For example, a step inserts a payment, crashes, and inserts it again:

1. ``read_state`` copies the rows, and turns each value into text. A row becomes ``(amount=5,
id=<id>, token='xq')``.

2. ``generated_parts`` finds that ``token`` differs even without faults, so that column is
ignored.

3. ``describe_difference`` counts equal rows, and reports "payments has 2 rows instead of 1".

Masking has two stages. Reading replaces timestamps, and integers in columns named ``id`` or ``pk``.
Comparing replaces UUIDs, long hexadecimal ids, and the ignored or renumbered columns.

A change must preserve these rules (see ``tests/simulation/real_steps/test_states.py``):

- Every placeholder can hide real damage. So masking replaces cells but never drops rows, and a
  repeated insert still changes their number.
- Numbers that vary count as generated only if they look like keys, since they may be amounts.
- ``read_state`` must copy everything at once, because the test systems are reset afterwards.
"""

import dataclasses
import re
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import datetime
from decimal import Decimal
from enum import Enum
from itertools import islice
from typing import Any, Final

import attrs
from attrs import frozen

from flowactor.errors import ConfigurationError

SHOWN_ROWS_MAX: Final = 3
_PAIRED_ROWS_MAX: Final = 20
DEPTH_MAX: Final = 20
"""The limit for nested values. It ends the recursion if objects refer to each other."""
RECENT_SECONDS: Final = 86_400
"""A number this close to the current Unix time counts as a timestamp."""

_TIME: Final = re.compile(r"\d{4}-\d\d-\d\d[ T]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:?\d\d)?")
_ID: Final = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|(?<![0-9a-f])[0-9a-f]{16,}", re.IGNORECASE
)
# Ten digits for seconds, and three more for each finer unit down to nanoseconds.
_UNIX_TIME: Final = re.compile(r"(?<![\w.])\d{10}(\d{3}){0,3}(\.\d+)?(?!\w)")
# The first alternative matches indented lines, with the "| " of exception groups. The second is for
# escaped line breaks, and ends before the first line that is not indented.
_FRAMES: Final = re.compile(r"(?<=\(most recent call last\):)((\n +(\| )? .*)+|.*?(?=\\n\S|$))")
"""The frames of a stored traceback, also in JSON. They depend on who has called the step."""
_KEY: Final = re.compile(r"(^|[._])(?i:id|pk)$|[a-z]I[dD]$")
"""The names of columns that usually hold numbers from a sequence."""


@frozen
class _Cell:
    """A single value, as text."""

    text: str
    is_number: bool = False


_Row = dict[str, _Cell]
"""Cells by column. A tuple has the columns "0", "1" and so on, and a bare value the column ""."""
_Compared = tuple[tuple[str, str], ...]
"""A row as (column, text) pairs."""
State = dict[str, list[_Row] | _Cell]
"""Tables and single values by name."""
Ignored = frozenset[tuple[str, str]]
"""(table, column) pairs. A single value has the column ``""``."""


# -- reading --------------------------------------------------------------------------------------


class _Reader:
    """Converts arbitrary Python values to tables of cells, with placeholders for timestamps."""

    def __init__(self, now_seconds: float, *, keeps_days: bool) -> None:
        self._now_seconds: Final = now_seconds
        self._keeps_days: Final = keeps_days

    def entries(self, name: str, value: Any, depth: int = 0) -> Iterator[tuple[str, Any]]:
        """Yield the named tables and single values in ``value``.

        A collection becomes a table, and each field of a mapping or model becomes its own
        entry. A mapping whose keys are generated ids becomes a table too, because names must be
        stable.
        """
        fields = _fields_of(value, depth)
        if fields is None and _is_collection(value):
            yield name, [dict(self._cells("", row, depth + 1)) for row in value]
        elif fields is None:
            yield name, self._cell(value)
        elif not fields or any(_ID.search(str(key)) for key in fields):
            rows = ({"key": key, "value": item} for key, item in fields.items())
            yield from self.entries(name, rows, depth)
        else:
            for key, item in fields.items():
                yield from self.entries(f"{name}.{key}" if depth else str(key), item, depth + 1)

    def _cells(self, column: str, value: Any, depth: int) -> Iterator[tuple[str, _Cell]]:
        """Flatten one row into (column, cell) pairs, with dotted names for nested values."""
        fields = _fields_of(value, depth)
        if fields is None and _is_collection(value):
            is_set = isinstance(value, set | frozenset)
            fields = dict(enumerate(sorted(value, key=repr) if is_set else value))
        if fields is None:
            is_serial = column in {"id", "pk"} and isinstance(value, int)
            yield column, _Cell("<id>") if is_serial else self._cell(value)
            return
        for key, item in fields.items():
            yield from self._cells(f"{column}.{key}" if column else str(key), item, depth + 1)

    def _cell(self, value: Any) -> _Cell:
        is_number = isinstance(value, int | float | Decimal)
        if isinstance(value, datetime):
            return _Cell(self._time(value.isoformat()))
        if is_number and self._is_recent(value):
            return _Cell("<time>")
        shown = bytes(value) if isinstance(value, memoryview) else value
        shown = without_frames(shown) if type(shown) is str else shown
        text = _TIME.sub(lambda x: self._time(x[0]), repr(shown))
        text = _UNIX_TIME.sub(lambda x: "<time>" if self._is_recent(float(x[0])) else x[0], text)
        return _Cell(text, is_number)

    def _time(self, text: str) -> str:
        """Return the placeholder for a timestamp.

        Days are rounded with 0.47 rather than 0.5. Otherwise a common period such as 12 hours
        would lie on the boundary, and could be rounded differently in two runs.
        """
        with suppress(ValueError, OverflowError):
            seconds = datetime.fromisoformat(text).timestamp() - self._now_seconds
            if self._keeps_days and (days := int(seconds / 86_400 + 0.47)) > 0:
                return f"<time in {days} days>"
        return "<time>"

    def _is_recent(self, number: float | Decimal) -> bool:
        """True if the number looks like a recent Unix time in s, ms, microseconds or ns."""
        now = self._now_seconds
        units = (1, 1e3, 1e6, 1e9)
        return any(now - RECENT_SECONDS < float(number) / unit < now + 60 for unit in units)


def read_state(name: str, value: object, now_seconds: float, *, keeps_days: bool = False) -> State:
    """Copy what the state function ``name`` has returned, at this Unix time.

    With ``keeps_days``, future times must agree to the day, so that a subscription that is extended
    twice is noticed. Simulations cannot use that, because their faults move the clocks.

    Raises:
        ConfigurationError: the value cannot be compared.
    """
    if value is None:
        raise ConfigurationError("it returned None: return the rows or values to compare")
    return dict(_Reader(now_seconds, keeps_days=keeps_days).entries(name, value))


def _is_collection(value: object) -> bool:
    return isinstance(value, Iterable) and not isinstance(
        value, str | bytes | bytearray | memoryview | Enum
    )


def _fields_of(value: Any, depth: int) -> Mapping[Any, Any] | None:
    """The named parts of a mapping, a database row or a model. None for any other value."""
    if depth > DEPTH_MAX:
        raise ConfigurationError("its result is nested too deeply: return plain rows or values")
    kind = type(value)
    if isinstance(value, Mapping):
        return value
    if hasattr(kind, "_asdict"):  # named tuples, and the rows of SQLAlchemy
        fields: Mapping[Any, Any] = value._asdict()
        return fields
    if hasattr(kind, "keys") and hasattr(kind, "__getitem__"):  # sqlite3.Row
        return dict(value)
    if attrs.has(kind):
        return attrs.asdict(value, recurse=False)
    if dataclasses.is_dataclass(kind):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(kind)}
    # The ``repr`` of ``object``, the last base, shows only an address. So use the attributes.
    has_no_repr = not any("__repr__" in vars(base) for base in kind.__mro__[:-1])
    # These attributes mark the models of Pydantic, SQLAlchemy and Django.
    is_model = any(hasattr(kind, attribute) for attribute in ("model_fields", "__table__", "_meta"))
    if is_model or (has_no_repr and hasattr(value, "__dict__")):
        return {name: item for name, item in vars(value).items() if not name.startswith("_")}
    return None


# -- comparing ------------------------------------------------------------------------------------


def generated_parts(one: State, other: State) -> Ignored:
    """The columns and values that differ between two runs without faults, and so must be ignored.

    Raises:
        ConfigurationError: the states differ in more than generated ids.
    """
    ignored, _ = varying_columns(one, other)
    if difference := describe_difference(one, other, ignored):
        raise ConfigurationError(
            f"two runs without faults left different states: {difference}. The setup function must"
            " reset everything that the steps change, and the state function must leave out numbers"
            " that are random or measured"
        )
    return ignored


def varying_columns(one: State, other: State) -> tuple[Ignored, Ignored]:
    """Return the columns that differ between two runs without faults, as (generated, measured).

    Generated columns look like ids or tokens. The other columns may be measured, random, or left
    over from the earlier run.
    """
    generated = set[tuple[str, str]]()
    measured = set[tuple[str, str]]()
    for name, column in columns_of(one) | columns_of(other):
        if name not in one or name not in other:
            continue
        rows = _as_rows(one[name])
        cells = [row[column] for row in rows if column in row]
        other_cells = [row[column] for row in _as_rows(other[name]) if column in row]
        if _masked(cells) == _masked(other_cells):
            continue
        # The first item of a tuple is usually its key, unless it is the only item, as in a count.
        looks_like_key = column == "0" or _KEY.search(column or name)
        is_only_item = all(row.keys() == {"0"} for row in rows)
        is_serial = looks_like_key and not is_only_item
        has_numbers = any(cell.is_number for cell in (*cells, *other_cells))
        is_text_column = not has_numbers and not isinstance(one[name], _Cell)
        if is_serial or is_text_column:
            generated.add((name, column))
        else:
            measured.add((name, column))
    return frozenset(generated), frozenset(measured)


def columns_of(state: State) -> Ignored:
    """All (table, column) pairs."""
    return frozenset(
        (table, column) for table in state for row in _as_rows(state[table]) for column in row
    )


def size_of(state: State, table: str) -> int:
    """The number of rows in a table, which may be missing."""
    return len(_as_rows(state.get(table)))


def describe_difference(
    expected: State, found: State, ignored: Ignored = frozenset(), cause: str = ""
) -> str:
    """Describe the difference in ``found``, in one line that mentions ``cause``. Empty if the
    states are equal.
    """
    differences = [
        difference
        for name in {**expected, **found}
        if (difference := _difference(name, expected.get(name), found.get(name), ignored))
    ]
    summary = ", and ".join(summary for summary, _ in differences[:SHOWN_ROWS_MAX])
    if len(differences) > SHOWN_ROWS_MAX:
        summary += f", and {len(differences) - SHOWN_ROWS_MAX} more values differ"
    if not summary:
        return ""
    details = [detail for _, detail in differences[:SHOWN_ROWS_MAX] if detail]
    return "; ".join((f"{summary} {cause}".rstrip(), *details))


def describe_missing(expected: State, found: State, table: str, ignored: Ignored) -> str:
    """Like ``describe_difference`` for one table, which may have any additional rows."""
    before, after = _row_counts(table, expected.get(table), found.get(table), ignored)
    missing, extra = Counter(before.keys() - after.keys()), Counter(after.keys() - before.keys())
    return _replacement(missing, extra) if missing else ""


def changed_columns(expected: State, found: State, table: str, ignored: Ignored) -> list[str]:
    """The columns in which the changed rows of a table differ."""
    before, after = _row_counts(table, expected.get(table), found.get(table), ignored)
    return sorted(_changed(before - after, after - before))


def row_texts(state: State, table: str) -> frozenset[str]:
    """The rows of a table, in the form in which they are compared."""
    return frozenset(
        _text(_compared(table, row, frozenset())) for row in _as_rows(state.get(table))
    )


def only_rows(state: State, table: str, texts: frozenset[str]) -> State:
    """The state with a placeholder for each row of the table that is not among these texts."""
    placeholder = {"": _Cell("<generated>")}
    rows = _as_rows(state.get(table))
    return state | {
        table: [
            row if _text(_compared(table, row, frozenset())) in texts else placeholder
            for row in rows
        ]
    }


def merged(state: State, name_of: Callable[[str], str]) -> State:
    """The state with renamed tables. Tables that get the same name are combined."""
    tables: dict[str, list[_Row]] = {}
    for name, entry in state.items():
        tables.setdefault(name_of(name), []).extend(_as_rows(entry))
    return dict(tables)


def without_ids(text: str) -> str:
    """The text with a placeholder for each UUID and long hexadecimal id."""
    return _ID.sub("<id>", text)


def without_frames(text: str) -> str:
    """The text with only the messages of its tracebacks."""
    return _FRAMES.sub("", text)


def without_serials(state: State, sequences: Mapping[str, range]) -> State:
    """Return the state with a placeholder for each number that may come from a database sequence.

    ``sequences`` maps the name of each sequence to the range of its numbers. A counter can have
    such a value by coincidence. So a column of numbers counts only if it is named like a key, or
    like the sequence.
    """

    def masked(column: str, cell: _Cell) -> _Cell:
        field = column.rpartition(".")[2].lower()
        fits_any_sequence = not cell.is_number or _KEY.search(column) or field.endswith("number")
        spans = [
            span
            for name, span in sequences.items()
            if fits_any_sequence or (field and name.startswith(field))
        ]

        def mask_number(match: re.Match[str]) -> str:
            digits = match[0]
            return "<id>" if any(int(digits) in span for span in spans) else digits

        return _Cell(re.sub(r"\d{1,19}", mask_number, _mask(cell)), cell.is_number)

    return {
        name: [{column: masked(column, row[column]) for column in row} for row in _as_rows(entry)]
        for name, entry in state.items()
    }


def _row_counts(
    table: str,
    expected: list[_Row] | _Cell | None,
    found: list[_Row] | _Cell | None,
    ignored: Ignored,
) -> tuple[Counter[_Compared], Counter[_Compared]]:
    """Count how often each row is expected and how often it is found, with ids masked."""
    expected_rows, found_rows = _as_rows(expected), _as_rows(found)
    ignored |= {(table, column) for column in _renumbered(expected_rows, found_rows)}
    before = Counter(_compared(table, row, ignored) for row in expected_rows)
    after = Counter(_compared(table, row, ignored) for row in found_rows)
    return before, after


def _renumbered(expected: list[_Row], found: list[_Row]) -> Iterator[str]:
    """The serial keys that have skipped numbers, because a repeated insert has used them up.

    Without a schema, a serial key is a column with the numbers from 1 to n. It is either named like
    a key, or it is the first of several columns and has a different number in each of several rows.
    """
    if not expected:
        return
    columns = list(expected[0])
    for column in columns:
        before = _integers_in(expected, column)
        after = _integers_in(found, column)
        # For example, {1, 2, 3} has become {1, 3, 4}: as many numbers, but with a gap.
        counts_up = before == set(range(1, len(after) + 1)) and 0 not in after
        if before == after or not counts_up:
            continue
        is_first_of_several = column == columns[0] and len(columns) > 1
        is_unique = len(expected) > 1 and len(before) == len(expected)
        if (is_first_of_several and is_unique) or _KEY.search(column):
            yield column


def _integers_in(rows: list[_Row], column: str) -> set[int]:
    """Return the distinct non-negative integers in a column."""
    texts = [row[column].text for row in rows if column in row]
    return {int(text) for text in texts if text.isdecimal()}


def _difference(
    name: str,
    expected: list[_Row] | _Cell | None,
    found: list[_Row] | _Cell | None,
    ignored: Ignored,
) -> tuple[str, str] | None:
    """A summary and the details, or None if there is no difference."""
    before, after = _row_counts(name, expected, found, ignored)
    if before == after:
        return None
    if isinstance(expected, _Cell) or isinstance(found, _Cell):
        return f"{name} is {_shown(found)} instead of {_shown(expected)}", ""
    extra = after - before
    missing = before - after
    if after.total() == before.total():
        summary = f"{name} has {_rows(extra.total(), 'different ')}"
        return summary, _replacement(missing, extra)
    details = [
        f"{word}: {_listed(rows)}"
        for word, rows in (("extra", extra), ("missing", missing))
        if rows
    ]
    return f"{name} has {_rows(after.total())} instead of {before.total()}", "; ".join(details)


def _as_rows(entry: list[_Row] | _Cell | None) -> list[_Row]:
    """Treat a single value as a table with one row, and a missing entry as an empty table."""
    return [{"": entry}] if isinstance(entry, _Cell) else entry or []


def _mask(cell: _Cell) -> str:
    return cell.text if cell.is_number else without_ids(cell.text)


def _masked(cells: list[_Cell]) -> Counter[str]:
    return Counter(map(_mask, cells))


def _compared(table: str, row: _Row, ignored: Ignored) -> _Compared:
    """Return a hashable row with ids masked. Named columns are sorted, and tuples keep order."""
    columns = row if all(map(str.isdigit, row)) else sorted(row)
    return tuple(
        (column, "<id>" if (table, column) in ignored else _mask(row[column])) for column in columns
    )


def _text(row: _Compared) -> str:
    """Format a row as ``5``, ``(5, 'a')`` or ``(amount=5, name='a')``."""
    if [column for column, _ in row] == [""]:
        [(_, only_text)] = row
        return only_text
    if all(column.isdigit() for column, _ in row):
        return f"({', '.join(text for _, text in row)})"
    return f"({', '.join(f'{column}={text}' for column, text in row)})"


def _changed(missing: Counter[_Compared], extra: Counter[_Compared]) -> set[str]:
    """The columns in which a missing row differs from the most similar extra row."""
    columns: set[str] = set()
    if extra:
        for row in islice(missing, _PAIRED_ROWS_MAX):
            differing_cells = min((set(row) ^ set(other) for other in extra), key=len)
            columns.update(column for column, _ in differing_cells)
    return columns


def _only_columns(rows: Counter[_Compared], columns: set[str]) -> Counter[_Compared]:
    return Counter(
        tuple((column, text) for column, text in row if column in columns)
        for row in rows.elements()
    )


def _replacement(missing: Counter[_Compared], extra: Counter[_Compared]) -> str:
    """Say which rows were found instead of which, without the named columns that are equal."""
    columns = _changed(missing, extra)
    if columns and not any(map(str.isdigit, columns)):
        missing = _only_columns(missing, columns)
        extra = _only_columns(extra, columns)
    return f"found {_listed(extra) or 'nothing'} instead of {_listed(missing)}"


def _shown(entry: list[_Row] | _Cell | None) -> str:
    if entry is None:
        return "missing"
    return _mask(entry) if isinstance(entry, _Cell) else _rows(len(entry))


def _rows(count: int, kind: str = "") -> str:
    noun = "row" if count == 1 else "rows"
    return f"{count} {kind}{noun}"


def _listed(rows: Counter[_Compared]) -> str:
    texts = sorted(map(_text, rows.elements()))
    more = f" and {len(texts) - SHOWN_ROWS_MAX} more" if len(texts) > SHOWN_ROWS_MAX else ""
    return ", ".join(texts[:SHOWN_ROWS_MAX]) + more
