"""The members of a group according to the entries in a node's log."""

from collections.abc import Collection, Iterable, Iterator
from itertools import combinations
from typing import Final

from flowactor.codec.records import decode
from flowactor.raft import Configuration, Entry, EntryKind, LogWrite, Role

# For checks of every step: members of an enum are slow to look up in Python 3.11.
CONFIGURATION: Final = EntryKind.CONFIGURATION
LEADER: Final = Role.LEADER


class Members:
    """The configurations in one node's log, with the indexes of their entries.

    Args:
        founding: the configuration at index 0.
        entries: the initial log.
    """

    def __init__(self, founding: Configuration, entries: Iterable[Entry] = ()) -> None:
        self._known = [(0, founding)]  # (index, configuration), oldest first, and never empty
        self._grow(entries)

    @property
    def current(self) -> Configuration:
        """The newest configuration, which is in force."""
        return self._known[-1][1]

    @property
    def latest(self) -> tuple[int, Configuration]:
        """(index, configuration) of the newest one."""
        return self._known[-1]

    def found(self, founding: Configuration) -> None:
        """Set the configuration at index 0, if it becomes known later."""
        self._known[0] = (0, founding)

    def at(self, index: int) -> tuple[int, Configuration]:
        """(index, configuration) of the newest one at or below ``index``."""
        return next(known for known in reversed(self._known) if known[0] <= index)

    def since(self, index: int) -> list[Configuration]:
        """The newest configuration at or below ``index``, and all later ones."""
        if len(self._known) == 1:
            return [self.current]
        first, _ = self.at(index)
        return [configuration for known, configuration in self._known if known >= first]

    def counted(self, write: LogWrite | None, term: int) -> Configuration:
        """The configuration by which a leader counted in the step that made ``write``. It appends
        its own change of members last, after it has committed and confirmed reads.
        """
        if write is not None and len(self._known) > 1:
            for entry in write.entries:
                if entry.kind is CONFIGURATION and entry.term == term:
                    _, before_change = self.at(entry.index - 1)
                    return before_change
        return self._known[-1][1]

    def written(self, write: LogWrite) -> None:
        """Apply a write to the log."""
        snapshot = write.snapshot
        if snapshot is not None:
            # Earlier configurations are unknown now. The empty one keeps ``at`` from failing.
            self._known = [(0, Configuration())]
            self._known.append((snapshot.configuration_index, snapshot.configuration))
        if write.truncate_from:
            self.cut_from(write.truncate_from)
        self._grow(write.entries)

    def cut_from(self, first: int) -> None:
        """Drop everything from index ``first`` on, except the configuration at index 0."""
        self._known = [(index, members) for index, members in self._known if index < max(first, 1)]

    def _grow(self, entries: Iterable[Entry]) -> None:
        for entry in entries:
            if entry.kind is CONFIGURATION:
                self._known.append((entry.index, decode(entry.data)))


def is_quorum(nodes: Collection[int], configuration: Configuration) -> bool:
    """True if these nodes contain a majority of each set of voters. A joint configuration has two
    sets, the new and the outgoing voters, and any other has one.
    """
    for voters in map(set, configuration.quorums):
        if 2 * len(voters.intersection(nodes)) <= len(voters):
            return False
    return True


def disjoint_quorums(a: Configuration, b: Configuration) -> tuple[set[int], set[int]] | None:
    """Two quorums without a common node, one of each configuration (I13). None if all overlap."""
    for first in _quorums(a):
        for second in _quorums(b):
            if not first & second:
                return first, second
    return None


def _quorums(configuration: Configuration) -> Iterator[set[int]]:
    """All quorums, by enumeration."""
    voters = sorted({*configuration.voters, *configuration.outgoing})
    for size in range(1, len(voters) + 1):
        for some in combinations(voters, size):
            if is_quorum(some, configuration):
                yield set(some)
