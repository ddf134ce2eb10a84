"""The rows of a state machine, in memory."""

from collections.abc import Mapping, Sequence
from typing import Any

from flowactor.ports import RowWrite


class Rows:
    """A row reader on dictionaries. Writes are visible at once."""

    def __init__(self) -> None:
        self.tables: dict[str, dict[tuple[Any, ...], tuple[Any, ...]]] = {}

    def get(self, table: str, key: Sequence[Any]) -> tuple[Any, ...] | None:
        return self.tables.get(table, {}).get(tuple(key))

    def candidates(self, prefixes: Mapping[str, tuple[Any, ...]]) -> set[str]:
        return {table for table, prefix in prefixes.items() if self.scan(table, prefix)}

    def page(
        self, table: str, prefix: Sequence[Any], start: Any, limit: int
    ) -> list[tuple[Any, ...]]:
        return [row for row in self.scan(table, prefix) if row[len(prefix)] >= start][:limit]

    def scan(self, table: str, prefix: Sequence[Any] = ()) -> list[tuple[Any, ...]]:
        rows = sorted(self.tables.get(table, {}).items(), key=lambda row: row[0])
        return [key + values for key, values in rows if key[: len(prefix)] == tuple(prefix)]

    def write(self, writes: list[RowWrite]) -> None:
        assert len({(write.table, write.key) for write in writes}) == len(writes)
        for write in writes:
            table = self.tables.setdefault(write.table, {})
            if write.values is None:
                table.pop(write.key, None)
            else:
                table[write.key] = write.values
