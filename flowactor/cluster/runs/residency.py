"""Decides which runs have an actor in this node's memory.

A node needs a ``RunActor`` both to own a run and to follow it as a standby.

``IdleRuns`` evicts idle runs, which wait for a signal, a timer or a retry. The actor and suspended
code of such a run take 14 KB, plus the objects that the code holds, and all of it can be rebuilt
from the history. Beyond a limit, the node evicts first the runs that it only follows and then the
runs that it owns, in each case starting with the run that has been idle longest. A replay takes
time in proportion to the history, so a run with a longer history must be idle for longer.

``YoungRuns`` delays following new runs (``standby="warm"``). Most runs end within moments, and a
new owner can replay a short history at once, so a node becomes a standby only if the run stays
open. A sample of runs is followed from the start, to detect nondeterminism in short runs too. A run
that is busy with steps stays young for longer. It may only be slow because its values are large or
the cluster is overloaded, and standbys would make that worse.

The price is that nondeterminism in short runs is found later; ``standby="hot"`` finds it
immediately. A node that gets a query for a young run replays it, so queries do not depend on the
owner.
"""

from collections.abc import Callable
from itertools import islice, takewhile
from typing import Final
from zlib import crc32

from flowactor._support.lazy_classes import frozen
from flowactor.cluster.runs.background_check import CheckBudget
from flowactor.cluster.runs.run_actor import RunActor
from flowactor.cluster.runs.unloading import UnloadPolicy
from flowactor.identity import NodeId, RunId
from flowactor.limits import (
    IDLE_RUNS_MAX,
    IDLE_SECONDS_PER_ACTIVATION,
    NANOSECONDS,
    WARM_RENEWALS_MAX,
    WARM_SAMPLE_RUNS,
)
from flowactor.machine.commands import ScheduleStep
from flowactor.machine.operations import Advance
from flowactor.machine.state import RunState
from flowactor.ports import Clock
from flowactor.workflow import App

_CHECKED: Final = 4
"""How many runs of each kind are considered for eviction whenever a run becomes idle. It is more
than one so that the number of idle runs can shrink back to the limit.
"""


@frozen
class _Idle:
    since_ns: int
    drop: Callable[[RunActor], None]


class IdleRuns:
    """The idle run actors of all groups on this node.

    Args:
        clock: measures how long a run has been idle.
        kept_max: how many stay in memory.
        seconds_per_activation: the minimum idle time before a run is dropped, for each activation
            in its history.
        waiting_runs: in a simulation, how many waiting runs per voter stay in the state machine.
            None on a real node.
        processes: how many processes this machine has, each with its own ``kept_max``.

    Attributes:
        unloading: says when idle runs also leave the state machine.
        check_budget: limits the time for replaying the runs that have left it.
    """

    def __init__(
        self,
        clock: Clock,
        kept_max: int = IDLE_RUNS_MAX,
        seconds_per_activation: float = IDLE_SECONDS_PER_ACTIVATION,
        waiting_runs: int | None = None,
        processes: int = 1,
    ) -> None:
        self.unloading: Final = UnloadPolicy.of_node(kept_max, waiting_runs, processes)
        self.check_budget: Final = CheckBudget(clock)
        self._clock: Final = clock
        self._kept_max: Final = kept_max
        self._ns_per_activation: Final = round(seconds_per_activation * NANOSECONDS)
        # Longest idle first, except for runs that were considered before they could be dropped.
        self._followed: Final[dict[RunActor, _Idle]] = {}
        self._owned: Final[dict[RunActor, _Idle]] = {}

    def __len__(self) -> int:
        return len(self._followed) + len(self._owned)

    def add(self, actor: RunActor, drop: Callable[[RunActor], None]) -> None:
        """Record that a run has become idle. If there are too many idle runs, drop some.

        Args:
            actor: the actor of the run.
            drop: removes an actor from memory. It may be called now or later, but not after
                ``discard``.
        """
        self.discard(actor)
        runs = self._owned if actor.is_owner else self._followed
        runs[actor] = _Idle(self._clock.monotonic_ns(), drop)
        if len(self) > self._kept_max:
            self._drop_some(self._followed)
            self._drop_some(self._owned)

    def discard(self, actor: RunActor) -> None:
        """Forget a run, because it is not idle or has left the node."""
        self._followed.pop(actor, None)
        self._owned.pop(actor, None)

    def _drop_some(self, runs: dict[RunActor, _Idle]) -> None:
        """Consider the first few runs for eviction. A run that has not been idle long enough to
        justify its replay moves to the back.
        """
        now_ns = self._clock.monotonic_ns()
        for actor in list(islice(runs, _CHECKED)):
            if len(self) <= self._kept_max:
                return
            idle = runs.pop(actor)
            if not actor.is_idle:
                continue  # it has messages, and is added again once they are handled
            if now_ns - idle.since_ns >= actor.activations * self._ns_per_activation:
                idle.drop(actor)
            else:
                runs[actor] = idle


class YoungRuns:
    """The young runs of one group that other nodes own.

    Args:
        seconds: how long a run counts as young. With 0, warm standbys behave like hot standbys.
    """

    def __init__(self, node: NodeId, app: App, clock: Clock, seconds: float) -> None:
        self._node: Final = node
        self._app: Final = app
        self._clock: Final = clock
        self._young_ns: Final = round(seconds * NANOSECONDS)
        self._until_ns: Final[dict[RunId, int]] = {}  # earliest first
        # The runs whose latest activation has scheduled no step.
        self._waiting: Final[set[RunId]] = set()
        # How often each run's time as a young run has been extended.
        self._renewals: Final[dict[RunId, int]] = {}

    def __len__(self) -> int:
        return len(self._until_ns)

    def __contains__(self, run_id: RunId) -> bool:
        return run_id in self._until_ns

    def admit(self, run: RunState) -> bool:
        """Add a run that has just started. Return False if this node must follow it at once."""
        if run.owner == self._node or not self._young_ns:
            return False
        definition = self._app.find(run.workflow_type, run.version)
        is_hot = definition is not None and definition.standby == "hot"
        if is_hot:
            return False
        is_in_sample = crc32(run.run_id.encode()) % WARM_SAMPLE_RUNS == 0
        if is_in_sample:
            return False
        self._until_ns[run.run_id] = self._clock.monotonic_ns() + self._young_ns
        return True

    def discard(self, run_id: RunId) -> None:
        """Forget a run because it has ended or this node now follows it."""
        self._until_ns.pop(run_id, None)
        self._waiting.discard(run_id)
        self._renewals.pop(run_id, None)

    def advanced(self, advance: Advance) -> None:
        """Note an activation of a young run. While its latest one has scheduled a step, the run
        stays young for another period, up to ``WARM_RENEWALS_MAX`` times.
        """
        if ScheduleStep in map(type, advance.commands):
            self._waiting.discard(advance.run_id)
        else:
            self._waiting.add(advance.run_id)

    def take_expired(self) -> list[RunId]:
        """Remove and return the runs that are no longer young."""
        until_ns = self._until_ns
        now_ns = self._clock.monotonic_ns()
        expired = []
        for run_id in list(takewhile(lambda run_id: until_ns[run_id] <= now_ns, until_ns)):
            renewals = self._renewals.get(run_id, 0)
            stays_young = run_id not in self._waiting and renewals < WARM_RENEWALS_MAX
            self.discard(run_id)
            if stays_young:
                until_ns[run_id] = now_ns + self._young_ns
                self._renewals[run_id] = renewals + 1
            else:
                expired.append(run_id)
        return expired
