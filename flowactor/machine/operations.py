"""Internal operations, which nodes propose to the Raft log without a client.

They have no reply, and may be committed late or more than once. Each therefore names the state that
it was based on, and is refused if that state has changed by the time it is applied.

For a run, that state is its epoch and its position. For example, if a node proposes an ``Advance``
in epoch 1, but the run is reassigned first, the run is in epoch 2 and the ``Advance`` has no
effect. Other operations name a step's attempt, the leader's term, or a node's incarnation.
"""

from attrs import evolve

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId, RunId, SessionId, StepKey
from flowactor.levels import (
    ANNOUNCED_FIELDS,
    ATTEMPT_REASONS,
    CHECKED_SIGNALS,
    ENDLESS_LOOPS_FAIL,
    KEPT_TASKS,
    OVERSTAYS,
    PARKED_RUNS_RECOVER,
    RECORDED_READINGS,
    SIGNALS_BEFORE_THE_END,
    SOLE_SUSPECTS,
    SUSPECTS,
    TASK_PATTERNS,
)
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import Command, MarkReading, ScheduleStep
from flowactor.machine.events import StepCompleted
from flowactor.machine.failures import Failure
from flowactor.security import Role


@record(40)
@frozen
class OpenSession:
    """Open a client session; idempotent. The first operation of a client.

    ``asked_ns`` is the log time at the node that received the client's request. It identifies a
    delayed duplicate, which must not reopen an expired session: requests that were already applied
    would then be applied again.
    """

    needs = Role.OPERATOR

    session: SessionId
    asked_ns: int | None = None


@record(51)
@fast_frozen
class InboxRef:
    """Consumes the inbox item with this number. The history already contains the item."""

    number: int


Consumed = InboxRef | StepCompleted


@record(52)
@fast_frozen
class Advance:
    """One activation of a run, proposed by its owner.

    Valid only at exactly this epoch and position. ``now_ns`` is the value of ``fa.now()``.
    ``last_turn`` is the turn in which the code received all remaining events (``Interpreter``).
    ``loop_turns`` is set if the code was in an endless loop: the number of turns after which it was
    stopped. The last command then fails the run. ``python`` is the minor version of Python 3 that
    ran the code, or 0 if it is unknown.
    """

    run_id: RunId
    epoch: int
    position: int
    now_ns: int
    consumed: tuple[Consumed, ...]
    commands: tuple[Command, ...]
    last_turn: int | None = since(SIGNALS_BEFORE_THE_END, default=None)
    loop_turns: int = since(ENDLESS_LOOPS_FAIL, default=0)
    python: int = since(RECORDED_READINGS, default=0)


@record(3141)
@frozen
class TaskPattern:
    """The commands of a task's first activation at a level. ``step`` has no arguments."""

    level: int
    marks: tuple[MarkReading, ...]
    step: ScheduleStep


@record(3142)
@frozen
class DeclarePattern:
    """A process reports how its interpreter begins the tasks of a kind. For ``python`` see
    ``Advance``. Since level 13.
    """

    node: NodeId
    incarnation: str
    kind: str
    pattern: TaskPattern
    python: int


@record(734)
@frozen
class KeepResult:
    """Store the result of an attempt whose run cannot consume it yet, because the run is paused or
    needs a decision. Since level 4.
    """

    run_id: RunId
    epoch: int
    result: StepCompleted


@record(2021)
@frozen
class ReturnSlot:
    """The owner will not begin an attempt that a queue has admitted, because the run was paused
    while the attempt waited for a step slot or a worker. Since level 9.
    """

    run_id: RunId
    epoch: int
    step: StepKey
    attempt: int


@record(53)
@frozen
class FailAttempt:
    """An attempt of a step failed. The machine decides between a retry and a permanent failure.

    With ``overstay_ns``, the body is still running after a timeout, and keeps its queue slot for
    at most so long.
    """

    run_id: RunId
    epoch: int
    step: StepKey
    attempt: int
    failure: Failure
    reason: Reason = since(ATTEMPT_REASONS, default=Reason.RAISED)
    overstay_ns: int = since(OVERSTAYS, default=0)


@record(54)
@frozen
class ParkRun:
    """The owner cannot continue this run.

    ``is_mismatch`` says that the owner's code does not match the run's history or state, so a node
    with different code may recover the run. Otherwise an operator must resume it. With
    ``has_not_begun``, the owner has not called the task that a pattern has given an attempt, for
    example because it lacks the key. The next owner then executes the same attempt. With
    ``keeps_slot``, the run only waits for a node with a new field, and must not be overtaken in its
    queue.
    """

    run_id: RunId
    epoch: int
    reason: str
    is_mismatch: bool = since(PARKED_RUNS_RECOVER, default=False)
    has_not_begun: bool = since(TASK_PATTERNS, default=False)
    keeps_slot: bool = since(ANNOUNCED_FIELDS, default=False)


@record(1000)
@frozen
class RecoverRun:
    """A process has replayed a run that was parked by a mismatch at ``epoch``, found no mismatch,
    and asks to become its owner. Since level 6.
    """

    run_id: RunId
    epoch: int
    node: NodeId
    incarnation: str


@record(57)
@frozen
class Suspect:
    """A run whose code was at work when an earlier process of the node died. Since level 2.

    ``step`` is the name of the step, or empty for workflow code. ``weight`` says how
    likely this code killed the process: it is added to the run's suspicion
    (``limits.SUSPICION_MAX``). If the blame ``is_shared`` with other suspects, it cannot park the
    run. ``retrial`` is set for the suspect whose turn began last: see ``Retrial``.
    """

    run_id: RunId
    step: str
    weight: int
    is_shared: bool = since(SOLE_SUSPECTS, default=False)
    retrial: int = since(SOLE_SUSPECTS, default=0)


@record(55)
@frozen
class AnnounceNode:
    """The workflows that a node has registered: sorted (workflow type, version) pairs. Replaces its
    earlier announcement.

    A new ``incarnation`` means that the node was restarted. ``disk`` identifies the data directory
    with which it votes and acknowledges; it never changes for a node. ``suspects`` are the runs
    that may have killed earlier processes of the node. ``signals`` is empty, or has the names of
    the signals that each of the ``workflows`` handles. ``fields`` accompanies it, with the fields
    of the node's classes (``owners.new_fields``).
    """

    node: NodeId
    incarnation: str
    workflows: tuple[tuple[str, int], ...]
    disk: str = ""
    suspects: tuple[Suspect, ...] = since(SUSPECTS, default=())
    signals: tuple[tuple[str, ...], ...] = since(CHECKED_SIGNALS, default=())
    fields: tuple[int, ...] = since(CHECKED_SIGNALS, default=())


@record(56)
@frozen
class ReassignRuns:
    """The leader of ``term`` has not heard from ``node`` for a lease: reassign its runs."""

    node: NodeId
    term: int


@record(88)
@frozen
class DrainNode:
    """A node is about to shut down. Its runs get other owners, and it gets no new ones. Valid for
    this incarnation only; ``draining`` False cancels it.
    """

    node: NodeId
    incarnation: str
    draining: bool = True


@record(2190)
@frozen
class FinishSteps:
    """A node is about to stop or to leave the group. It keeps its runs until it releases them or
    proposes ``DrainNode``, and gets a new one only if no other node can take it. Since level 10.

    With ``hands_over``, the node has stopped waiting for its runs, except for the ``kept`` runs.
    The other runs go to nodes that are not stopping, if there are any.
    """

    node: NodeId
    incarnation: str
    hands_over: bool = since(KEPT_TASKS, default=False)
    kept: tuple[RunId, ...] = since(KEPT_TASKS, default=())


@record(2191)
@frozen
class ReleaseRun:
    """The owner gives a run away between two steps. It is executing no attempt of the run, and will
    begin none in this epoch. Since level 10.
    """

    run_id: RunId
    epoch: int


@record(2793)
@frozen
class DelayMove:
    """The owner needs up to ``wait_ns`` more for the run's attempts, before its slot is frozen for
    a move. ``ReleaseRun`` ends the delay. Since level 13.
    """

    run_id: RunId
    epoch: int
    wait_ns: int


@record(2103)
@frozen
class ReportDisk:
    """A node's disk has only its reserve left, or has more space again. Since level 10."""

    node: NodeId
    is_full: bool


@record(2205)
@frozen
class UnloadRuns:
    """The owner of these runs knows that they only wait, so they can become dormant. Each is named
    by its id, its epoch and the length of its history. Since level 10.
    """

    runs: tuple[tuple[RunId, int, int], ...]


@record(2206)
@frozen
class WakeRuns:
    """A node needs the code of these dormant runs to be replayed. Since level 10."""

    run_ids: tuple[RunId, ...]


@record(2433)
@frozen
class ForgetNodes:
    """These nodes have left permanently, so their reports can be deleted. Since level 12."""

    nodes: tuple[NodeId, ...]


@record(2434)
@frozen
class DeleteDebounces:
    """Delete these idle actors of debounces, if all their runs have ended. Since level 12."""

    workflow_ids: tuple[str, ...]


@record(2330)
@frozen
class ReindexRuns:
    """Update the indexes for some of the runs that became dormant below level 11."""

    count: int


@record(2331)
@frozen
class CheckProgress:
    """How far a round of the background check has come (``dormancy.checks``). Since level 11.

    Attributes:
        code: the workflow type and version.
        processes, move: the incarnations that have this code (all, if none has), and the latest
            move of the group's slots. The round is valid only while these stay the same.
        node: the node that replays the runs, or 0 if none can.
        position: how many slots all rounds have finished. Modulo ``SLOTS``, it is the current slot.
        after: the last run id that was checked in that slot, or empty.
        end: the position at which this round ends.
    """

    code: tuple[str, int]
    processes: tuple[str, ...]
    move: int
    node: NodeId
    position: int
    after: str
    end: int

    @property
    def is_complete(self) -> bool:
        return self.position >= self.end

    def is_ahead_of(self, other: "CheckProgress") -> bool:
        """True if both belong to the same round, and this one has checked more."""
        is_same_round = evolve(self, position=other.position, after=other.after) == other
        return is_same_round and (self.position, self.after) > (other.position, other.after)
