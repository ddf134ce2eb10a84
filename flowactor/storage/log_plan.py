"""Plans one group commit, and checks it against the durable state before anything is written.

``WritePlan`` reduces the pending changes to the rows to delete and insert, without touching the
disk.

For example, a stored log ends at index 10. One write appends 11 and 12, and the next truncates
from 10 and appends a new entry 10. The plan deletes from index 10 on and inserts only the new
entry. Entries 11 and 12 are never written.
"""

from collections.abc import Callable
from typing import Final

from flowactor.codec import records
from flowactor.identity import GroupId
from flowactor.raft import HardState, LogWrite, Snapshot
from flowactor.storage.log_rows import (
    HARD_STATE_ROW,
    LogStart,
    Row,
    Tail,
    entry_row,
    hard_state_row,
)

_DATA_COLUMN: Final = 4
"""The position of an entry's data in its ``Row``."""


class WritePlan:
    """Combines the writes of several groups. Writes of one group must be added in order.

    Attributes:
        starts: the new starts of logs that a snapshot replaces.
        cuts: the first index of the durable entries to delete at the end of each log.
        rows: the rows to write, by group and index.
        tails: the state of each group after the commit. Its ``data_bytes`` still includes the
            stored rows in ``cuts``, which the store subtracts when it deletes them.

    Args:
        tail_of: returns the durable state of a group before the commit.
    """

    def __init__(self, tail_of: Callable[[GroupId], Tail]) -> None:
        self.starts: Final[dict[GroupId, LogStart]] = {}
        self.cuts: Final[dict[GroupId, int]] = {}
        self.rows: Final[dict[tuple[GroupId, int], Row]] = {}
        self.tails: Final[dict[GroupId, Tail]] = {}
        self._tail_of: Final = tail_of

    def add(self, group: GroupId, write: LogWrite) -> None:
        """Add a write.

        Raises:
            AssertionError: the write does not continue the group's log, or it reverts a vote, a
                term or a committed entry.
        """
        # A ``Tail`` summarizes a log: where it starts and ends, and its hard state (Raft's term,
        # vote and commit index).
        tail = self.tails.get(group)
        if tail is None:
            tail = self.tails[group] = self._tail_of(group).copy()
        if write.snapshot is not None:
            self._install(group, tail, write.snapshot)
        if write.truncate_from:  # 0 means no truncation
            self._cut(group, tail, write.truncate_from)
        if (state := write.hard_state) is not None:
            self._set_hard_state(group, tail, state)
        term_max = tail.hard_state.term
        index = tail.last_index
        if tail.start.term > term_max:
            raise AssertionError(f"group {group}: a snapshot of a term not yet durable")
        for entry in write.entries:
            index += 1
            if entry.index != index:
                raise AssertionError(f"group {group}: entry {entry.index} where {index} is next")
            if entry.term > term_max:
                raise AssertionError(f"group {group}: entry {index} is of a term not yet durable")
            self.rows[group, index] = entry_row(group, entry)
            tail.data_bytes += len(entry.data)
        tail.last_index = index
        if tail.hard_state.commit > index:
            raise AssertionError(f"group {group}: commit beyond the end of the log")

    def _install(self, group: GroupId, tail: Tail, snapshot: Snapshot) -> None:
        """Restart the log after ``snapshot``.

        Deleting all rows that the snapshot covers could take long, so they are only marked as
        doomed, and deleted later. A log has a single range of doomed rows. That range is
        extended if it is empty or ends right before the live entries. Rows beyond it are
        deleted in this commit. An empty range is stored with ``doomed_first > doomed_last``.

        For example, a log has entries 1 to 10, and a snapshot at index 8 arrives. Rows 1 to 8 are
        doomed, and rows 9 and 10 are deleted now, because new entries will take their indexes.
        """
        durable = self._tail_of(group)
        index = snapshot.index
        old_start = durable.start
        committed = max(tail.hard_state.commit, old_start.index)
        if committed > index:
            raise AssertionError(
                f"group {group}: a snapshot at {index}, but {committed} is committed"
            )
        if group in self.starts:
            raise AssertionError(f"group {group}: two snapshots in one group commit")
        self._drop_planned(group, tail, 1)  # all entries, but not the hard state in row 0
        # If an earlier write of this commit has truncated the log, its cut is recomputed below.
        first_truncated = self.cuts.pop(group, durable.last_index + 1)
        last_stored = min(durable.last_index, first_truncated - 1)
        doomed_first = old_start.doomed_first
        doomed_last = old_start.doomed_last
        if old_start.is_clear:  # no rows are doomed yet
            doomed_first = old_start.index + 1
            doomed_last = min(last_stored, index)
        elif doomed_last == old_start.index:  # the doomed rows adjoin the live entries
            doomed_last = min(last_stored, index)
        if doomed_last < durable.last_index:
            self.cuts[group] = doomed_last + 1
        if doomed_last < doomed_first:
            # The range is empty, so place it at the new start of the log.
            doomed_first = index + 1
            doomed_last = index
        tail.last_index = index
        tail.start = self.starts[group] = LogStart(
            index=index,
            term=snapshot.term,
            configuration_index=snapshot.configuration_index,
            configuration=records.encode(snapshot.configuration),
            generation=old_start.generation + 1,  # selects the received state file
            doomed_first=doomed_first,
            doomed_last=doomed_last,
        )

    def _cut(self, group: GroupId, tail: Tail, index: int) -> None:
        """Truncate the log from ``index`` on, in both the planned and the stored rows."""
        committed = max(tail.hard_state.commit, tail.start.index)
        if committed >= index:
            raise AssertionError(f"group {group}: cut at {index}, but {committed} is committed")
        self._drop_planned(group, tail, index)
        if index <= self._tail_of(group).last_index:
            self.cuts[group] = min(index, self.cuts.get(group, index))
        tail.last_index = min(tail.last_index, index - 1)

    def _drop_planned(self, group: GroupId, tail: Tail, index: int) -> None:
        """Remove the planned rows of the group from ``index`` on."""
        for row_group, row_index in list(self.rows):
            if row_group == group and row_index >= index:
                row = self.rows.pop((row_group, row_index))
                tail.data_bytes -= len(row[_DATA_COLUMN])

    def _set_hard_state(self, group: GroupId, tail: Tail, state: HardState) -> None:
        before = tail.hard_state
        if state.term < before.term:
            raise AssertionError(f"group {group}: term {state.term} after {before.term}")
        if state.commit < before.commit:
            raise AssertionError(f"group {group}: the commit index went back")
        has_voted_for_another = before.vote not in (0, state.vote)  # 0 means no vote
        if state.term == before.term and has_voted_for_another:
            raise AssertionError(f"group {group}: a second vote in term {state.term}")
        tail.hard_state = state
        self.rows[group, HARD_STATE_ROW] = hard_state_row(group, state)
