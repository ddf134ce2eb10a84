"""A leader's view of one follower: where the logs match, and what may be sent next.

For example, a leader probes a follower with ``next_index`` 11. The follower lacks entry 10, and
rejects the append with the hint 7. The leader probes again from 8. When the follower accepts, the
mode becomes ``REPLICATE``. ``match_index`` never decreases: if a follower has lost its log, the
leader replaces the whole object.
"""

import enum
from collections import deque

from attrs import Factory, define

from flowactor.raft.config import RaftConfig
from flowactor.raft.configuration import Snapshot
from flowactor.raft.messages import Append


class ReplicationMode(enum.Enum):
    """``PROBE``: the matching index is a guess, tested with one append at a time. ``REPLICATE``: it
    is known, and appends are pipelined up to the limits in ``room_bytes``. ``SNAPSHOT``: the next
    entries are deleted, and the driver transfers a snapshot to the follower.
    """

    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


@define(eq=False)
class FollowerProgress:
    """The state of replication to one follower.

    Attributes:
        next_index: the next entry to send. In ``REPLICATE`` it is ahead of the answers.
        match_index: the last entry that the follower is known to have durably.
        ticks_silent: ticks since any message from it.
        ticks_unanswered: ticks since it answered an append or a heartbeat of this leader.
        probe_sent: in ``PROBE``, an append is unanswered.
        inflight: (last index, bytes) of unanswered appends, oldest first.
        first_round: answers to earlier rounds are ignored: they date from an earlier membership.
        round_sent: the latest heartbeat round sent to it.
        round_acked: the latest round that it answered.
        round_matched: the latest round in which it confirmed all entries up to ``match_index``.
        quiet_round: the round of its last answer if it was quiet then, else 0.
        commit_sent: the commit index that the last append let it reach. A follower commits at most
            what an append matches (rule *commit_at_most_matched*).
        commit_wanted: clients there wait for a commit index that was not sent yet.
        loading: entries for it are being read from disk.
        load_round: the first round in which to read from disk again, after that found nothing.
        previous_entry: (index, term) just before ``next_index``, as of the last append. Heartbeats
            ask about it even after the entry has left the leader's memory; otherwise a lost append
            might never be noticed.
    """

    next_index: int
    ticks_silent: int = 0
    ticks_unanswered: int = 0
    match_index: int = 0
    mode: ReplicationMode = ReplicationMode.PROBE
    probe_sent: bool = False
    inflight: deque[tuple[int, int]] = Factory(deque)
    inflight_bytes: int = 0
    first_round: int = 0
    round_sent: int = 0
    round_acked: int = 0
    round_matched: int = 0
    quiet_round: int = 0
    commit_sent: int = 0
    commit_wanted: bool = False
    loading: bool = False
    load_round: int = 0
    previous_entry: tuple[int, int] = (0, 0)

    def room_bytes(self, config: RaftConfig) -> int:
        """How many bytes of entries may be sent now (rule *inflight_bounded_in_bytes*)."""
        if self.mode is ReplicationMode.PROBE:
            return 0 if self.probe_sent else config.append_bytes_max
        if self.mode is ReplicationMode.SNAPSHOT:
            return 0
        if len(self.inflight) >= config.inflight_appends_max:
            return 0
        return min(config.append_bytes_max, config.inflight_bytes_max - self.inflight_bytes)

    def sent(self, append: Append, size: int) -> None:
        """An append with entries of this size was sent."""
        if self.mode is ReplicationMode.PROBE:
            self.probe_sent = True
            self.previous_entry = (append.previous_index, append.previous_term)
            return
        last = append.entries[-1]
        self.inflight.append((last.index, size))
        self.inflight_bytes += size
        self.next_index = last.index + 1
        self.previous_entry = (last.index, last.term)

    def accepted(self, index: int, round_: int) -> None:
        """The follower confirmed in this round that all entries up to ``index`` are durable there.

        A probe stays unanswered if the answer confirms less than the position it asked about.
        """
        has_advanced = index > self.match_index
        if index >= self.match_index and round_ > self.round_matched:
            self.round_matched = round_
        if has_advanced:
            self.match_index = index
            while self.inflight and self.inflight[0][0] <= index:
                _, size = self.inflight.popleft()
                self.inflight_bytes -= size
        answers_probe = self.mode is ReplicationMode.PROBE and index >= self.next_index - 1
        if self.mode is not ReplicationMode.REPLICATE and (has_advanced or answers_probe):
            self.mode = ReplicationMode.REPLICATE
            self.probe_sent = False
            self.next_index = self.match_index + 1
        elif self.next_index <= self.match_index:
            self.next_index = self.match_index + 1

    def has_lost_entries(self, at: int, round_: int) -> bool:
        """True if the follower rejects the entry at ``at``, which it acknowledged in an earlier
        round: its log was deleted. That happens when a node learns of its removal from the group,
        and deletes its replica, only after it has become a member again.
        """
        return 0 < at <= self.match_index and round_ > self.round_matched

    def rejected(self, at: int, hint: int) -> None:
        """The follower does not have the entry at ``at``. The logs may match at ``hint``.

        A rejection is stale if it contradicts ``match_index`` or answers an earlier probe.
        """
        stale = at <= self.match_index or (
            self.mode is ReplicationMode.PROBE and at != self.next_index - 1
        )
        if stale or self.mode is ReplicationMode.SNAPSHOT:
            return
        # Continue after the hint, but go back at least one entry, and never into confirmed entries.
        self._probe_from(max(self.match_index + 1, min(at, hint + 1)))

    def await_snapshot(self) -> None:
        """The next entries for this follower are deleted: wait for a snapshot."""
        self._probe_from(self.next_index)
        self.mode = ReplicationMode.SNAPSHOT

    def snapshot_sent(self, snapshot: Snapshot | None) -> None:
        """The follower was told to install this snapshot. Its answer shows whether it did, like the
        answer to a probe at that index. None: there is no snapshot; try entries again, which may
        lead to another one.
        """
        self._probe_from(self.next_index if snapshot is None else snapshot.index + 1)
        if snapshot is not None:
            self.probe_sent = True
            self.previous_entry = (snapshot.index, snapshot.term)

    def _probe_from(self, index: int) -> None:
        self.mode = ReplicationMode.PROBE
        self.probe_sent = False
        self.inflight.clear()
        self.inflight_bytes = 0
        self.next_index = index
