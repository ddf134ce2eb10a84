"""Short functions that create log writes for tests."""

from typing import Final

from flowactor.codec import records
from flowactor.identity import GroupId, NodeId
from flowactor.raft import Configuration, Entry, EntryKind, HardState, LogWrite, Snapshot

ONE: Final = GroupId(1)
TWO: Final = GroupId(2)
EVERYTHING: Final = 1 << 30
"""More bytes than any test writes."""


def entry(index: int, term: int = 1, data: bytes = b"payload") -> Entry:
    """Create an entry."""
    return Entry(term, index, EntryKind.PAYLOAD, data)


def entries(first: int, last: int, term: int = 1, data: bytes = b"payload") -> tuple[Entry, ...]:
    """Create the entries ``first`` to ``last``."""
    return tuple(entry(index, term, data) for index in range(first, last + 1))


def members(*voters: int) -> Configuration:
    """Create a configuration."""
    return Configuration(tuple(map(NodeId, voters)))


def change(index: int, *voters: int, term: int = 1) -> Entry:
    """Create an entry that changes the members."""
    return Entry(term, index, EntryKind.CONFIGURATION, records.encode(members(*voters)))


def state(term: int = 1, vote: int = 1, commit: int = 0) -> HardState:
    """Create a hard state."""
    return HardState(term, NodeId(vote), commit)


def write(
    *appended: Entry,
    hard_state: HardState | None = None,
    cut: int = 0,
    number: int = 1,
    snapshot: Snapshot | None = None,
) -> LogWrite:
    """Create a write of one group. Unless ``cut`` is 0, it first truncates from that index on."""
    return LogWrite(number, hard_state, cut, appended, snapshot)


def append(last: int, first: int = 1, term: int = 1, data: bytes = b"payload") -> LogWrite:
    """Create the first write of a group: term and vote, then the entries ``first`` to ``last``."""
    return write(*entries(first, last, term, data), hard_state=state(term))
