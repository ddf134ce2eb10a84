"""The live state of a group: open runs with their pending items, nodes, summaries of runs.

Only the machine changes this state. The mappings of a run are in log order, or in key order after a
restore from rows. Sort them before emitting anything.
"""

import enum
from typing import Final

from attrs import Factory, define, field

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record, since
from flowactor.identity import BUILT_IN_TYPES, NodeId, RunId, Slot, StepKey, TimerKey, slot_of
from flowactor.levels import PARKED_JOBS_STEP_ASIDE
from flowactor.machine.commands import RetryRule, ScheduleStep
from flowactor.machine.events import RunEvent
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus


class StepState(enum.Enum):
    """``RUNNING``: the owner must execute the attempt. ``BACKING_OFF``: a retry is scheduled.
    ``QUEUED``: the next attempt waits for its queue.
    """

    RUNNING = "running"
    BACKING_OFF = "backing off"
    QUEUED = "waiting in a queue"


class Parking(enum.Enum):
    """The reason why a run is parked, which determines how it can continue."""

    NOT = ""
    NO_NODE = "no node"
    """No voter has its code. Continues automatically once a voter announces it."""
    BY_OWNER = "by owner"
    """Its owner could not continue it. Continues only after ``ResumeRun``, unless the run was
    parked by a mismatch below level 6 (``RunState.has_mismatch``).
    """
    MISMATCH = "mismatch"
    """Its owner's code does not match its history. Continues automatically once a node has code
    that does (``RecoverRun``), or after ``ResumeRun``. Since level 6.
    """
    KILLS = "kills"
    """Its workflow code killed processes, so no node runs it, not even to answer queries. Continues
    only after ``ResumeRun``. Since level 2.
    """


_OLD_MISMATCH_REASONS: Final = (
    "\n  recorded: ",
    "the message with `flowactor skip ",
    " is not registered on node ",
)
"""Below level 6, a mismatch parks a run ``BY_OWNER``, with one of these phrases in its reason."""


@record(731)
@frozen
class Hold:
    """The reasons why a run is kept from executing. Several can apply at once.

    - ``paused``: an operator has paused it, and ``note`` is the reason that they gave.
    - ``until_ns``: its start is delayed until this time. 0 means no delay.
    - ``queue``: this queue has not admitted it. Empty if it waits for no queue.
    - ``is_aside``: it has given its queue slot back, and does not want another one yet.

    ``has_new_owner`` is not a reason to wait. It records that an owner was assigned during the
    hold, so the run's steps must begin again when the hold ends.
    """

    paused: bool = False
    note: str = ""
    until_ns: int = 0
    has_new_owner: bool = False
    queue: str = ""
    is_aside: bool = since(PARKED_JOBS_STEP_ASIDE, default=False)

    @property
    def joins_ns(self) -> int:
        """When the run will join its queue by itself, or 0 if it is not going to."""
        return self.until_ns if self.queue and not self.paused else 0

    @property
    def is_in_line(self) -> bool:
        """True if nothing but its queue holds the run."""
        return bool(self.queue) and not (self.paused or self.until_ns or self.is_aside)


@define
class PendingStep:
    """A step without an outcome. ``attempt`` counts the attempts that have started.

    ``due_ns`` is when the machine next has to act on the step, or 0 for never:

    - Backing off: the time of the retry.
    - Queued, but not in its queue yet: the time to join the queue.
    - In its queue: the end of its ``schedule_to_close`` timeout.
    - Running: 0, unless the step is cancelled. Then it is the time at which the run stops waiting
      for the step's body to end.
    """

    command: ScheduleStep
    attempt: int
    state: StepState
    scheduled_ns: int
    due_ns: int = 0
    last_failure: Failure | None = None

    @property
    def rule(self) -> RetryRule:
        return self.command.retry

    @property
    def is_cancelled(self) -> bool:
        """True if the run only waits for the body to end."""
        return self.due_ns > 0 and self.state is StepState.RUNNING

    @property
    def deadline_ns(self) -> int:
        """The log time at which ``schedule_to_close`` ends; 0 means never."""
        limit = self.command.schedule_to_close_ns
        return self.scheduled_ns + limit if limit else 0


@define
class RunState:
    """A run that is open, or has closed since the machine's changes were last taken for storage.

    - ``position`` counts its advances, ``epoch`` its owners, ``inbox_last`` its inbox items and
      ``history_length`` its history rows.
    - ``deadline_ns`` is 0 if it has no timeout, and ``owner`` is 0 if it has no owner.
    - ``floor_ns`` is the log time that it had reached when it was last frozen for a move to another
      group, became dormant or woke. Its time never goes back before that.
    - ``refused_ends`` counts the advances in a row that tried to end the run, but were refused
      because a signal was still waiting. At ``limits.ENDS_REFUSED_MAX``, new signals are turned
      away so that the run can end.
    - ``suspicion`` counts the dead processes that its code may have killed since its last
      activation (see ``limits.SUSPICION_MAX``).
    - ``now_ns`` is the time of its latest activation, or of its start before the first one.
    - ``inbox`` has the waiting events by number, and ``timers`` the due time of each timer.
    - ``parking`` says why it is parked. For ``reason``, ``result`` and ``failure``, see
      ``RunSummary``. ``closed_ns`` is 0 while a workflow is open. A keyed actor never closes, and
      has a ``closed_ns`` while it is deleted.
    - ``slot`` is the hash slot of its workflow id, which determines its group.
    """

    workflow_id: str
    run_id: RunId
    workflow_type: str
    version: int
    input_digest: bytes
    started_ns: int
    now_ns: int
    deadline_ns: int = 0
    status: RunStatus = RunStatus.RUNNING
    parking: Parking = Parking.NOT
    owner: NodeId = NodeId(0)
    epoch: int = 1
    position: int = 0
    cancel_requested: bool = False
    reason: str = ""
    inbox_last: int = 0
    history_length: int = 0
    floor_ns: int = 0
    refused_ends: int = 0
    suspicion: int = 0
    closed_ns: int = 0
    result: bytes | None = None
    failure: Failure | None = None
    inbox: dict[int, RunEvent] = Factory(dict)
    steps: dict[StepKey, PendingStep] = Factory(dict)
    timers: dict[TimerKey, int] = Factory(dict)
    variables: dict[str, bytes] = Factory(dict)
    trace: str | None = field(default=None, eq=False)
    """Caches ``Opened.trace``. Read it with ``LiveState.trace_of``."""
    slot: Slot = field(init=False)

    @slot.default
    def _slot_of_workflow(self) -> Slot:
        return slot_of(self.workflow_id)

    def site_of(self, step_name: str) -> str:
        """The line that has called a pending step of this name, or an empty string."""
        commands = (step.command for step in self.steps.values())
        return min((each.site for each in commands if each.name == step_name), default="")

    @property
    def is_task_in_backoff(self) -> bool:
        """True if the run is a background task, such as a Django task, that waits for a retry."""
        return not self.cancel_requested and any(
            step.command.is_task and step.state is StepState.BACKING_OFF
            for step in self.steps.values()
        )

    @property
    def has_mismatch(self) -> bool:
        """True if the run is parked because its owner's code did not match it."""
        if self.parking is Parking.BY_OWNER:
            return any(phrase in self.reason for phrase in _OLD_MISMATCH_REASONS)
        return self.parking is Parking.MISMATCH

    def summary(self) -> "RunSummary":
        return RunSummary(
            self.workflow_id,
            self.run_id,
            self.workflow_type,
            self.version,
            self.status,
            self.owner,
            self.epoch,
            self.position,
            self.started_ns,
            self.closed_ns,
            self.reason,
            self.input_digest,
            self.result,
            self.failure,
        )


@fast_frozen
class RunSummary:
    """The status of an open or closed run. ``result`` is set if it completed, ``failure`` if it
    failed. ``reason`` explains why it is parked, cancelled, terminated or timed out.
    """

    workflow_id: str
    run_id: RunId
    workflow_type: str
    version: int
    status: RunStatus
    owner: NodeId
    epoch: int
    position: int
    started_ns: int
    closed_ns: int
    reason: str
    input_digest: bytes
    result: bytes | None
    failure: Failure | None


@define
class RegisteredNode:
    """A node as it has announced itself to the group, with its workflows as (type, version).

    ``alive`` is False from the time the node is declared lost until it announces itself again.
    ``owned`` is the number of its open runs. A node that shuts down passes through two stages:

    - First it ``is_finishing`` its steps, and gets only the runs that no other node can take.
    - Then it is ``draining`` instead, and gets no runs at all.

    ``incarnation`` changes with each start of the node, and ``disk`` identifies its data directory.
    ``signals`` has the names that each workflow handles, once the node has announced them.
    """

    node: NodeId
    incarnation: str
    workflows: tuple[tuple[str, int], ...]
    disk: str = ""
    alive: bool = True
    draining: bool = False
    owned: int = 0
    is_finishing: bool = False
    signals: dict[tuple[str, int], tuple[str, ...]] = Factory(dict)

    def has(self, workflow_type: str, version: int) -> bool:
        is_announced = (workflow_type, version) in self.workflows
        return is_announced or BUILT_IN_TYPES.get(workflow_type) == version


@frozen
class VariableState:
    """A stand-alone variable. If it does not exist, ``value`` is None and ``version`` 0."""

    value: bytes | None
    version: int
