"""The checkers' own record of what a power cut would leave of a node's log.

``Restored`` is what a starting replica has read from its disk.
"""

from attrs import Factory, define

from flowactor.codec.records import decode
from flowactor.raft import (
    Configuration,
    Entry,
    EntryKind,
    HardState,
    LogWrite,
    Restored,
    Snapshot,
)
from flowactor.simulation.failure import CheckFailed


@define(eq=False)
class SyncedLog:
    """Hard state and entries that are synced.

    Attributes:
        hard_state: term, vote, and a commit index that may lag behind.
        entries: entries from ``previous_index + 1``.
        previous_index: last compacted index; 0 if there is none.
        previous_term: term of that entry.
        configuration: the newest configuration up to that index; None means the founding one.
        configuration_index: index of the entry that set it.
        before: the log of the replica that was deleted before this one started.
    """

    hard_state: HardState = Factory(HardState)
    entries: list[Entry] = Factory(list)
    previous_index: int = 0
    previous_term: int = 0
    configuration: Configuration | None = None
    configuration_index: int = 0
    before: "SyncedLog | None" = None

    def anew(self, restored: Restored) -> "SyncedLog":
        """The log of a new replica that starts with ``restored``, after the replica of this log was
        deleted.
        """
        # Only the latest deleted replica is remembered.
        self.before = None
        return SyncedLog(restored.hard_state, list(restored.entries), before=self)

    @property
    def last_index(self) -> int:
        return self.previous_index + len(self.entries)

    def term_at(self, index: int) -> int | None:
        """The term at ``index``; None if there is no entry, or no longer one."""
        offset = index - self.previous_index
        if 0 < offset <= len(self.entries):
            return self.entries[offset - 1].term
        return None if offset else self.previous_term

    def contains(self, index: int, term: int) -> bool:
        """True if this entry, or a state that includes it, would survive a power cut now."""
        return index < self.previous_index or self.term_at(index) == term

    def has_stored(self, index: int, term: int, leader_term: int) -> bool:
        """Like ``contains``, but also True if the node's deleted replica had the entry and the
        leader may not know of the deletion yet.
        """
        before = self.before
        if before is None or leader_term > before.hard_state.term:
            return self.contains(index, term)
        return self.contains(index, term) or before.contains(index, term)

    def between(self, first: int, last: int) -> list[Entry]:
        """The existing entries from ``first`` to ``last``."""
        start = first - self.previous_index - 1
        stop = last - self.previous_index
        return self.entries[start if start > 0 else 0 : stop if stop > 0 else 0]

    def persist(self, write: LogWrite) -> None:
        """Apply a synced write.

        Raises:
            CheckFailed: the write breaks a promise (I2, I3, I12) or does not fit the log (I3, I11).
        """
        if write.snapshot is not None:
            self._install(write.snapshot)
        if write.truncate_from:
            if write.truncate_from <= self.previous_index:
                raise CheckFailed("I12", f"truncates from {write.truncate_from}, a compacted entry")
            del self.entries[write.truncate_from - self.previous_index - 1 :]
        if write.entries:
            if write.entries[0].index != self.last_index + 1:
                raise CheckFailed("I11", f"entry {write.entries[0].index} leaves a gap on disk")
            self.entries.extend(write.entries)
        if write.hard_state is not None:
            self.check_kept(write.hard_state)
            self.hard_state = write.hard_state
        if self.entries and self.entries[-1].term > self.hard_state.term:
            raise CheckFailed("I3", "an entry's term is not durable itself")

    def _install(self, snapshot: Snapshot) -> None:
        if snapshot.index <= self.hard_state.commit:
            raise CheckFailed("I3", f"a snapshot at {snapshot.index} reverts committed entries")
        self.entries.clear()
        self.previous_index, self.previous_term = snapshot.index, snapshot.term
        self.configuration = snapshot.configuration
        self.configuration_index = snapshot.configuration_index

    def check_kept(self, state: HardState) -> None:
        """Check that the hard state may change to ``state``.

        Raises:
            CheckFailed: that would break a promise (I2, I3).
        """
        before = self.hard_state
        if state.term < before.term:
            raise CheckFailed("I3", f"the durable term went from {before.term} to {state.term}")
        # A vote of 0 means that the node has not voted in this term.
        if state.term == before.term and before.vote not in (0, state.vote):
            raise CheckFailed(
                "I2",
                f"the durable vote of term {state.term} went from {before.vote} to {state.vote}",
            )
        if state.commit < before.commit:
            raise CheckFailed(
                "I3", f"the durable commit went from {before.commit} to {state.commit}"
            )

    def is_found_in(self, restored: Restored) -> bool:
        """True if a new process found exactly this. It may have compacted entries that are still
        recorded here.
        """
        return (
            self.hard_state == restored.hard_state
            and self.last_index == restored.previous_index + len(restored.entries)
            and self.term_at(restored.previous_index) == restored.previous_term
            and self.between(restored.first_index, self.last_index) == list(restored.entries)
        )

    def purge_to(self, index: int) -> None:
        """Drop entries up to ``index``, as log compaction does."""
        term = self.term_at(index)
        assert term is not None, f"entry {index} is not there"
        for entry in self.between(self.previous_index + 1, index):
            if entry.kind is EntryKind.CONFIGURATION:
                self.configuration, self.configuration_index = decode(entry.data), entry.index
        del self.entries[: index - self.previous_index]
        self.previous_index = index
        self.previous_term = term
