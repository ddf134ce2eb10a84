"""Tells the cluster which encryption keys the rows in a database need, so that backups list them.

For each such key, the relay keeps a cluster variable (see ``protocol.key_views.needed_key``). A key
is needed while some node uses it. After that, the relay searches the tables for it in the order of
their primary keys, a few pages in each round. It stops at the first row with that key, and
continues once this row has been pruned. When it reaches the end, it deletes the variable. So
retiring a key costs one pass over the tables.

No row with the key can appear behind the search, because no node uses the key. If the nodes switch
keys again, or the cluster is restored from a backup, all searches begin anew.
"""

from functools import partial
from typing import Any, Final

import flowactor as fa
from flowactor.ext.outbox.tables import (
    BATCH_BYTES,
    PAYLOADS,
    SIZE,
    Condition,
    Table,
    Tables,
    UseTables,
    fitting,
)
from flowactor.extending import key_of_row, keys_of_nodes, needed_key

PAGE_ROWS: Final = 500
_PAGES_MAX: Final = 5
"""For each key and round."""
_TABLES: Final[tuple[Table, ...]] = ("journal", "starts", "messages", "steps")
"""The journal comes first, because a restore copies its rows to the next two tables."""

_Position = tuple[int, str]
"""An index into ``_TABLES``, and the primary key up to which that table lacks the key."""
_BEGINNING: Final[_Position] = (0, "")
_END: Final[_Position] = (len(_TABLES), "")


async def update(client: fa.Client, use: UseTables, relay: str, cluster: str) -> None:
    """Continue the searches, and bring the cluster's variables up to date."""
    known, in_use = await keys_of_nodes(client)
    variable = client.variable(f"flowactor.outbox/{relay}/keys", dict[str, Any])
    stored = (await variable.read()).value or {"period": [], "positions": {}}
    # The positions are valid for as long as this cluster uses these keys.
    period = [cluster, *sorted(in_use)]
    before = {key_id: tuple(at) for key_id, at in stored["positions"].items()}
    is_new_period = stored["period"] != period
    positions: dict[str, _Position] = {}
    for key_id in sorted(known.union(before)):
        position = _BEGINNING if is_new_period else before.get(key_id, _BEGINNING)
        if key_id not in in_use:
            position = await _search(use, key_id, position)
        if position != _END or key_id in known:
            positions[key_id] = position
        is_needed = position != _END
        was_needed = before.get(key_id, _END) != _END
        # A new period rewrites each variable, whose own value would keep an old key needed.
        if is_new_period or is_needed != was_needed:
            mark = client.variable(needed_key(key_id, relay), bool)
            await (mark.set(is_needed) if is_needed else mark.delete())
    if is_new_period or positions != before:
        await variable.set({"period": period, "positions": positions})


async def _search(use: UseTables, key_id: str, position: _Position) -> _Position:
    """Advance until a row needs the key, but only by a few pages."""
    for _ in range(_PAGES_MAX + len(_TABLES)):
        if position == _END:
            break
        position, is_found = await use(partial(_search_page, key_id=key_id, position=position))
        if is_found:
            break
    return position


def _search_page(tables: Tables, key_id: str, position: _Position) -> tuple[_Position, bool]:
    """Return the next position, and whether the row after it needs the key."""
    index, after = position
    table = _TABLES[index]
    is_later: Condition = ("key", "gt", after)
    sizes = tables.select(table, ["key", SIZE], is_later, order=["key"], limit=PAGE_ROWS)
    if not sizes:
        return (index + 1, ""), False
    last = sizes[fitting((size or 0 for _, size in sizes), BATCH_BYTES) - 1][0]
    columns = ["key", PAYLOADS[table]]
    for key, data in tables.select(table, columns, is_later, ("key", "lte", last), order=["key"]):
        if key_of_row(bytes(data or b"")) == key_id:
            return (index, after), True
        after = key
    return (index, last), False
