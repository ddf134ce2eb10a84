"""Log compaction: when a group deletes old log entries, and up to which index.

Each node removes log entries beyond ``LOG_ENTRIES_MAX`` or ``LOG_BYTES_MAX``, provided that its
durable state includes them. It keeps up to ``LOG_HELD_TIMES_MAX`` times as much while a live
follower needs it. A follower that is further behind gets a snapshot.
"""

from collections.abc import Iterable

from attrs import evolve, field
from attrs.validators import ge

from flowactor import limits
from flowactor._support.lazy_classes import frozen
from flowactor.raft import PeerStatus
from flowactor.storage import LogSize


@frozen(kw_only=True)
class Compaction:
    """The compaction policy. Every node applies it on its own.

    Attributes:
        entries_max, bytes_max: a larger log is compacted.
        trailing_entries: entries to keep below the applied index, at most half of the log.
        cache_bytes_max: limit for applied entries in memory, including ones deleted from the log.
        held_times_max: how many times its limits a log may grow while followers or a snapshot
            transfer need the entries.
    """

    entries_max: int = field(default=limits.LOG_ENTRIES_MAX, validator=ge(1))
    bytes_max: int = field(default=limits.LOG_BYTES_MAX, validator=ge(1))
    trailing_entries: int = field(default=limits.LOG_TRAILING_ENTRIES, validator=ge(0))
    cache_bytes_max: int = field(default=limits.LOG_CACHE_BYTES_MAX, validator=ge(0))
    held_times_max: int = field(default=limits.LOG_HELD_TIMES_MAX, validator=ge(1))

    def for_disk(self, total_bytes: int) -> "Compaction":
        """The policy for a disk of this size, which is 0 if it is unknown."""
        share = total_bytes * limits.LOG_DISK_PERCENT_MAX // 100
        return evolve(self, bytes_max=share) if 0 < share < self.bytes_max else self

    def target(
        self, size: LogSize, applied: int, peers: Iterable[PeerStatus], retained_index: int | None
    ) -> int | None:
        """The index up to which the log may be deleted, or None if it is small enough. The caller
        must not delete above the durable index of the state.

        Args:
            size: the size of the log.
            applied: the applied index of this node.
            peers: the followers, on a leader. Entries that live followers lack are kept: sending
                them is cheaper than sending a snapshot.
            retained_index: the index of a snapshot in transfer; its receiver needs the entries
                above.
        """
        times = self._times(size)
        if times <= 1:
            return None
        entries = size.last_index - size.first_index + 1
        target = applied - min(self.trailing_entries, entries // 2)
        if times <= self.held_times_max:
            alive = [p for p in peers if p.ticks_silent < limits.ELECTION_TICKS_MAX]
            # A match index of 0 means that a new leader does not know it yet, so everything is
            # kept. A follower that is behind the start of the log needs a snapshot anyway.
            matches = [peer.match_index for peer in alive]
            needed = [match for match in matches if match >= size.first_index or not match]
            target = min([target, *needed, *([] if retained_index is None else [retained_index])])
        return target if target >= size.first_index else None

    def _times(self, size: LogSize) -> float:
        """The size of the log as a multiple of its limits."""
        entries = size.last_index - size.first_index + 1
        return max(entries / self.entries_max, size.data_bytes / self.bytes_max)
