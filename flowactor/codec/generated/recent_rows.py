"""Remembers recently encoded query results, so that passing them to several steps is cheap.

A *table* is a list of dicts or tuples whose cells are immutable. Encoding and decoding it costs
seven times as much as copying its rows, and a copy isolates it from mutation just as well. Both
shortcuts give exactly the result of the codec, so a replay that misses them is no different:

- Encoding reuses the earlier bytes if the rows still hold the very same keys and cells.
- Decoding returns new rows with the cells of an earlier decode.

``marshal`` would cover nested values too, but its fast format preserves shared references, which
decoding does not, and it writes any buffer as ``bytes``.
"""

from collections.abc import Callable, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from itertools import chain
from operator import attrgetter, is_
from typing import Any, Final, NamedTuple
from uuid import UUID

from flowactor.codec.generated.common import ATOMS, Function, tree_test
from flowactor.codec.payloads.context import CALL
from flowactor.codec.payloads.types import bare
from flowactor.limits import RECENT_ROWS_BYTES_MAX

ROWS_MIN: Final = 32
"""Shorter lists are encoded and decoded each time."""
BYTES_MIN: Final = 2048
"""So are smaller tables."""

_IMMUTABLE: Final = ATOMS | {Decimal, UUID, date, datetime, time, timedelta}
_KEPT_MAX: Final = 256
_SAMPLES: Final = 32
_UNKNOWN: Final = ((), 0)
_SIZE: Final = attrgetter("size")
_NANS: Final = (b"\xf9\x7e\x00", b"NaN")
"""A NaN is equal only to itself, so code could tell a shared one from a decoded one."""
_EMPTY_LIST: Final = b"\x80"


def _cells(rows: Any) -> list[Any] | None:
    """The keys and cells of a list of dicts, or the cells of a list of tuples."""
    kinds = {*map(type, rows)} if type(rows) is list else None
    if kinds == {dict}:
        return [*chain.from_iterable(rows), *chain.from_iterable(map(dict.values, rows))]
    return [*chain.from_iterable(rows)] if kinds == {tuple} else None


def _copy(rows: list[Any]) -> list[Any]:
    return [*map(dict.copy, rows)] if type(rows[0]) is dict else [*rows]


class Table:
    """The bytes of one table, and enough of its rows to recognize and to copy them.

    Attributes:
        write: the writer that produced ``data``, which stands for its type hint.
        level: the level at which it did.
    """

    def __init__(
        self, rows: list[Any], cells: list[Any], write: Function, level: int, data: bytes
    ) -> None:
        self.write: Final = write
        self.level: Final = level
        self.data: Final = data
        self.size: Final = len(data)
        self._decoded: list[Any] | None = None
        self._cells: Final = cells
        self._layout: Final = _layout(rows)

    def is_table_of(self, rows: list[Any], cells: list[Any]) -> bool:
        """True if nothing in ``rows`` has changed. Equality would confuse 1, 1.0 and True."""
        is_same = len(cells) == len(self._cells) and all(map(is_, cells, self._cells))
        return is_same and _layout(rows) == self._layout

    def keep(self, decoded: list[Any]) -> None:
        """Keep a copy of the decoded rows."""
        self._decoded = _copy(decoded)

    def read(self, decode: Callable[[bytes], Any]) -> Any:
        """Return rows that nobody else has."""
        if self._decoded is not None:
            return _copy(self._decoded)
        rows = decode(self.data)
        if (cells := _cells(rows)) is not None and _IMMUTABLE.issuperset(map(type, cells)):
            self.keep(rows)
        return rows


def _layout(rows: list[Any]) -> tuple[type, list[int]]:
    return type(rows[0]), [*map(len, rows)]


class Placed(NamedTuple):
    """A table in a payload: the number of the argument, and the offset of its bytes."""

    argument: int
    start: int
    table: Table


# Several threads use these without a lock. A race loses an entry, which only costs time.
_BY_CELLS: Final[dict[tuple[int, ...], Table]] = {}
"""By the ``id`` of a few cells, which copies of the rows share. That is only a hint."""
_BY_PAYLOAD: Final[dict[bytes, tuple[Sequence[Placed], int]]] = {}
"""The tables in each payload, and how many more times it has been encoded than decoded."""


def write_rows(
    rows: list[Any], hint: Any, write: Function, level: int, out: bytearray, depth: int
) -> Table | None:
    """Append the bytes of a list, as ``write`` does. Return its table, if it is one."""
    cells = _cells(rows) or []
    key = (len(rows), *map(id, cells[:: len(cells) // _SAMPLES | 1]))
    table = _BY_CELLS.get(key)
    if table and (table.write, table.level) == (write, level) and table.is_table_of(rows, cells):
        _remember(key, table)
        out += table.data
        return table
    start = len(out)
    write(rows, out, depth)
    if not cells or CALL.named or not (kinds := {*map(type, cells)}) <= _IMMUTABLE:
        return None
    data = bytes(out[start:])
    if len(data) < BYTES_MIN or any(nan in data for nan in _NANS):
        return None
    table = Table(rows, cells, write, level, data)
    if kinds <= ATOMS and type(rows[0]) is dict and tree_test(bare(hint)):
        table.keep(rows)  # decoding would change nothing
    _remember(key, table)
    return table


def _remember(key: tuple[int, ...], table: Table) -> None:
    _BY_CELLS.pop(key, None)
    _BY_CELLS[key] = table
    _trim(_BY_CELLS, [*map(_SIZE, [*_BY_CELLS.values()])])


def expect(payload: bytes, tables: Sequence[Placed]) -> None:
    """Remember the tables in a payload, because this process will probably decode it soon."""
    _, count = _BY_PAYLOAD.pop(payload, _UNKNOWN)
    _BY_PAYLOAD[payload] = tables, count + 1
    _trim(_BY_PAYLOAD, [*map(len, [*_BY_PAYLOAD])])


def _trim(entries: dict[Any, Any], sizes: list[int]) -> None:
    """Forget the oldest entries until the others fit."""
    excess = sum(sizes) - RECENT_ROWS_BYTES_MAX
    for key, size in zip([*entries], sizes, strict=False):
        if excess <= 0 and len(entries) <= _KEPT_MAX:
            return
        entries.pop(key, None)
        excess -= size


def take(payload: bytes) -> Sequence[Placed]:
    """Return the tables of a payload that this process has just encoded."""
    tables, count = _BY_PAYLOAD.pop(payload, _UNKNOWN) if _BY_PAYLOAD else _UNKNOWN
    if count > 1:
        _BY_PAYLOAD[payload] = tables, count - 1
    return tables


def without_tables(payload: bytes, tables: Sequence[Placed]) -> bytes:
    """Return the payload with an empty list in the place of each table."""
    for _, start, table in reversed(tables):
        payload = payload[:start] + _EMPTY_LIST + payload[start + len(table.data) :]
    return payload
