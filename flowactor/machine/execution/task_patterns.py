"""Schedules the step of a task in the log entry that admits the task. Since level 13.

The workflow of a task only calls one step, and its options are the same for all tasks of a kind.
So its first activation can be recorded without running it (rule *task_begins_by_pattern*):

1. The start of a task brings its kind and the arguments of its step (``first_calls``).
2. The first task of a kind goes through the interpreter. Its owner then declares the commands,
   without their arguments, as its pattern for that kind.
3. At the end of an entry that admits another task of that kind, ``begin`` fills in the pattern of
   the task's owner, and records the result as the task's first activation.

``cluster.runs.task_shortcuts`` has the owner's part. Every task that the rule leaves alone is
activated by its owner, like any other run.

A pattern counts only for the process that has declared it, so a deploy needs no special care. It
also ends with the leader's term. Otherwise the first entries after a crash would give attempts to a
process that is gone, before the group has learned of that.

A pattern must show that its process can call the task, which may have been enqueued by other code.
Otherwise a task that has to wait for a deploy would get the options of the old code. So the kind
includes the form of the arguments (``tasks.kinds``). If users' classes decide whether they fit, the
pattern applies only if the owner itself has validated the start.

**Rejected alternative.** Nodes cannot declare their patterns when they start, because a task may
live in a module that they have not imported yet.
"""

from collections.abc import Iterable
from typing import Final

from attrs import evolve

from flowactor.codec import records
from flowactor.identity import NodeId
from flowactor.levels import TASK_PATTERNS
from flowactor.limits import TASK_KINDS_MAX
from flowactor.machine.commands import Command
from flowactor.machine.execution.advance import commit_advance
from flowactor.machine.execution.first_calls import FIRST_CALLS, FirstCall
from flowactor.machine.live_state import LiveState
from flowactor.machine.operations import Advance, DeclarePattern, InboxRef
from flowactor.machine.owners.full_disks import FullDisks
from flowactor.machine.owners.handover import Handovers
from flowactor.machine.owners.ownership import Ownership
from flowactor.machine.rows.chained import ChainedRows
from flowactor.machine.rows.schema import declare_table
from flowactor.machine.state import RunState

PATTERNS: Final = declare_table(
    "task_patterns",
    (("kind", "TEXT"), ("node", "INTEGER")),
    (("term", "INTEGER"), ("declaration", "BLOB")),
)

_START: Final = (InboxRef(1),)


class TaskPatterns:
    """The patterns that the nodes of a group have declared in one term."""

    def __init__(
        self,
        rows: ChainedRows,
        live: LiveState,
        ownership: Ownership,
        handovers: Handovers,
        disks: FullDisks,
    ) -> None:
        self._rows: Final = rows
        self._live: Final = live
        self._ownership: Final = ownership
        self._handovers: Final = handovers
        self._disks: Final = disks
        self._first_calls: Final = live.records.table(FIRST_CALLS)
        self._by_kind: Final[dict[str, dict[NodeId, DeclarePattern]]] = {}
        self._term = 0  # of all the patterns; meaningless if there are none
        for kind, node, term, data in rows.scan(PATTERNS.name):
            self._by_kind.setdefault(kind, {})[node] = records.decode(data)
            self._term = term

    def is_new(self, declared: DeclarePattern) -> bool:
        """True if the group lacks this pattern, and has room for it."""
        by_node = self._by_kind.get(declared.kind)
        if by_node is None:
            return len(self._by_kind) < TASK_KINDS_MAX
        return by_node.get(declared.node) != declared

    def has_any(self, node: NodeId) -> bool:
        """True if a process of this node has declared a pattern."""
        return any(node in by_node for by_node in self._by_kind.values())

    def declare(self, declared: DeclarePattern, term: int) -> None:
        """Record a pattern. A late report of an earlier process is ignored."""
        self._enter(term)
        if self._live.level >= TASK_PATTERNS and self._counts(declared) and self.is_new(declared):
            self._by_kind.setdefault(declared.kind, {})[declared.node] = declared
            key = (declared.kind, declared.node)
            self._rows.put(PATTERNS.name, key, (term, records.encode(declared)))

    def begin(self, woken: Iterable[RunState], term: int) -> None:
        """Record the first activation of each usual task among the runs that have become busy."""
        self._enter(term)
        if not self._by_kind or self._disks.blocking():
            return
        for run in woken:
            first = self._first_calls.get(run.run_id)
            if first and self._is_usual(run, first) and (declared := self._agreed(run, first)):
                commit_advance(self._live, run, self._activation(run, first, declared), None)
        self._live.load.changed.clear()  # these runs are still busy, and are counted already

    def _enter(self, term: int) -> None:
        """Forget the patterns of an earlier term."""
        if term != self._term:
            for kind, by_node in sorted(self._by_kind.items()):
                for node in sorted(by_node):
                    self._rows.put(PATTERNS.name, (kind, node), None)
            self._by_kind.clear()
            self._term = term

    def _counts(self, declared: DeclarePattern) -> bool:
        """True while the process that has declared the pattern is a voter that takes runs."""
        return self._ownership.candidate_process(declared.node) == declared.incarnation

    def _is_usual(self, run: RunState, first: FirstCall) -> bool:
        """True if the run has only its start to handle, and its owner would do that now.

        A queue with a rate counts from a run's first activation, which therefore has to wait until
        the owner is really about to begin.
        """
        queued = self._live.queued.of(run)
        return (
            not (run.position or run.suspicion)
            and run.inbox_last == 1
            and first.level == self._live.level
            and not (queued and queued.reports)
            and not self._handovers.is_planned(run)
        )

    def _agreed(self, run: RunState, first: FirstCall) -> DeclarePattern | None:
        """Return the pattern of the run's owner, if the owner is known to accept the task, and no
        other voter has a different pattern.
        """
        by_node = self._by_kind.get(first.kind, {})
        own = by_node.get(run.owner)
        if own is None or own.pattern.level != first.level or not self._counts(own):
            return None
        if first.only_for not in ("", own.incarnation):
            return None
        for other in by_node.values():
            if other is not own and other.pattern != own.pattern and self._counts(other):
                return None
        return own

    def _activation(self, run: RunState, first: FirstCall, declared: DeclarePattern) -> Advance:
        pattern = declared.pattern
        step = evolve(pattern.step, arguments=first.arguments)
        commands: tuple[Command, ...] = (*pattern.marks, step)
        now_ns = self._live.clock_ns
        return Advance(run.run_id, run.epoch, 0, now_ns, _START, commands, python=declared.python)
