"""Tracks which part of this node's Raft state is on disk, and which writes are in flight.

``flush`` hands out a numbered write, and ``persisted`` reports that it is on disk. For example,
write 7 carries the entries up to 10. Before it completes, a new leader replaces the entries from 9
on. ``persisted(7)`` then raises ``index`` only to 8, because entries 9 and 10 on disk are no longer
the entries in memory.
"""

from collections import deque

from attrs import Factory, define

from flowactor.identity import NodeId
from flowactor.raft.configuration import Snapshot
from flowactor.raft.effects import LogWrite
from flowactor.raft.entries import Entry, EntryKind
from flowactor.raft.log import RaftLog
from flowactor.raft.messages import HardState


@define(eq=False)
class _Pending:
    """A write in flight. ``last_index`` is lowered if the log is truncated meanwhile."""

    number: int
    last_index: int
    term: int
    vote: NodeId
    tick: int


@define(eq=False)
class Durability:
    """Numbers the writes and tracks which are durable.

    A late write counts only for entries that are still in the log: truncating the log lowers the
    index that earlier writes can report (rule *async_append_aba*).

    Attributes:
        index: all entries up to it are durable, exactly as in memory.
        term: the durable term.
        vote: the durable vote in that term.
        submitted: the latest hard state that was passed to a write.
        submitted_index: the last entry passed to a write.
        truncate_from: where the next write truncates the log; 0 if nowhere.
        snapshot: replaces the whole log with the next write.
        number: the number of the last write.
        submitted_tick: when ``submitted`` was written.
        pending: the writes in flight, oldest first.
    """

    index: int
    term: int
    vote: NodeId
    submitted: HardState
    submitted_index: int
    truncate_from: int = 0
    snapshot: Snapshot | None = None
    number: int = 0
    submitted_tick: int = -1
    pending: deque[_Pending] = Factory(deque)

    def cut_from(self, first: int) -> None:
        """The log was truncated. Entries from ``first`` on no longer count as durable."""
        self._vouch_up_to(first - 1)
        # Only entries that were passed to a write need truncating on disk. A second truncation
        # before ``flush`` passes this test only if it is lower, so it may replace the first.
        if first <= self.submitted_index:
            self.truncate_from = first
            self.submitted_index = first - 1

    def replace(self, snapshot: Snapshot, kept: int) -> None:
        """A snapshot replaces the whole log. Until it is durable, only old entries up to ``kept``
        count as durable.
        """
        self._vouch_up_to(kept)
        self.snapshot = snapshot
        self.truncate_from = 0
        self.submitted_index = snapshot.index

    def _vouch_up_to(self, index: int) -> None:
        """Count no entry after ``index`` as durable, even when the writes in flight complete."""
        self.index = min(self.index, index)
        for write in self.pending:
            write.last_index = min(write.last_index, index)

    def flush(
        self, term: int, vote: NodeId, commit: int, log: RaftLog, tick: int
    ) -> LogWrite | None:
        """Return a write with all changes since the last one, or None without changes.

        A new commit index alone causes no write.
        """
        submitted = self.submitted
        has_entries = log.last_index > self.submitted_index
        log_changed = has_entries or self.truncate_from or self.snapshot is not None
        term_or_vote_changed = submitted.term != term or submitted.vote != vote
        if not log_changed and not term_or_vote_changed:
            return None
        new = tuple(log.between(self.submitted_index + 1, log.last_index)) if has_entries else ()
        hard_state = None
        is_commit_due = submitted.commit != commit and self._includes_commit(tick, new)
        if is_commit_due or term_or_vote_changed:
            hard_state = self.submitted = HardState(term, vote, commit)
            self.submitted_tick = tick
        self.number += 1
        write = LogWrite(self.number, hard_state, self.truncate_from, new, self.snapshot)
        self.pending.append(_Pending(self.number, log.last_index, term, vote, tick))
        self.submitted_index = log.last_index
        self.truncate_from = 0
        self.snapshot = None
        return write

    def _includes_commit(self, tick: int, entries: tuple[Entry, ...]) -> bool:
        """True if the next write should also store the commit index.

        The index is only a hint for restarts, and costs one more page to sync, so it is written
        once per tick. It also goes with a snapshot, and with a configuration entry, where it shows
        that the previous configuration is committed.
        """
        if tick != self.submitted_tick or self.snapshot is not None:
            return True
        return EntryKind.CONFIGURATION in [entry.kind for entry in entries]

    def persisted(self, number: int) -> None:
        """The writes up to ``number`` are durable."""
        if number > self.number:
            raise AssertionError(f"write {number} was never handed out")
        while self.pending and self.pending[0].number <= number:
            write = self.pending.popleft()
            if write.last_index > self.index:
                self.index = write.last_index
            self.term, self.vote = write.term, write.vote

    def waiting_ticks(self, tick: int) -> int:
        """The age of the oldest write in flight, 0 without one."""
        return tick - self.pending[0].tick if self.pending else 0
