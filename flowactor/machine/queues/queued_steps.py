"""Makes the attempts of steps wait in their queue, and reports their progress to it. Since level 8.

The queue's actor may be in another group, so a step talks to it through messages:

1. ``join`` sends "joined", and the step is waiting.
2. The queue grants a slot, and ``admitted`` marks the step as running.
3. ``began`` reports that the body has started, if the queue has asked for that.
4. ``leave`` sends "left", which frees the slot. A step that was still waiting sends "withdrew".

Each attempt joins the queue like a queued run, under the id ``RUN_ID NAME``, and holds a slot until
its outcome is recorded or it is cut off. The events are messages of the step's run, so they arrive
in order and exactly once. The rules that decide when an attempt joins and begins are in
``machine.execution.steps``.

**Why.** A step could be started as a child, but then its retries would not pass the queue. Asking
for admission in the owner would make a waiting step occupy a task, and lose its place in a crash.
"""

from hashlib import blake2b
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import StepKey
from flowactor.limits import QUEUE_PRIORITY_MAX
from flowactor.machine.commands import Send
from flowactor.machine.messages.kinds import TellQueue, Wanted
from flowactor.machine.messages.outbox import GroupOutbox
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.tables import pack_key
from flowactor.machine.start_policy import QueuePlace
from flowactor.machine.state import RunState


@record(1970)
@frozen
class QueuedStep:
    """A pending step that has joined a queue at least once.

    Attributes:
        actor: the id of the queue's shard that handles the step.
        status: ``waiting`` or ``running`` as the queue counts it, or empty between two attempts.
        reports: True if the queue wants to be told when the body begins.
    """

    step: StepKey
    actor: str
    status: str = ""
    reports: bool = False


QUEUED_STEPS: Final = ResidentTable[QueuedStep]("queued_steps")


def name_in_queue(step: StepKey) -> str:
    """Identifies a step within its run. The step's key may be too long for the queue's rows."""
    return blake2b(pack_key(step), digest_size=12).hexdigest()


class QueuedSteps:
    """The queued steps of a group."""

    def __init__(self, records: RunRecords, outbox: GroupOutbox) -> None:
        self._steps: Final = records.table(QUEUED_STEPS)
        self._outbox: Final = outbox

    def of(self, run: RunState, step: StepKey) -> QueuedStep | None:
        return self.named(run, name_in_queue(step))

    def named(self, run: RunState, name: str) -> QueuedStep | None:
        return self._steps.get(run.run_id, name)

    def join(self, run: RunState, queued: QueuedStep, place: QueuePlace, attempt: int) -> None:
        """Let an attempt wait. If it replaces an attempt that a change of the owner has cut off, it
        goes first, because a worker may still be running that body.
        """
        priority = QUEUE_PRIORITY_MAX if queued.status == "running" else place.priority
        self.leave(run, queued.step)
        self._put(run, QueuedStep(queued.step, queued.actor, "waiting"))
        # The attempt's number takes the place of a run's ``ticket``.
        self._tell(run, queued, TellQueue("joined", attempt, place.key, priority))

    def admitted(self, run: RunState, queued: QueuedStep, *, reports: bool) -> None:
        self._put(run, evolve(queued, status="running", reports=reports))

    def has_slot(self, run: RunState, step: StepKey) -> bool:
        """True if the queue counts the step as running."""
        queued = self.of(run, step)
        return queued is not None and queued.status == "running"

    def must_report(self, run: RunState, step: StepKey) -> bool:
        """True if the queue waits to hear that the body of the step has begun."""
        queued = self.of(run, step)
        return queued is not None and queued.reports

    def began(self, run: RunState, step: StepKey) -> None:
        """Tell the queue that the body has begun, if the queue asked for that."""
        if (queued := self.of(run, step)) and queued.reports:
            self._put(run, evolve(queued, reports=False))
            self._tell(run, queued, TellQueue("began"))

    def suspend_key(self, run: RunState, step: StepKey, key: str, delay_ns: int) -> None:
        """Ask the queue to admit nothing with this key for a while."""
        if delay_ns and (queued := self.of(run, step)):
            # This event carries the delay in its field ``ticket``.
            self._tell(run, queued, TellQueue("throttled", delay_ns, key))

    def overstay(self, run: RunState, step: StepKey, attempt: int, stay_ns: int) -> None:
        """Ask the queue to keep the slot for a body that may outlive its attempt."""
        if (queued := self.of(run, step)) and queued.status == "running":
            self._tell(run, queued, TellQueue("overstays", stay_ns, priority=attempt))

    def leave(self, run: RunState, step: StepKey) -> None:
        """Give up the step's slot, or its place among the waiting steps. The queue gets different
        events for the two, because only an attempt that was running counts towards its rate limit.
        """
        if (queued := self.of(run, step)) and queued.status:
            self._put(run, QueuedStep(step, queued.actor))
            self._tell(run, queued, TellQueue("left" if queued.status == "running" else "withdrew"))

    def drop(self, run: RunState, step: StepKey) -> None:
        """Forget a step that has ended."""
        self.leave(run, step)
        self._steps.delete(run.run_id, name_in_queue(step))

    def _put(self, run: RunState, queued: QueuedStep) -> None:
        self._steps.put(run.run_id, name_in_queue(queued.step), queued)

    def _tell(self, run: RunState, queued: QueuedStep, message: TellQueue) -> None:
        name = name_in_queue(queued.step)
        key = ((), f"queue {message.what} {name}", 0)
        send = Send(key, queued.actor, "", evolve(message, step=name), Wanted.NONE)
        self._outbox.send_about_queue(run, send)
