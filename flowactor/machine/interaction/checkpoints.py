"""Stores the checkpoints of steps, so that a later attempt can reuse them. Since level 6.

Each checkpoint is a row of its run's history, so it is exported, moved, truncated and deleted with
that history. The rows of one step form a chain, and this table holds the end of the chain for as
long as the step is pending. Since level 13, an actor keeps it until its message has ended.

A checkpoint travels in the attempt's next ``ReportProgress``, and the call returns once that report
is applied. Only the current attempt's reports are accepted, so a deposed owner stops at its next
call. A separate table would need its own pages in exports and imports, and its own batched
deletion.

**Costs.** The rows stay after their step has ended, and a replay reads and skips them. A fork
is one operation, so it can inherit less than the 16 MiB that a step may record.
"""

from collections.abc import Iterator
from hashlib import blake2b
from typing import Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record
from flowactor.codec.sealing import is_sealed
from flowactor.identity import RunId, StepKey
from flowactor.machine.commands import ScheduleStep
from flowactor.machine.history import Checkpoint
from flowactor.machine.rows.history import HistoryRows
from flowactor.machine.rows.run_records import ResidentTable, RunRecords
from flowactor.machine.rows.tables import pack_key


@record(1391)
@frozen
class LastCheckpoint:
    """The history row of a step's newest checkpoint.

    If a fork has inherited the checkpoint, ``arguments`` is the digest of the step's arguments in
    the original run. The checkpoint applies only to a call with the same arguments. For a run's own
    checkpoint, ``arguments`` is empty.
    """

    row: int
    arguments: Payload


LAST_CHECKPOINTS: Final = ResidentTable[LastCheckpoint]("last_checkpoints")


def digest_of_arguments(call: ScheduleStep) -> bytes:
    """Identifies the arguments for which a fork inherits checkpoints."""
    return blake2b(call.arguments, digest_size=16).digest()


class StepCheckpoints:
    """The checkpoints of a group's pending steps, and those that forks have inherited."""

    def __init__(self, tables: RunRecords, history: HistoryRows) -> None:
        self._last: Final = tables.table(LAST_CHECKPOINTS)
        self._history: Final = history

    def last_row(self, run_id: RunId, call: ScheduleStep) -> int:
        """The history row of the call's newest checkpoint, or 0 if it has none."""
        last = self._last.get(run_id, _key(call.step))
        if last is None:
            return 0
        if not last.arguments or is_sealed(last.arguments) or is_sealed(call.arguments):
            return last.row  # sealed arguments are compared by the owner, which has the keys
        return last.row if last.arguments == digest_of_arguments(call) else 0

    def has_row(self, run_id: RunId, call: ScheduleStep, row: int) -> bool:
        """True if this history row is a checkpoint of the call's step."""
        if not 0 < row <= self.last_row(run_id, call):
            return False
        data = self._history.whole(run_id, row)
        found = None if data is None else records.decode(data)
        return isinstance(found, Checkpoint) and found.step == call.step

    def read(self, run_id: RunId, row: int) -> Checkpoint:
        """A checkpoint in the chain of a pending step."""
        data = self._history.whole(run_id, row)
        assert data is not None, "the history is truncated only when no step is pending"
        checkpoint: Checkpoint = records.decode(data)
        return checkpoint

    def chain(self, run_id: RunId, step: StepKey) -> Iterator[Checkpoint]:
        """The checkpoints of a step, newest first."""
        last = self._last.get(run_id, _key(step))
        row = last.row if last else 0
        while row:
            checkpoint = self.read(run_id, row)
            yield checkpoint
            row = checkpoint.previous

    def added(self, run_id: RunId, checkpoint: Checkpoint, row: int) -> None:
        """Note that ``checkpoint`` was written to this history row."""
        self._last.put(run_id, _key(checkpoint.step), LastCheckpoint(row, checkpoint.arguments))

    def drop(self, run_id: RunId, step: StepKey) -> None:
        """Forget a step that has ended. Its rows stay in the history."""
        if run_id in self._last.by_run:
            self._last.delete(run_id, _key(step))

    def clear(self, run_id: RunId) -> None:
        """Forget the inherited checkpoints of steps that the run has never called."""
        if run_id in self._last.by_run:
            self._last.clear(run_id)


def _key(step: StepKey) -> str:
    return pack_key(step).hex()
