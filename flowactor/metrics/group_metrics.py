"""Counts what happens in one group: it watches the Raft core and the state machine as a probe.

Every replica applies every entry, but sums across nodes must count an event once. So only the
leader or the run's owner counts it, and entries that are applied again after a restart do not
count.
"""

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

from attrs import define, field

from flowactor.cluster.group.probe import AnyMachine
from flowactor.cluster.group.state_machine import ApplyResult
from flowactor.identity import GroupId, NodeId, RunId
from flowactor.limits import NANOSECONDS
from flowactor.machine import Machine, notices
from flowactor.machine.messages.kinds import describe_message
from flowactor.machine.replies import Rejected
from flowactor.machine.state import RunState, RunSummary
from flowactor.metrics.exposition import Counter, Durations
from flowactor.observability.histogram import FAST_SECONDS
from flowactor.ports import Clock
from flowactor.raft import Effects, Entry, Raft, RaftEvent, Restored, Role, Snapshot

_TALLIES: Final = (
    "updates",
    "promises",
    "stream_values",
    "step_heartbeats",
    "runs_deleted",
    "runs_continued",
    "patches",
    "schedule_times",
)
# The notices with which a run enters or leaves the group's loaded runs.
_OF_RUNS: Final = frozenset(
    {
        notices.RunOpened,
        notices.RunClosed,
        notices.RunLeft,
        notices.RunArrived,
        notices.ActorWoke,
        notices.ActorIdled,
        notices.RunWoke,
        notices.RunUnloaded,
    }
)


@define(eq=False)
class GroupTotals:
    """The counters that all groups of a node share."""

    started: Counter = field(factory=Counter)
    closed: Counter = field(factory=Counter)
    tasks_closed: Counter = field(factory=Counter)
    messages: Counter = field(factory=Counter)
    actor_messages: Counter = field(factory=Counter)
    tallies: dict[str, Counter] = field(factory=lambda: {name: Counter() for name in _TALLIES})
    proposals: Counter = field(factory=Counter)
    applied: Counter = field(factory=Counter)
    elections: Counter = field(factory=Counter)
    leader_changes: Counter = field(factory=Counter)
    commits: Durations = field(factory=lambda: Durations(FAST_SECONDS))


class GroupMetrics:
    """A ``Probe`` for production."""

    def __init__(self, node: NodeId, group: GroupId, totals: GroupTotals, clock: Clock) -> None:
        self._node: Final = node
        self._name: Final = str(group)
        self._totals: Final = totals
        self._clock: Final = clock
        self._proposed: Final[deque[tuple[int, int]]] = deque()
        """The last index of each proposal that is not committed, and when it was appended."""
        # The workflow type of each loaded run. The notice that a run has closed lacks it.
        self._types: dict[RunId, str] = {}
        self._machine: AnyMachine | None = None  # None until the group has recovered
        self._last_replayed = 0  # entries up to this index were in the log before this start
        # The state machine's own counts, which it fills. A key is one of ``_TALLIES``, then labels.
        self._tally: dict[tuple[str, ...], int] = {}
        self._term = 0  # the highest term seen so far
        self._leader = NodeId(0)  # the last known leader, even during an election
        self._leads = False  # this node is the leader now

    # -- the consensus core -----------------------------------------------------------------------

    def recovered(self, core: Raft, restored: Restored, machine: AnyMachine) -> None:
        """The replica has started. What is in its log was counted before the restart."""
        self._last_replayed = restored.previous_index + len(restored.entries)
        self._term = core.status().term
        self._adopt(machine)

    def stepped(self, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:
        """Count the elections, proposals and commits of one step of Raft."""
        del events
        if effects.status_changed:
            self._status_changed(core)
        if effects.accepted:
            now_ns = self._clock.monotonic_ns()
            # Each item is (token, term, first index, last index).
            for _, _, first, last in effects.accepted:
                self._totals.proposals.add(self._name, amount=last - first + 1)
                self._proposed.append((last, now_ns))
        if effects.committed and self._proposed:
            self._committed(effects.committed[-1].index)

    def _committed(self, index: int) -> None:
        """Record the commit latency of the proposals up to this index."""
        proposed = self._proposed
        now_ns = self._clock.monotonic_ns()
        while proposed and proposed[0][0] <= index:
            _, appended_ns = proposed.popleft()
            self._totals.commits.add((now_ns - appended_ns) / NANOSECONDS)

    def _status_changed(self, core: Raft) -> None:
        status = core.status()
        self._leads = status.role is Role.LEADER
        if not self._leads:
            self._proposed.clear()
        if status.term > self._term:
            self._term = status.term
            if self._leads or status.role is Role.CANDIDATE:
                self._totals.elections.add(self._name)
        if status.leader and status.leader != self._leader:
            self._leader = status.leader
            self._totals.leader_changes.add(self._name)

    # -- the state machine ------------------------------------------------------------------------

    def copying(self, index: int) -> None:
        """The state is being copied, which is not counted here."""

    def restored(self, snapshot: Snapshot, machine: AnyMachine) -> None:
        """A snapshot has replaced the state machine."""
        del snapshot
        self._adopt(machine)

    def applied(self, entry: Entry, outcome: ApplyResult) -> None:
        """Count an applied entry, and the runs and messages that it has changed."""
        is_new = entry.index > self._last_replayed
        if is_new:
            self._totals.applied.add(self._name)
        if self._tally:
            self._count_tally(counts=is_new and self._leads)
        for notice in outcome.notices:
            if type(notice) in _OF_RUNS:
                self._run_changed(notice, is_new=is_new)
            elif type(notice) is notices.ActorHandled and is_new and self._leads:
                self._totals.actor_messages.add(notice.actor_type, notice.outcome)
            elif type(notice) is notices.MessageHandled and is_new and self._leads:
                how = notice.answer.code if isinstance(notice.answer, Rejected) else "accepted"
                kind = describe_message(notice.send.message).split()[0]  # such as "signal"
                self._totals.messages.add(kind, how)

    def _count_tally(self, *, counts: bool) -> None:
        """Add the machine's tally to the totals if this node ``counts`` the entry. Empty it in any
        case, because its keys contain names from workflow code, so it could grow forever.
        """
        if counts:
            for (metric, *labels), count in self._tally.items():
                if count:
                    self._totals.tallies[metric].add(*labels, amount=count)
        self._tally.clear()

    def closed(self) -> None:
        """The replica is being deleted. Its counts stay in the node's totals."""

    def _adopt(self, machine: AnyMachine) -> None:
        """Learn the types of the open runs of a machine."""
        self._machine = machine
        # The management group's machine is not a ``Machine``, and has no runs.
        self._tally = machine.records.tally if isinstance(machine, Machine) else {}
        self._tally.clear()
        runs = machine.runs if isinstance(machine, Machine) else {}
        self._types = {run_id: run.workflow_type for run_id, run in runs.items()}

    def _run_changed(self, notice: Any, *, is_new: bool) -> None:
        """Keep ``_types`` up to date, and count starts and ends unless the entry is a replay."""
        run_id = notice.run_id
        kind = type(notice)
        if kind in (notices.RunOpened, notices.RunArrived, notices.ActorWoke, notices.RunWoke):
            run = self._find(run_id)
            workflow_type = self._types[run_id] = "" if run is None else run.workflow_type
            if is_new and kind is notices.RunOpened and self._counts(run):
                self._totals.started.add(workflow_type)
        else:
            workflow_type = self._types.pop(run_id, "")
            if is_new and kind is notices.RunClosed:
                run = self._find(run_id)
                if self._counts(run):
                    self._totals.closed.add(workflow_type, notice.status.value)
                    self._count_closed_task(run)

    def _count_closed_task(self, run: RunState | RunSummary | None) -> None:
        assert isinstance(self._machine, Machine)
        if run is not None and (task := self._machine.retention.task_of(run)):
            # Failures begin at 0, or increase() would miss the first one.
            self._totals.tasks_closed.add(task, "failed", amount=0)
            self._totals.tasks_closed.add(task, run.status.value)

    def _find(self, run_id: RunId) -> RunState | RunSummary | None:
        assert isinstance(self._machine, Machine)
        # With an empty workflow id, ``find`` searches by run id, also among closed runs.
        return self._machine.runs.get(run_id) or self._machine.find("", run_id)

    def _counts(self, run: RunState | RunSummary | None) -> bool:
        """True on one node of the cluster: the owner of the run, or the leader if it has none."""
        if run is None or not run.owner:
            return self._leads
        return run.owner == self._node
