"""The rows of a table that are not written to its store yet. They override the stored rows."""

from collections.abc import Iterable, Sequence
from itertools import islice
from typing import Any, Final, TypeVar

V = TypeVar("V")
_Key = tuple[Any, ...]


class UnflushedRows(dict[_Key, V]):
    """Rows by key. Rows are set or replaced, and removed only all at once, by ``clear``.

    Under load there are thousands, and most reads concern one run or slot. So reads keep an index
    of the first key column, which costs writes nothing.
    """

    __slots__ = ("_by_first", "_indexed")

    def __init__(self, rows: Iterable[tuple[_Key, V]] = ()) -> None:
        super().__init__(rows)
        self._by_first: Final[dict[Any, list[_Key]]] = {}
        self._indexed = 0  # how many keys are in the index, oldest first

    def clear(self) -> None:
        """Remove all rows."""
        super().clear()
        self._by_first.clear()
        self._indexed = 0

    def under(self, prefix: Sequence[Any]) -> list[tuple[_Key, V]]:
        """Return the rows whose key starts with ``prefix``, in any order."""
        if not prefix:
            return list(self.items())
        if self._indexed < len(self):
            for key in islice(reversed(self), len(self) - self._indexed):
                self._by_first.setdefault(key[0], []).append(key)
            self._indexed = len(self)
        start = tuple(prefix)
        keys = self._by_first.get(prefix[0], ())
        return [(key, self[key]) for key in keys if key[: len(start)] == start]
