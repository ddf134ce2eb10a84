"""Proposes what the step bodies of one run report. Each attempt has one report under way, and what
comes meanwhile makes up the next one.
"""

from collections.abc import Callable
from typing import Final

from attrs import define, field

from flowactor.actors import Promise
from flowactor.cluster.runs.pending_proposals import PendingProposals
from flowactor.cluster.runs.steps import DueAttempt, StepRunner
from flowactor.codec.records import encode
from flowactor.identity import StepKey
from flowactor.machine.state import RunState
from flowactor.machine.step_progress import ReportProgress, StepProgress
from flowactor.steps import Outcome
from flowactor.steps.reports import AttemptReports
from flowactor.workflow import StepCall

__all__ = ["StepReports"]


@define
class _Reporting:
    """An attempt that has reported something. ``number`` counts its proposed reports."""

    step: StepKey
    attempt: int
    number: int = 0
    recorded: Promise[None] = field(factory=Promise)


class StepReports:
    """The part of a run's actor that executes attempts together with their reports."""

    __slots__ = ("_active", "_proposals", "_runner")

    def __init__(self, runner: StepRunner, proposals: PendingProposals) -> None:
        self._runner: Final = runner
        self._proposals: Final = proposals
        self._active: Final[dict[AttemptReports, _Reporting]] = {}

    @property
    def has_news(self) -> bool:
        """True if a report waits for its time."""
        return bool(self._active) and any(reports.has_news for reports in self._active)

    @property
    def has_outcomes(self) -> bool:
        """True if a body has ended, and its outcome waits for its reports."""
        return any(reports.is_over for reports in self._active)

    async def execute(
        self,
        call: StepCall,
        attempt: tuple[StepKey, int],
        due: Callable[[], DueAttempt | None],
        wake: Callable[[], None],
    ) -> Outcome | None:
        """Like ``StepRunner.execute``. Returns when all that the body has sent is recorded.
        ``wake`` makes the actor call ``propose``.
        """

        def on_news(reports: AttemptReports) -> None:
            if not reports.is_over:
                self._active.setdefault(reports, _Reporting(*attempt))
                wake()

        reports = AttemptReports(on_news, is_plain=call.is_plain)
        try:
            outcome = await self._runner.execute(call, due, reports)
            reports.is_over = True
            if isinstance(outcome, bytes):
                reports.drop_details()
            if reports.has_news or reports in self._proposals:
                reporting = self._active.setdefault(reports, _Reporting(*attempt))
                wake()
                await reporting.recorded.wait()
        finally:
            reports.is_over = True
            if self._active.pop(reports, None):
                self._proposals.settle(reports)
        return outcome

    def propose(self, run: RunState, progress: StepProgress) -> None:
        """Propose the next report of each attempt whose last one is applied."""
        for reports, sent in self._active.items():
            last = progress.of(run.run_id, sent.step)
            if sent.number and (last.attempt, last.number) != (sent.attempt, sent.number):
                continue
            self._proposals.settle(reports)
            details, values = reports.take()
            if details or values:
                sent.number += 1
                place = (run.run_id, run.epoch, sent.step, sent.attempt, sent.number)
                self._proposals.add(reports, encode(ReportProgress(*place, details, values)))
            elif reports.is_over and not sent.recorded.done:
                sent.recorded.set(None)
