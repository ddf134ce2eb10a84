"""Applies the progress reports of running steps.

Workflow code never sees them, and only checkpoints are part of the history. Otherwise every replay
would read data that it has no use for.

A report is refused unless its step is running, its epoch and attempt are the current ones, and its
number is the next after the attempt's last report (``StepProgress.is_next``). Refusals are normal:
the owner proposes a report again until it is applied, and a deposed owner does not know yet that it
has lost the run. So nothing is logged, and only the notice ``OperationRefused`` records it. The
body notices when its attempt is cancelled.
"""

from itertools import groupby
from operator import itemgetter
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record, since
from flowactor.identity import RunId, StepKey
from flowactor.levels import ATTEMPT_REASONS, DELTAS, KEY_LIMITS, STEP_CHECKPOINTS, STEP_HOLDERS
from flowactor.machine.interaction.streams import Streams
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.tables import pack_key
from flowactor.machine.state import PendingStep, RunState, StepState


@record(580)
@frozen
class ReportProgress:
    """A report of a running attempt. Reports are numbered from 1, and accepted only in order.

    Attributes:
        details: the payload of the latest heartbeat; empty if there is no new one.
        values: (stream, payload), in the order in which they were sent.
        checkpoints: (key, payload) of the calls of ``fa.compute`` that have ended.
        holder: identifies the worker that runs the attempt; empty if that is not news.
        bases: for each checkpoint, where the history has the rest of its payload
            as byte ranges ``(row, start, size)``. Empty if all payloads are whole.
        has_begun: the body has begun, and its queue waits to hear that.
    """

    run_id: RunId
    epoch: int
    step: StepKey
    attempt: int
    number: int
    details: Payload
    values: tuple[tuple[str, Payload], ...]
    checkpoints: tuple[tuple[str, Payload], ...] = since(STEP_CHECKPOINTS, default=())
    holder: str = since(STEP_HOLDERS, default="")
    bases: tuple[tuple[tuple[int, int, int], ...], ...] = since(DELTAS, default=())
    has_begun: bool = since(KEY_LIMITS, default=False)


@record(581)
@frozen
class Progress:
    """The latest report of a step, with the latest details and holder of any of its attempts.

    ``attempt`` and ``number`` identify the report, and are 0 before the first one. ``reported_ns``
    is the log time at which the step's body last reported, or 0 if it never has. ``lost_commits``
    counts the attempts that have ended with that reason. A single attempt ``awaits_adoption`` if it
    has lost its owner while a worker had its body.
    """

    attempt: int = 0
    number: int = 0
    details: Payload = b""
    reported_ns: int = 0
    holder: str = since(STEP_HOLDERS, default="")
    lost_commits: int = since(ATTEMPT_REASONS, default=0)
    awaits_adoption: bool = since(ATTEMPT_REASONS, default=False)


_NONE: Final = Progress()

STEP_PROGRESS: Final = ResidentTable[Progress]("step_progress", order=27)


class StepProgress:
    """The progress of a group's pending steps."""

    def __init__(self, records: RunRecords, streams: Streams) -> None:
        self._tally: Final = records.tally
        self._table: Final = records.table(STEP_PROGRESS)
        self._streams: Final = streams

    def of(self, run_id: RunId, step: StepKey) -> Progress:
        """The latest progress of a step."""
        by_step = self._table.by_run.get(run_id)
        return _NONE if by_step is None else by_step.get(_key(step), _NONE)

    def has_started(self, run_id: RunId, step: PendingStep) -> bool:
        """True if a step that is not repeatable has the report that it makes before its body
        starts. If it can have several attempts, only the current one counts.
        """
        last = self.of(run_id, step.command.step)
        if step.rule.retries_errors or step.rule.is_single:
            return last.attempt == step.attempt or last.awaits_adoption
        return last is not _NONE

    def note_lost_commit(self, run_id: RunId, step: StepKey) -> None:
        """Count an attempt that has ended with ``Reason.COMMIT_LOST``."""
        last = self.of(run_id, step)
        self._table.put(run_id, _key(step), evolve(last, lost_commits=last.lost_commits + 1))

    def await_adoption(self, run_id: RunId, step: StepKey) -> None:
        """Let later attempts only adopt the body that has started, and never start another."""
        self._table.put(run_id, _key(step), evolve(self.of(run_id, step), awaits_adoption=True))

    def is_next(self, run: RunState, report: ReportProgress) -> bool:
        """False if the report is a duplicate, or its attempt is no longer current."""
        step = run.steps.get(report.step)
        last = self.of(run.run_id, report.step)
        if step is None or step.state is not StepState.RUNNING:
            return False
        expected = last.number + 1 if last.attempt == step.attempt else 1
        return (report.epoch, report.attempt, report.number) == (run.epoch, step.attempt, expected)

    def apply(self, report: ReportProgress, now_ns: int) -> None:
        """Record the next report of an attempt."""
        last = self.of(report.run_id, report.step)
        details = report.details or last.details
        holder = report.holder or last.holder
        # A report that only names the worker, or only says that the body has begun, is not a
        # heartbeat. So it leaves the time of the last report unchanged.
        is_announcement = report.holder or report.has_begun
        is_from_body = report.details or report.values or not is_announcement
        reported_ns = now_ns if is_from_body else last.reported_ns
        progress = Progress(
            report.attempt,
            report.number,
            details,
            reported_ns,
            holder,
            last.lost_commits,
            last.awaits_adoption,
        )
        self._table.put(report.run_id, _key(report.step), progress)
        # A counter for the metrics. Its key is a tuple, hence the comma.
        self._tally["step_heartbeats",] += bool(report.details)
        for name, values in groupby(report.values, itemgetter(0)):
            self._streams.append(report.run_id, name, (payload for _, payload in values))

    def drop(self, run_id: RunId, step: StepKey) -> None:
        """Forget a step that has ended."""
        if run_id in self._table.by_run:
            self._table.delete(run_id, _key(step))


def _key(step: StepKey) -> str:
    return pack_key(step).hex()
