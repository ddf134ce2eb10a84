"""Raft cores with simulated time: ticks, messages and writes take as long as the test says.

With ``tests.raft.cluster`` a test orders every event by hand. Here the order follows from
latencies, for tests of elections and slow disks.
"""

import heapq
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Final

from attrs import Factory, define

from flowactor.limits import TICK_SECONDS
from flowactor.raft import (
    Configuration,
    LogWrite,
    Propose,
    Raft,
    RaftConfig,
    RaftEvent,
    Receive,
    Restored,
    Role,
    Tick,
    WritePersisted,
)

LINK_SECONDS: Final = 0.001

Latency = Callable[[Random], float]
"""Draws how long one sync takes, in seconds."""


def exactly(seconds: float) -> Latency:
    """Every sync takes this long."""
    return lambda _: seconds


def up_to(seconds: float) -> Latency:
    """Syncs take a random time up to this limit."""
    return lambda random: random.uniform(0, seconds)


@define(eq=False)
class Disk:
    """Writes that arrive during a sync share the next one."""

    latency: Latency
    waiting: list[LogWrite] = Factory(list)
    syncing: bool = False


class TimedCluster:
    """Voters with the product's own timeouts.

    Args:
        disks: the latency of each node's disk. Nodes are numbered from 1.
        seed: for timeouts, latencies, and the moments of the ticks.
    """

    def __init__(self, *disks: Latency, seed: int = 1) -> None:
        nodes = range(1, len(disks) + 1)
        founding = Restored(configuration=Configuration(tuple(nodes)))
        self.now = 0.0
        self.random = Random(seed)
        self.disks = dict(zip(nodes, map(Disk, disks), strict=True))
        self.cores = {
            node: Raft(RaftConfig(node), founding, seed=100 * seed + node) for node in nodes
        }
        self.down: set[int] = set()
        self.leaders: list[tuple[float, int]] = []
        self._proposed = 0.0
        self._order = count()
        self._event_queue: list[tuple[float, int, int, RaftEvent]] = []
        for node in nodes:
            self._post(self.random.uniform(0, TICK_SECONDS), node, Tick())

    @property
    def leader(self) -> int:
        """The node that leads in the highest term, or 0."""
        leading = [
            (core.status().term, node)
            for node, core in self.cores.items()
            if node not in self.down and core.status().role is Role.LEADER
        ]
        return max(leading)[1] if leading else 0

    @property
    def commit(self) -> int:
        """The highest commit index of any node."""
        return max(core.commit_index for core in self.cores.values())

    def run(self, seconds: float, *, every: float = 0.0) -> None:
        """Let time pass. If ``every`` is set, propose an entry to the leader each time that many
        seconds have passed.
        """
        end = self.now + seconds
        while self._event_queue and self._event_queue[0][0] <= end:
            self.now, _, node, event = heapq.heappop(self._event_queue)
            if isinstance(event, Tick):
                self._post(self.now + TICK_SECONDS, node, event)
            if isinstance(event, WritePersisted):
                self.disks[node].syncing = False
                self._sync(node)
            if node not in self.down:
                self._step(node, event)
            if every and self.now >= self._proposed + every and self.leader:
                self._proposed = self.now
                self._step(self.leader, Propose(1, (b"x",)))
        self.now = end

    def run_until(self, reached: Callable[[], bool], seconds: float) -> float:
        """Let time pass until the condition is true. Returns how long that took."""
        begun = self.now
        while not reached():
            assert self.now - begun < seconds, f"not within {seconds} s"
            self.run(TICK_SECONDS)
        return self.now - begun

    def _post(self, at: float, node: int, event: RaftEvent) -> None:
        heapq.heappush(self._event_queue, (at, next(self._order), node, event))

    def _step(self, node: int, event: RaftEvent) -> None:
        core = self.cores[node]
        led = core.status().role is Role.LEADER
        effects = core.step([event])
        if not led and core.status().role is Role.LEADER:
            self.leaders.append((self.now, node))
        for peer, message in effects.messages:
            self._post(self.now + LINK_SECONDS, peer, Receive(node, message))
        if effects.write is not None:
            self.disks[node].waiting.append(effects.write)
            self._sync(node)

    def _sync(self, node: int) -> None:
        disk = self.disks[node]
        if disk.waiting and not disk.syncing:
            number, disk.syncing = disk.waiting[-1].number, True
            disk.waiting.clear()
            took = disk.latency(self.random)
            self._post(self.now + took, node, WritePersisted(number))
