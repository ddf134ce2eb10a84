"""Stand-alone replicated variables: linearizable values with a version, independent of runs.

Memory contains recently used versions and values that are not in the rows yet. Everything else is
read from the rows. What is cached never affects an outcome.

From level ``LASTING_VERSIONS`` on, a deleted variable keeps a row without a value and with its last
version negated. A later write continues from that version.
"""

from collections.abc import Iterator
from typing import Any, Final

from flowactor.identity import slot_of
from flowactor.levels import LASTING_VERSIONS
from flowactor.limits import VARIABLE_VERSIONS_CACHED_MAX
from flowactor.machine.rows.schema import SLOT, declare_table
from flowactor.machine.state import VariableState
from flowactor.ports import RowReader, RowWrite

VARIABLES: Final = declare_table(
    "variables", (SLOT, ("name", "TEXT")), (("value", "BLOB"), ("version", "INTEGER")), order=9
)


class Variables:
    def __init__(self, rows: RowReader) -> None:
        self._rows = rows
        # A cache of ``_stored_version``. It always has the names that are in ``_unsaved``.
        self._versions: dict[str, int] = {}
        # The values that have changed since ``take_writes``. None stands for a deletion.
        self._unsaved: dict[str, bytes | None] = {}
        self.changed: dict[str, int] = {}
        """Maps the names of variables that changed in the current log entry to their version (0:
        deleted). ``Machine`` empties it after each entry, when it creates the notices.
        """

    def read(self, name: str) -> VariableState:
        if name in self._unsaved:
            value = self._unsaved[name]
            version = self._versions[name]
        else:
            value, version = self._rows.get(VARIABLES.name, (slot_of(name), name)) or (None, 0)
        return VariableState(value, max(version, 0))

    def version(self, name: str) -> int:
        """The version of a variable; 0 if it does not exist."""
        return max(self._stored_version(name), 0)

    def _stored_version(self, name: str) -> int:
        """The version as its row has it: negative for a deleted variable, and 0 without a row."""
        version = self._versions.get(name)
        if version is None:
            row = self._rows.get(VARIABLES.name, (slot_of(name), name))
            version = self._versions[name] = 0 if row is None else row[1]
        return version

    def set(self, name: str, value: bytes) -> int:
        """Set a variable and return its new version."""
        version = abs(self._stored_version(name)) + 1
        self._versions[name] = self.changed[name] = version
        self._unsaved[name] = value
        return version

    def delete(self, name: str, level: int) -> bool:
        """Delete a variable. Returns whether it existed."""
        if not (version := self.version(name)):
            return False
        self._versions[name] = -version if level >= LASTING_VERSIONS else 0
        self.changed[name] = 0
        self._unsaved[name] = None
        return True

    def take_writes(self) -> Iterator[RowWrite]:
        """Yield the row writes for all unsaved changes. The caller must exhaust the iterator."""
        for name, value in self._unsaved.items():
            values = (value, self._versions[name]) if self._versions[name] else None
            yield RowWrite(VARIABLES.name, (slot_of(name), name), values)
        self._unsaved.clear()
        if len(self._versions) > VARIABLE_VERSIONS_CACHED_MAX:
            self._versions.clear()

    def forget_versions(self) -> None:
        """Drop cached versions after rows were imported, because they may be outdated."""
        self._versions = {name: self._versions[name] for name in self._unsaved}

    def digestible(self) -> list[Any]:
        """Plain values that are equal exactly if the variables are equal. Reads all of them."""
        all_rows = {name: columns for _, name, *columns in self._rows.scan(VARIABLES.name)}
        for name, value in self._unsaved.items():
            if not self._versions[name]:
                all_rows.pop(name, None)
            else:
                all_rows[name] = [value, self._versions[name]]
        return sorted(all_rows.items())
