"""Random limits of the nodes: log compaction, snapshot transfer rate, flow control, idle runs.

A short simulation would never reach the production limits, so the code that handles them
would go untested. These functions therefore choose tiny limits for some seeds.
"""

from random import Random
from typing import Final

from flowactor.cluster.group.compaction import Compaction
from flowactor.cluster.group.snapshot_sender import TransferRate
from flowactor.limits import WARM_SECONDS
from flowactor.simulation.checks.consensus.flow_control import Windows

CHUNK_BYTES: Final = 500


def draw_compaction(rng: Random) -> Compaction:
    """Some runs compact so early that a briefly absent follower needs a snapshot. The others never
    compact, because no run is long enough.
    """
    if rng.random() < 1 / 3:
        return Compaction()
    return Compaction(
        entries_max=rng.choice((4, 15, 50)),
        trailing_entries=rng.choice((0, 2, 10)),
        cache_bytes_max=rng.choice((0, 0, 2000)),
        held_times_max=rng.choice((1, 1, 4)),
    )


def draw_idle_runs(rng: Random) -> int | None:
    """In some runs, nodes drop idle workflow runs from memory at once, or keep very few."""
    return rng.choice((0, 0, 1, 3)) if rng.random() < 1 / 3 else None


def draw_late_code(rng: Random) -> bool:
    """In half of the runs the code of workflows answers late, as it does in production."""
    return rng.random() < 1 / 2


def draw_warm_seconds(rng: Random) -> float:
    """Choose how long standby replicas wait before they start following a workflow run.

    Usually they do not wait. The longest delay lets a run change its owner before it has a
    standby.
    """
    return rng.choice((1, 1, 5)) * WARM_SECONDS if rng.random() < 1 / 3 else 0.0


def draw_pace(rng: Random, chunk_bytes: int = CHUNK_BYTES) -> TransferRate:
    """A transfer rate so low that faults can strike in the middle of a snapshot. Only for the fault
    phase: at this rate a follower may never catch up with a log that is compacted early.
    """
    return TransferRate(
        chunk_bytes=chunk_bytes,
        window_bytes_max=chunk_bytes * rng.choice((1, 4)),
        tick_bytes_max=chunk_bytes * rng.choice((2, 8, 100)),
    )


def draw_windows(rng: Random) -> Windows:
    """In some runs, limits so small that even a short run reaches all of them."""
    if rng.random() < 2 / 3:
        return Windows()
    return Windows(
        append_bytes_max=rng.choice((200, 2000)),
        inflight_appends_max=rng.choice((1, 3)),
        inflight_bytes_max=rng.choice((2000, 6000)),
        uncommitted_bytes_max=rng.choice((3000, 20_000)),
        cache_bytes_max=rng.choice((0, 2000)),
    )
