"""The log of all groups in SQLite: its tables, rows and checksums.

The table ``entry`` has each group's log entries, and at index 0 its hard state. ``start`` says
where its log begins after compaction, and ``dropped`` remembers deleted groups. Field order and
checksums are a stored format.
"""

from functools import lru_cache
from struct import Struct
from struct import error as PackError  # noqa: N812  # a class, whatever its name
from typing import Any, Final, Self
from zlib import crc32

from attrs import astuple, define

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.errors import MalformedDataError, StorageCorrupt
from flowactor.identity import GroupId, NodeId
from flowactor.raft import Configuration, Entry, EntryKind, HardState
from flowactor.storage.faults import KEEP

STATEMENT_ROWS_MAX: Final = 64
"""The most rows of one INSERT. More rows take several statements in a transaction."""
_INSERT: Final = "INSERT OR REPLACE INTO entry VALUES "
HARD_STATE_ROW: Final = 0
_HARD_STATE_KIND: Final = -1
Row = tuple[int, int, int, int, bytes, int]
"""group, index, term, kind, data, checksum."""

ENTRY_COLUMNS: Final = """(
        grp INTEGER, idx INTEGER, term INTEGER NOT NULL, kind INTEGER NOT NULL,
        data BLOB NOT NULL, crc INTEGER NOT NULL, PRIMARY KEY (grp, idx))"""
SCHEMA: Final = {
    "entry": f"TABLE entry {ENTRY_COLUMNS} WITHOUT ROWID",
    # Finds the latest configuration without a scan of the log; 2 is ``EntryKind.CONFIGURATION``.
    "entry_configuration": "INDEX entry_configuration ON entry (grp, idx) WHERE kind = 2",
    "start": """TABLE start (
        grp INTEGER PRIMARY KEY, idx INTEGER NOT NULL, term INTEGER NOT NULL,
        configuration_idx INTEGER NOT NULL, configuration BLOB NOT NULL,
        generation INTEGER NOT NULL, doomed_first INTEGER NOT NULL, doomed_last INTEGER NOT NULL,
        crc INTEGER NOT NULL)""",
    "dropped": """TABLE dropped (
        grp INTEGER PRIMARY KEY, generation INTEGER NOT NULL, term INTEGER NOT NULL,
        vote INTEGER NOT NULL, last_term INTEGER NOT NULL, last_idx INTEGER NOT NULL,
        crc INTEGER NOT NULL)""",
    # For people with SQLite tools: entries without hard states and rows that are to be deleted.
    "log_entry": """VIEW log_entry AS SELECT entry.* FROM entry LEFT JOIN start USING (grp)
        WHERE entry.idx > coalesce(start.idx, 0)""",
}
"""The tables of a new log. Released versions open a log only if it has exactly these."""
CONVERTED_SCHEMA: Final = SCHEMA | {"entry": f'TABLE "entry" {ENTRY_COLUMNS}'}
"""The tables after ``LogStore.convert``. SQLite quotes the name of a table that it renames."""
assert EntryKind(2) is EntryKind.CONFIGURATION, "the partial index relies on it"

_ROW_HEAD: Final = Struct("<QQQb")
_VOTE_AND_COMMIT: Final = Struct("<QQ")
HARD_STATE_BYTES: Final = _VOTE_AND_COMMIT.size
_START_HEAD: Final = Struct("<8Q")
_DROPPED: Final = Struct("<6Q")


@frozen
class LogStart:
    """The start of a group's log.

    Attributes:
        index, term: the last entry before the log. It is 0 in a log that was never compacted.
        configuration_index, configuration: the latest configuration up to there, encoded; empty if
            there is none.
        generation: the generation of the group's state file.
        doomed_first, doomed_last: the range of rows that are no longer part of the log, but not yet
            deleted. It is empty if the last is below the first.
    """

    index: int = 0
    term: int = 0
    configuration_index: int = 0
    configuration: bytes = b""
    generation: int = 0
    doomed_first: int = 1
    doomed_last: int = 0

    @property
    def is_clear(self) -> bool:
        """True if no rows are waiting to be deleted."""
        return self.doomed_last < self.doomed_first

    def row(self, group: GroupId) -> tuple[Any, ...]:
        return (group, *astuple(self), self._checksum(group))

    @classmethod
    def from_row(cls, row: tuple[Any, ...], where: str) -> Self:
        """Decode a row of the file ``where``. Raise ``StorageCorrupt`` for a wrong checksum."""
        group, *fields, crc = row
        start = cls(*fields)
        try:
            sound = start._checksum(group) == crc
        except (TypeError, PackError):  # a value of another type, or out of range
            sound = False
        if not sound:
            raise StorageCorrupt(f"{where}: the start of group {group} is damaged; {KEEP}")
        return start

    def _checksum(self, group: int) -> int:
        index, term, configuration_index, configuration, *others = astuple(self)
        head = _START_HEAD.pack(group, index, term, configuration_index, *others, 0)
        return crc32(configuration, crc32(head))


@frozen
class Dropped:
    """The remains of a group that was deleted here, in case the node joins it again.

    The node must not vote twice in one term, nor for a candidate without the entries that this node
    has acknowledged. ``last_term`` and ``last_index`` describe its last entry. ``generation``
    is the first that a new state may have.
    """

    generation: int
    term: int
    vote: NodeId
    last_term: int
    last_index: int

    @property
    def hard_state(self) -> HardState:
        return HardState(self.term, self.vote, 0)

    def row(self, group: GroupId) -> tuple[int, ...]:
        facts = (group, *astuple(self))
        return (*facts, crc32(_DROPPED.pack(*facts)))

    @classmethod
    def from_row(cls, row: tuple[Any, ...], where: str) -> Self:
        """Decode a row of the file ``where``. Raise ``StorageCorrupt`` for a wrong checksum."""
        group, *facts, crc = row
        try:
            sound = crc32(_DROPPED.pack(group, *facts)) == crc
        except PackError:
            sound = False
        if not sound:
            raise StorageCorrupt(f"{where}: the record of dropped group {group} is damaged; {KEEP}")
        return cls(*facts)


@define
class Tail:
    """The durable state of one group's log, which the next write must continue.

    Attributes:
        data_bytes: the size of all entries, including those that are still to be deleted.
        deleted: (term, index) of the last entry of an earlier log of the group, which was deleted.
    """

    hard_state: HardState
    start: LogStart
    last_index: int
    data_bytes: int
    deleted: tuple[int, int] = (0, 0)

    def copy(self) -> "Tail":
        """Return a shallow copy. Each write needs one, and ``attrs.evolve`` is slower."""
        return Tail(self.hard_state, self.start, self.last_index, self.data_bytes, self.deleted)


def entry_row(group: GroupId, entry: Entry) -> Row:
    key = (group, entry.index, entry.term, int(entry.kind), entry.data)
    return (*key, _checksum(*key))


def entry_of(row: Row, where: str) -> Entry:
    """Decode an entry of the file ``where``. Raise ``StorageCorrupt`` for a wrong checksum."""
    _verify(row, where)
    _, index, term, kind, data, _ = row
    return Entry(term, index, EntryKind(kind), data)


def hard_state_row(group: GroupId, state: HardState) -> Row:
    data = _VOTE_AND_COMMIT.pack(state.vote, state.commit)
    key = (group, HARD_STATE_ROW, state.term, _HARD_STATE_KIND, data)
    return (*key, _checksum(*key))


def hard_state_of(row: Row, where: str) -> HardState:
    """Decode a group's row at index 0. Raise ``StorageCorrupt`` for a wrong checksum."""
    _verify(row, where)
    _, _, term, _, data, _ = row
    vote, commit = _VOTE_AND_COMMIT.unpack(data)
    return HardState(term, NodeId(vote), commit)


def configuration_of(encoded: bytes, where: str) -> Configuration:
    """Decode a configuration, or raise ``StorageCorrupt``. Empty bytes mean no members."""
    if not encoded:
        return Configuration()
    try:
        found = records.decode(encoded)
    except MalformedDataError as error:
        raise StorageCorrupt(f"{where}: a configuration is damaged ({error}); {KEEP}") from error
    if not isinstance(found, Configuration):
        raise StorageCorrupt(
            f"{where}: there is a {type(found).__name__} in place of a configuration; {KEEP}"
        )
    return found


@lru_cache(maxsize=STATEMENT_ROWS_MAX)
def insert(rows: int) -> str:
    """The statement that writes this many rows of entries and hard states."""
    return _INSERT + ",".join(["(?,?,?,?,?,?)"] * rows)


def _checksum(group: int, index: int, term: int, kind: int, data: bytes) -> int:
    return crc32(data, crc32(_ROW_HEAD.pack(group, index, term, kind)))


def _verify(row: Row, where: str) -> None:
    group, index, term, kind, data, crc = row
    try:
        sound = _checksum(group, index, term, kind, data) == crc
    except (TypeError, PackError):  # a value of another type, or out of range
        sound = False
    if not sound:
        what = f"entry {index}" if index else "the hard state"
        raise StorageCorrupt(f"{where}: {what} of group {group} is damaged; {KEEP}")
