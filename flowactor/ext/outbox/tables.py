"""The access to the bookkeeping tables that the relay needs from a database library.

All times are seconds since 1970. Version 0.3.0 has only the first two tables, and still reads and
writes them during an upgrade, so their columns must not change.

============  ======================================================================================
``steps``     key, workflow_id, run_id, step, result, at: the transactions of ``once``
``starts``    the fields of ``rows.Start``, due, error
``messages``  the fields of ``rows.Message``, due, error
``journal``   the fields of ``journal.JournalEntry``
``lease``     the fields of ``lease.Lease``
============  ======================================================================================

After a refusal, the starts that wait for the refused row get the same ``due`` as that row.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final, Literal, NamedTuple, Protocol, TypeVar

import anyio
import attrs

from flowactor.ext.server_sessions import Sessions

T = TypeVar("T")

_CONFLICTS: Final = ("40001", "40P01", 1020, 1213)
"""The SQLSTATE codes of a serialization failure and a deadlock, and MySQL's error numbers for
"record has changed since last read" and for a deadlock.
"""
_RETRIES: Final = 10
BATCH_BYTES: Final = 8 * 1024 * 1024
"""The limit on the total size of the payloads that the relay reads from one table at a time."""
_STATEMENT_BYTES: Final = 1024 * 1024
"""The payloads in one INSERT. Escaping may double them, and MariaDB's default limit is 16 MiB."""
SIZE: Final = "size"
"""``select`` takes this as a column: the length of the row's payload."""
SMALL_PAYLOAD: Final = "small payload"
"""``select`` takes this as a column: the row's payload, or None if it is above ``SMALL_BYTES``."""
SMALL_BYTES: Final = 8 * 1024
UNINDEXED: Final = "+"
"""Before a column's name in a condition or an order: the database must not use an index on it."""
TEXT_COLUMNS: Final = ("key", "id")
"""The indexed columns that are not numbers."""
LINE: Final = "line"
"""A condition on starts takes this as a column: the prefix of the key that names a line."""
# The name of the payload column in each table that has one.
PAYLOADS: Final = {"starts": "call", "messages": "message", "journal": "data", "steps": "result"}

Table = Literal["steps", "starts", "messages", "journal", "lease"]
Condition = tuple[str, Literal["exact", "gt", "lt", "lte", "like", "in", "not in"], Any]
"""A column, a comparison and a value. For ``in`` and ``not in``, it is a list or a ``Subquery``."""

NEVER: Final = 1e18
"""The ``due`` of a row that the relay has given up. It no longer holds up later rows."""
IS_WAITING: Final[Condition] = ("due", "lt", NEVER)
STILL_WAITS: Final[Condition] = (f"{UNINDEXED}due", "lt", NEVER)
"""``IS_WAITING``, for a statement that finds its rows through another index."""


@attrs.frozen
class Subquery:
    """The keys or the workflow ids of the rows that meet all conditions."""

    table: Table
    column: str
    where: Sequence[Condition] = ()


class Trouble(NamedTuple):
    """A problem that the relay has found in the database, with advice for the operator."""

    summary: str
    advice: str


class Tables(Protocol):
    """Simple statements within one transaction. Each affects the rows that meet all conditions.

    Workflow ids are compared exactly. Except for the lease, ``update`` needs a condition on
    ``key``. No statement waits for a row with another key.
    """

    @property
    def sessions(self) -> Sessions:
        """The sessions of the server, as seen from this transaction."""

    @property
    def can_write_after_reading(self) -> bool:
        """False for SQLite, where such a transaction may fail at once if another one writes."""

    def begin_searching(self) -> None:
        """Call this before searching a table that may be large. On PostgreSQL, it begins the
        transaction, whose settings make the planner use the indexes.
        """

    def has(self, table: Table) -> bool:
        """True if the table exists."""

    def select(
        self,
        table: Table,
        columns: Sequence[str],
        *where: Condition,
        order: Sequence[str] = (),
        limit: int | None = None,
    ) -> Sequence[Sequence[Any]]:
        """Return these columns. A column in ``order`` sorts downwards if it begins with ``-``."""

    def count(self, table: Table, *where: Condition) -> int:
        """Return the number of rows."""

    def insert(self, table: Table, rows: Sequence[Mapping[str, Any]]) -> None:
        """Insert one or more rows."""

    def copy(
        self,
        source: Table,
        target: Table,
        columns: Mapping[str, str],
        *where: Condition,
        **values: Any,
    ) -> int:
        """Insert rows of one table into another inside the database, and return their number.
        ``columns`` has the source of each copied column, and ``values`` has the other columns.
        """

    def update(self, table: Table, *where: Condition, **values: Any) -> int:
        """Set columns, and return the number of rows."""

    def delete(self, table: Table, keys: Sequence[str], *where: Condition) -> None:
        """Delete the rows with these keys."""


class UseTables(Protocol):
    """Calls a function with the ``Tables`` of a new transaction, in a place where it may block,
    such as a thread. The transaction has the settings of ``Sessions.begin_own_transaction``, and
    its statements have the limits of ``time_limits.limited_statements``.
    """

    async def __call__(self, function: Callable[[Tables], T], /) -> T: ...


def unindexed(condition: Condition) -> Condition:
    """Return the same condition in a form for which the database cannot use an index."""
    name, how, value = condition
    return condition if name == LINE or how == "not in" else (UNINDEXED + name, how, value)


def retrying(use_tables: UseTables) -> UseTables:
    """Repeat a transaction that the database has aborted because of a concurrent one. Relays that
    overlap conflict in this way at REPEATABLE READ and SERIALIZABLE.
    """

    async def use(function: Callable[[Tables], T], /) -> T:
        for retry in range(_RETRIES):
            try:
                return await use_tables(function)
            except Exception as error:  # each library has its own errors
                if not any(code in _CONFLICTS for code in error_codes(error)):
                    raise
            await anyio.sleep(retry / 100)
        return await use_tables(function)

    return use


def error_codes(error: Exception) -> list[object]:
    """The values that may be the SQLSTATE or MySQL's number of a library's error."""
    cause = error.__cause__  # both libraries chain the driver's error
    number = next(iter(getattr(cause, "args", ())), None)
    return [getattr(cause, "sqlstate", None), getattr(cause, "pgcode", None), number]


def load(
    tables: Tables,
    table: Table,
    cls: type[T],
    *where: Condition,
    order: Sequence[str] = (),
    limit: int | None = None,
) -> list[T]:
    """Select rows as instances of an attrs class whose fields are named after columns."""
    fields: Any = cls
    rows = tables.select(table, list(attrs.fields_dict(fields)), *where, order=order, limit=limit)
    return [cls(*row) for row in rows]


def fitting(sizes: Iterable[int], limit: int) -> int:
    """How many of the first rows fit into ``limit`` bytes. The first one always does."""
    totals = list(accumulate(sizes))
    return max(bisect_right(totals, limit), 1) if totals else 0


def insert_all(tables: Tables, table: Table, rows: Sequence[Mapping[str, Any]]) -> None:
    """Insert rows with statements of a limited size."""
    while rows:
        count = fitting((len(row[PAYLOADS[table]]) for row in rows), _STATEMENT_BYTES)
        tables.insert(table, rows[:count])
        rows = rows[count:]
