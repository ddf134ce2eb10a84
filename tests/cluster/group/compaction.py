"""Compaction settings under which a lagging replica soon needs a snapshot."""

from flowactor.cluster.group.compaction import Compaction

EAGER = Compaction(entries_max=10, trailing_entries=2, held_times_max=1, cache_bytes_max=0)
