"""Checks that no row of the log is missing, once, when the log is opened.

Checksums protect the content of rows. But a wrong bit in a key, in a record's header or in a page's
list of cells can hide a whole row. At the end of a group's log that would silently lose an
acknowledged entry, or a vote. So the whole file is checked in two ways:

- SQLite's ``quick_check`` verifies the structure: pages and cells that are used twice or not at
  all, wrong types and sizes. That also protects later writes, because SQLite would overwrite a page
  that is wrongly listed as free. A table with a rowid has its keys in a separate index, so it needs
  ``integrity_check``, which also compares the index with the rows.
- SQLite does not know that log indexes have no gaps. So the rows of each group are counted here.
  The first and last rows are also looked up by key, as recovery does, because a scan does not use
  the keys. For configurations, the rows must agree with their partial index.

Payloads are not read here. Their checksums are verified on every read.

The check cannot run in the background, because the node might already have voted.

Both halves of the check are necessary. In 28,900 single-bit flips of a log with about 100 entries,
rows were silently lost 40 times without a check, 10 times with ``quick_check`` alone, 3 times with
the row count alone, and never with both. ``tests/simulation/disk/every_bit.py`` flips every bit of
such a log.
"""

from typing import Any, Final

import apsw

from flowactor.errors import StorageCorrupt
from flowactor.identity import GroupId
from flowactor.storage.faults import KEEP
from flowactor.storage.log_rows import HARD_STATE_BYTES
from flowactor.storage.rowid_tables import has_rowid

# Kind 2 is ``EntryKind.CONFIGURATION``.
_ROWS: Final = """SELECT grp, count(*), min(idx), max(idx), sum(length(data)),
    group_concat(idx) FILTER (WHERE kind = 2) FROM entry GROUP BY grp"""
_CONFIGURATIONS_INDEXED: Final = """SELECT grp, group_concat(idx)
    FROM entry INDEXED BY entry_configuration WHERE kind = 2 GROUP BY grp"""


def check_rows(connection: apsw.Connection, where: str) -> dict[GroupId, int]:
    """Check the whole log except long payloads. That takes about 0.3 s for 100 MB of short entries
    in memory.

    Returns: the size in bytes of the data of each group in the log.

    Raises:
        StorageCorrupt: rows are missing or misplaced.
    """
    check = "integrity_check" if has_rowid(connection, "entry") else "quick_check"
    for (finding,) in _ask(connection, f"PRAGMA {check}(1)"):
        if finding != "ok":
            raise StorageCorrupt(f"{where} is damaged ({' '.join(finding.split())}): {KEEP}")
    starts = {
        group: (start, first, last)
        for group, start, first, last in _ask(
            connection, "SELECT grp, idx, doomed_first, doomed_last FROM start"
        )
    }
    indexed: dict[Any, Any] = dict(_ask(connection, _CONFIGURATIONS_INDEXED))
    sizes = {}
    for group, count, lowest, highest, size, configurations in _ask(connection, _ROWS):
        # A group has its hard state at index 0, and its log from ``start + 1`` on. The doomed
        # rows ``first`` to ``last`` have left the log, but are not deleted yet.
        start, first, last = starts.pop(group, (0, 1, 0))
        doomed = max(0, last - first + 1)
        remaining = count - 1 - doomed  # the entries that are still in the log
        # ``end`` is the highest index that the group must have if there are no gaps.
        if remaining:
            end = start + remaining
        elif doomed:
            end = last
        else:
            end = 0
        # The scan must span 0 to ``end``, and find the same configurations as the index. The
        # lookups by key must find one hard state, all doomed rows, and the same end.
        found = (lowest, highest, configurations, *_look_up(connection, group, first, last))
        if found != (0, end, indexed.pop(group, None), 1, doomed, end):
            raise StorageCorrupt(
                f"{where}: rows of group {group} are missing or misplaced"
                f" ({count} rows with indexes {lowest} to {highest}, the log begins after {start});"
                f" {KEEP}"
            )
        sizes[GroupId(group)] = size - HARD_STATE_BYTES
    # The loop above has popped every group that has rows.
    for group in (*starts, *indexed):
        raise StorageCorrupt(f"{where}: the rows of group {group} are missing; {KEEP}")
    return sizes


def _look_up(connection: apsw.Connection, group: Any, first: Any, last: Any) -> tuple[Any, ...]:
    """The number of hard states, the number of rows to be deleted, and the last index, by key."""
    (hard_states,), (doomed,), (end,) = _ask(
        connection,
        "SELECT count(*) FROM entry WHERE grp = ?1 AND idx = 0"
        " UNION ALL SELECT count(*) FROM entry WHERE grp = ?1 AND idx BETWEEN ?2 AND ?3"
        " UNION ALL SELECT max(idx) FROM entry WHERE grp = ?1",
        group,
        first,
        last,
    )
    return hard_states, doomed, end


def _ask(connection: apsw.Connection, sql: str, *parameters: Any) -> list[Any]:
    rows: list[Any] = connection.execute(sql, parameters).fetchall()
    return rows
