"""Starts a body that must not be repeated only after the log has recorded that it starts.

The record is the first report of the attempt, an empty ``ReportProgress``. It is proposed when the
attempt has its slots, and its thread or process if it needs one (``steps.attempts.gate``). So a
step that was still waiting survives a change of its owner. An owner that has lost the run cannot
commit the record, and therefore never starts the body. Once the record is committed, only the actor
that proposed it may start the body, and only once.

A step that can have several attempts has such a record for each of them.

**Why.** Some effects must never happen twice, and have no idempotency key. An error such as a
broken connection does not prove that nothing happened. Treating every scheduled step as started
would save the commit, but a restart would then fail steps that were only waiting.

**Costs.** Each such step takes one more commit. If a node dies between the record and the body, the
outcome is reported as unknown although nothing happened.
"""

from collections.abc import Awaitable, Callable
from typing import Final

from flowactor.cluster.runs.pending_proposals import PendingProposals
from flowactor.codec.records import encode
from flowactor.concurrency import Promise
from flowactor.identity import StepKey
from flowactor.machine.interaction.heartbeats import ReportProgress, StepProgress
from flowactor.machine.state import PendingStep, RunState
from flowactor.steps.attempts.gate import StartGate


class StartRecords:
    """The records that one run's actor has proposed, until their bodies start."""

    __slots__ = ("_proposals", "_unused")

    def __init__(self, proposals: PendingProposals) -> None:
        self._proposals: Final = proposals
        # The steps whose start this actor has proposed, but whose body it has not started. Each
        # promise is set when the record is committed.
        self._unused: Final[dict[StepKey, Promise[None]]] = {}

    @property
    def is_recording(self) -> bool:
        """True while a record is on its way. No other owner could start that body."""
        return any(recorded in self._proposals for recorded in self._unused.values())

    async def record(
        self, run: RunState, step: PendingStep, progress: StepProgress, holder: str = ""
    ) -> None:
        """Return when the log has a record of the step's start, from this actor or another.

        ``holder`` identifies the worker from which a new owner may adopt the body.
        """
        key = step.command.step
        if progress.has_started(run.run_id, step):
            return
        recorded = self._unused[key] = Promise()
        # This is report number 1, with no heartbeat and no stream values.
        report = ReportProgress(run.run_id, run.epoch, key, step.attempt, 1, b"", (), holder=holder)
        self._proposals.add(recorded, encode(report))
        try:
            await recorded.wait()
        finally:
            self._proposals.settle(recorded)

    async def open_when_asked(
        self, gate: StartGate, step: StepKey, record: Callable[[], Awaitable[None]]
    ) -> None:
        """Call ``record`` when the runner is ready for the body, and then let it begin."""
        await gate.asked.wait()
        await record()
        if self.use(step):
            gate.opened.set(None)

    def use(self, step: StepKey) -> bool:
        """After ``record``: return True if the caller may start the body. True only once."""
        return self._unused.pop(step, None) is not None

    def follow(self, run: RunState, progress: StepProgress) -> None:
        """Wake the attempts whose record is committed, and forget steps that have ended."""
        for step, recorded in list(self._unused.items()):
            if step not in run.steps:
                del self._unused[step]
            elif not recorded.done and progress.has_started(run.run_id, run.steps[step]):
                recorded.set(None)
