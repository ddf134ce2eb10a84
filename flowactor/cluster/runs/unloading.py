"""Decides which of this node's waiting runs become dormant (see ``machine.dormancy``).

A *dormant* run exists only on disk, and is loaded again when something happens to it.

A group has an allowance of waiting runs, so that a small installation never unloads any.
Beyond it, each owner makes *passes* over the loaded runs, a portion in every tick, starting with
those that were loaded first. It proposes to unload the runs that are unlikely to be needed soon. A
lost proposal needs no special care, because the next pass finds the same runs again.

Unloading must not crowd other work out of the log, so it has two limits:

- An owner waits for one proposal to be applied before it makes the next.
- The surplus that it finds at first is a *backlog*, which shrinks at a slow, fixed pace. After an
  upgrade, that can be all runs. Any further surplus is unloaded at once, because unloading a run
  costs much less than starting it did.

Looking for candidates in ticks, rather than tracking them, costs runs nothing while the group is
within its allowance.
"""

import enum
import math
from collections.abc import Callable
from typing import Final

from attrs import frozen

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.codec.records import encode
from flowactor.identity import NodeId, RunId
from flowactor.levels import DORMANT_RUNS
from flowactor.limits import (
    BACKLOG_UNLOADS_PER_TICK,
    CHEAP_REPLAY_ACTIVATIONS,
    IDLE_RUNS_MAX,
    IDLE_SECONDS_PER_ACTIVATION,
    NANOSECONDS,
    TICK_SECONDS,
    UNLOAD_CHECKS_PER_TICK,
    UNLOAD_PATIENCE_SECONDS,
    UNLOADS_PER_TICK,
    WAITING_RUNS_KEPT_PER_VOTER,
    WAITING_RUNS_PER_VOTER,
)
from flowactor.machine.operations import UnloadRuns
from flowactor.machine.state import RunState
from flowactor.workflow import App


@frozen
class UnloadPolicy:
    """How eagerly runs are unloaded.

    Attributes:
        per_voter: the allowance of waiting runs, for each voter of a group.
        kept_per_voter: how many stay in memory if the group exceeds its allowance.
        idle_seconds: a run must have waited for this long, and have nothing due for twice as long.
    """

    per_voter: int = WAITING_RUNS_PER_VOTER
    kept_per_voter: int = WAITING_RUNS_KEPT_PER_VOTER
    idle_seconds: float = IDLE_SECONDS_PER_ACTIVATION

    @classmethod
    def of_node(cls, idle_runs: int, simulated: int | None, processes: int = 1) -> "UnloadPolicy":
        """Return the policy for a node whose ``processes`` each get ``idle_runs`` of that setting.

        An operator who has raised that setting wants at least that many runs in memory.
        ``simulated`` is a simulation's allowance, or None on a real node. A simulation is too short
        for the usual idle time.
        """
        if simulated is not None:
            return cls(simulated, simulated, TICK_SECONDS)
        is_raised = idle_runs > math.ceil(IDLE_RUNS_MAX / processes)
        return cls(idle_runs, idle_runs) if is_raised else cls()


class _Verdict(enum.Enum):
    UNLOAD = enum.auto()
    ASK_AGAIN = enum.auto()  # the passing of time may be enough to change the answer
    KEEP = enum.auto()  # only a log entry can change the answer


class Unloader:
    """Unloads the surplus of waiting runs that this node owns in one group."""

    def __init__(self, node: NodeId, group: ExecutionGroup, app: App, policy: UnloadPolicy) -> None:
        self._node: Final = node
        self._group: Final = group
        self._app: Final = app
        self._policy: Final = policy
        self._idle_ns: Final = round(policy.idle_seconds * NANOSECONDS)
        self._unchecked: list[RunId] = []  # the rest of the current pass, last run first
        # While the applied index has this value, another pass would find nothing. -1 forces a pass.
        self._settled_index = -1
        self._backlog: int | None = None  # None until there is a surplus
        self._proposed = UnloadRuns(())
        self._patience_ticks = 0  # how much longer to wait for ``_proposed``
        self.woken_ns: Final[dict[RunId, int]] = {}
        """When each loaded run that was dormant has woken, in log time. The caller maintains it."""

    def _surplus(self) -> int:
        """How many runs the group should unload. It is 0 while the group is within its
        allowance.
        """
        machine = self._group.machine
        # Dormant runs count towards the allowance too.
        allowance = self._policy.per_voter * len(machine.voters) - machine.dormant.count
        if len(machine.runs) <= allowance or machine.level < DORMANT_RUNS:
            return 0
        waiting = machine.dormancy.waiting_in_memory - len(machine.actors.active)
        if waiting <= allowance or machine.disks.blocking():  # full disks have stopped the group
            return 0
        return waiting - self._policy.kept_per_voter * len(machine.voters)

    @property
    def is_busy(self) -> bool:
        """True if this needs ticks."""
        has_work = bool(self._unchecked) or self._settled_index != self._group.applied
        return has_work and self._surplus() > 0

    def tick(self, replay_length: Callable[[RunState], int | None]) -> None:
        """Continue the current pass, or begin another.

        Args:
            replay_length: returns how many activations a replay of the run would take, or None
                unless the run's code is known to have nothing to do.
        """
        if not (self.is_busy and self._group.leader):
            self._unchecked.clear()
            return
        wanted = self._portion()
        if wanted <= 0:
            return
        runs = self._group.machine.runs
        if not self._unchecked:
            self._unchecked = list(runs)[::-1]
            self._settled_index = self._group.applied

        chosen: list[tuple[RunId, int, int]] = []
        for _ in range(min(len(self._unchecked), UNLOAD_CHECKS_PER_TICK)):
            run = runs.get(self._unchecked.pop())
            if run is None or run.owner != self._node:
                continue
            verdict = self._judge(run, replay_length)
            if verdict is not _Verdict.KEEP:
                self._settled_index = -1
            if verdict is _Verdict.UNLOAD:
                # The state machine skips the run if its epoch or history has changed since.
                chosen.append((run.run_id, run.epoch, run.history_length))
            if len(chosen) == wanted:
                break
        if chosen:
            self._proposed = UnloadRuns(tuple(chosen))
            self._patience_ticks = round(UNLOAD_PATIENCE_SECONDS / TICK_SECONDS)
            self._group.propose(encode(self._proposed))

    def _portion(self) -> int:
        """Advance both limits by a tick, and return how many runs may be unloaded in it."""
        surplus = self._surplus()
        backlog = surplus if self._backlog is None else self._backlog
        self._backlog = max(backlog - BACKLOG_UNLOADS_PER_TICK, 0)
        self._patience_ticks = max(self._patience_ticks - 1, 0)
        if self._patience_ticks and self._is_proposal_pending():
            return 0
        return min(surplus - self._backlog, UNLOADS_PER_TICK)

    def _is_proposal_pending(self) -> bool:
        """True if applying the latest proposal would still unload a run."""
        machine = self._group.machine
        return any(
            (run := machine.runs.get(run_id)) is not None
            and (run.epoch, run.history_length) == (epoch, history_length)
            and machine.dormancy.may_unload(run)
            for run_id, epoch, history_length in self._proposed.runs
        )

    def _judge(self, run: RunState, replay_length: Callable[[RunState], int | None]) -> _Verdict:
        """Decide whether to unload a run that this node owns."""
        machine = self._group.machine
        now_ns = self._group.clock.now_ns()
        definition = self._app.find(run.workflow_type, run.version)
        if definition is None or definition.standby == "hot":
            return _Verdict.KEEP
        if not machine.dormancy.may_unload(run):
            return _Verdict.KEEP
        # ``run.now_ns`` is the time of its latest activation.
        waited_ns = now_ns - max(run.now_ns, self.woken_ns.get(run.run_id, 0))
        if waited_ns < self._idle_ns:
            return _Verdict.ASK_AGAIN
        due = machine.first_due(run)
        # ``due[0]`` is the time of the run's next deadline, which would load it again soon.
        if due is not None and due[0] < now_ns + 2 * self._idle_ns:
            return _Verdict.KEEP
        if machine.hold_of(run.run_id):  # it is paused, delayed or waiting in a queue
            return _Verdict.UNLOAD  # its code cannot run before the hold ends, which wakes it

        # The longer a replay takes, the less often a run may cause one.
        length = replay_length(run)
        if length is None or waited_ns < (length - CHEAP_REPLAY_ACTIVATIONS) * self._idle_ns:
            return _Verdict.ASK_AGAIN
        return _Verdict.UNLOAD
