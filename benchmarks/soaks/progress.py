"""Finds the periods in which the work of a soak has waited too long."""

import math
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from soaks.ledger import Spans

WAIT_SECONDS_MAX = 30
"""No fault of a minority should delay work for longer."""


class Stall(NamedTuple):
    """A period that is covered by waits of more than ``WAIT_SECONDS_MAX``."""

    since: float
    to: float
    waits: int
    longest_seconds: float

    def overlaps(self, since: float, to: float) -> bool:
        return since < self.to and self.since < to


def stalls(waits: Spans) -> Iterator[Stall]:
    """Merge the long waits that overlap."""
    current = None
    for since, to in sorted(waits):
        if to - since <= WAIT_SECONDS_MAX:
            continue
        if current and since <= current.to:
            longest = max(current.longest_seconds, to - since)
            current = Stall(current.since, max(current.to, to), current.waits + 1, longest)
            continue
        if current:
            yield current
        current = Stall(since, to, 1, to - since)
    if current:
        yield current


def events_during(stall: Stall, events: Iterable[tuple[float, float, str]]) -> list[str]:
    """The names of the events that overlap a stall. Each event has its start and its end."""
    return [what for since, to, what in events if stall.overlaps(since, to)]


class CpuSample(NamedTuple):
    """The ticks of all cores since the machine started, and those that its host has withheld."""

    at: float
    ticks: int
    stolen: int


def sample_cpu(now: float) -> CpuSample:
    *others, stolen = map(int, Path("/proc/stat").read_text().split()[1:9])
    return CpuSample(now, sum(others) + stolen, stolen)


def stolen_share(stall: Stall, samples: Iterable[CpuSample]) -> float:
    """How much of the machine's CPU time went to other virtual machines during a stall. It is
    NaN if the stall has fewer than two samples.
    """
    inside = [each for each in samples if stall.since <= each.at <= stall.to]
    if len(inside) < 2:
        return math.nan
    return (inside[-1].stolen - inside[0].stolen) / (inside[-1].ticks - inside[0].ticks)
