"""Runs as clients see them, alone and in lists."""

from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import NodeId, RunId
from flowactor.levels import (
    EXPLAINED_WAITS,
    FAILED_MESSAGES,
    FORK_STATUSES,
    INSPECTION,
    KEY_LIMITS,
    MESSAGES,
    QUIETER_REPORTS,
    REPAIR,
    REPEATABLE_CANCELLATIONS,
    RETENTION,
    UPDATES,
    WORKERS,
)
from flowactor.machine.failures import Failure
from flowactor.machine.replies import RunStatus
from flowactor.machine.retention.attributes import Attribute, Filing, decode_attributes, task_name
from flowactor.protocol.calls import (
    CallsView,
)
from flowactor.protocol.family import FamilyView
from flowactor.protocol.repair_views import RepairView
from flowactor.protocol.selection import VersionCount

WAITING_FOR_A_WORKER: Final = "waiting for a worker"
CANCELLING: Final = "cancelling"


@record(232)
@frozen
class StepView:
    """A pending step. ``state`` is ``running``, ``backing off``, ``waiting in a queue``,
    ``waiting for a worker`` or ``cancelling``; ``due_ns`` is the time of the next retry.

    While an attempt waits for a worker or runs on one, ``label`` is the label of the step, and
    ``worker`` is the name of the worker, if it has one. A step that waits in a queue has ``queue``
    and ``queue_key``. A step ``is_recovering`` if it has reported progress since its last failure.
    Only the view of a single run has these five fields.
    """

    key: str
    name: str
    attempt: int
    state: str
    due_ns: int
    last_failure: Failure | None = None
    label: str = since(WORKERS, default="")
    worker: str = since(WORKERS, default="")
    queue: str = since(KEY_LIMITS, default="")
    queue_key: str = since(KEY_LIMITS, default="")
    is_recovering: bool = since(QUIETER_REPORTS, default=False)


@record(233)
@frozen
class RunView:
    """A run. Times are nanoseconds since the epoch, 0 if not reached yet.

    Attributes:
        reason: why the run is parked, cancelled or terminated.
        large: variables whose values do not fit into this answer, with their sizes in bytes. Each
            can be read on its own.
        family: its relations to other runs.
        repair: what delays the run, and where it was forked from.
        filing: its search attributes and its retention.
        replayed, replay_total: history rows, while the run is being replayed.
        failed_messages: how many failed messages a keyed actor has.
        fork_status: the status of the fork that has taken over the workflow id of a run that did
            not complete. If that fork was forked in turn, it is the status of the latest fork.
            It is empty if there is no such fork.
        fork_id, fork_run_id: set if that fork has another workflow id, or has been deleted.
        cancel_requested: the run is open, and is being cancelled. Lists do not show this.
        error_type: the class of the error with which the run has failed, with its module.
        needs_resume: the run is parked, and will not continue by itself once the cause is fixed.
        in_line: what waits in a queue, as the key of a step (empty for the run itself), the id of
            the queue's shard, and the key in the queue. Lists show neither of the last two fields.
    """

    workflow_id: str
    run_id: RunId
    workflow_type: str
    version: int
    status: RunStatus
    owner: NodeId
    # How many owners the run has had. The owner is the node that executes it.
    epoch: int
    # How many activations, or turns of its code, the run has recorded.
    position: int
    started_ns: int
    closed_ns: int
    reason: str
    variables: tuple[tuple[str, Payload], ...] = ()
    steps: tuple[StepView, ...] = ()
    timers: tuple[tuple[str, int], ...] = ()
    # The number of events that wait for the run's code.
    inbox: int = 0
    # Describes a mismatch between the code and the run's history, if one was found.
    diverged: str = ""
    large: tuple[tuple[str, int], ...] = ()
    calls: CallsView = since(UPDATES, default=CallsView())
    family: FamilyView = since(MESSAGES, default=FamilyView())
    repair: RepairView = since(REPAIR, default=RepairView())
    # The run's search attributes and retention.
    filing: Filing | None = since(RETENTION, default=None)
    replayed: int = since(INSPECTION, default=0)
    replay_total: int = since(INSPECTION, default=0)
    failed_messages: int = since(FAILED_MESSAGES, default=0)
    fork_status: str = since(FORK_STATUSES, default="")
    fork_id: str = since(FORK_STATUSES, default="")
    fork_run_id: str = since(FORK_STATUSES, default="")
    cancel_requested: bool = since(REPEATABLE_CANCELLATIONS, default=False)
    error_type: str = since(EXPLAINED_WAITS, default="")
    needs_resume: bool = since(EXPLAINED_WAITS, default=False)
    in_line: tuple[tuple[str, str, str], ...] = since(EXPLAINED_WAITS, default=())

    @property
    def attributes(self) -> dict[str, Attribute]:
        """The attributes by which ``Client.select`` finds the run."""
        return decode_attributes(self.filing.attributes) if self.filing else {}

    @property
    def task(self) -> str:
        """The import path of its task, or an empty string if the run is not a task."""
        return task_name(self.workflow_type, self.filing)

    @property
    def expires_ns(self) -> int:
        """The time at which its retention ends; 0 while it is open, or if it is kept forever."""
        return self.filing.expires_ns if self.filing else 0

    @property
    def paused(self) -> bool:
        """A pause is a flag beside the status."""
        return self.repair.paused


@record(234)
@frozen
class RunPage:
    runs: tuple[RunView, ...]
    total: int


@record(653)
@frozen
class SelectedRuns:
    """A page of ``runs`` with their failing steps, and the ``counts`` of all that match, as (type,
    status, number). Unless ``is_exact``, there are more. A group names the ranges of ``slots`` that
    it has searched.
    """

    runs: tuple[RunView, ...]
    counts: tuple[tuple[str, str, int], ...]
    is_exact: bool
    slots: tuple[tuple[int, int], ...] = ()
    versions: tuple[VersionCount, ...] = ()

    @property
    def total(self) -> int:
        return sum(count for _, _, count in self.counts)
