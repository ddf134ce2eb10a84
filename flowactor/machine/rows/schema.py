"""The registry of the tables of replicated state.

Each subject declares its own tables when its module is imported, and everything else finds them
here: the store creates them, a migration copies their rows, and the deletion of a run removes them.
"""

from collections.abc import Mapping
from functools import cache
from importlib import import_module
from typing import Final

from flowactor.ports import DerivedTable, Table

Columns = tuple[tuple[str, str], ...]
"""The names and SQLite types of columns."""

RUN_ID: Final = ("run_id", "TEXT")
SLOT: Final = ("slot", "INTEGER")

LOWEST: Final[Mapping[str, object]] = {"TEXT": "", "BLOB": b"", "INTEGER": -(2**63)}
"""The lowest value of each column type."""

LAST: Final = 1_000
"""The ``order`` of a table that does not state one."""

_declared: Final[dict[str, tuple[int, Table]]] = {}


def declare_table(
    name: str,
    key: Columns,
    columns: Columns = (),
    *,
    order: int = LAST,
    indexes: tuple[tuple[str, ...], ...] = (),
    tallies: tuple[tuple[str, ...], ...] = (),
    rare: tuple[tuple[str, str], ...] = (),
    large: str = "",
    derived: tuple[DerivedTable, ...] = (),
) -> Table:
    """Add a table to the schema. Call this at module level.

    Most run state needs no columns of its own and uses the typed tables of ``run_records`` instead.

    ``order`` is the table's position in the schema. Digests and the order of writes depend on it,
    so it never changes. New tables omit it and follow the numbered tables, sorted by name. See
    ``Table`` for the other arguments.
    """
    assert name not in _declared, f"two modules declare the table {name!r}"
    assert not all_tables.cache_info().currsize, (
        f"the table {name!r} is declared after the schema was read: import its module from a"
        " module of flowactor.machine, such as the request that writes the table"
    )
    table = Table(name, key, columns, indexes, tallies, rare, large, derived)
    _declared[name] = (order, table)
    return table


@cache
def all_tables() -> tuple[Table, ...]:
    """Return every table, in schema order. No table can be declared afterwards, so do not call this
    while a module that declares tables is still being imported.
    """
    import_module("flowactor.machine.machine")  # it imports every module that declares a table
    names = sorted(_declared, key=lambda name: (_declared[name][0], name))
    return tuple(_declared[name][1] for name in names)
