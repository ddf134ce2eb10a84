"""Reads the checkpoints of a running step from this node's replica, a page at a time."""

from typing import Final

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.errors import InvalidInput, Refused
from flowactor.machine.level import STEP_CHECKPOINTS
from flowactor.machine.state import PendingStep, RunState
from flowactor.steps.reports import CheckpointPage
from flowactor.workflow import Cancelled
from flowactor.workflow.checkpoints import checkpoint_bytes

_PAGE_BYTES: Final = 32 * 1024
"""At most about 200 rows, which take a few milliseconds to read."""


class RecordedCheckpoints:
    """Implements ``Recorded``. An attempt starts with a log entry that follows all accepted reports
    of earlier attempts, so the local replica has all their checkpoints.
    """

    __slots__ = ("_call", "_group", "_run_id")

    def __init__(self, group: ExecutionGroup, run: RunState, pending: PendingStep) -> None:
        self._group: Final = group
        self._run_id: Final = run.run_id
        self._call: Final = pending.command

    def __bool__(self) -> bool:
        return bool(self._group.machine.checkpoints.last_row(self._run_id, self._call))

    def page(self, cursor: int | None) -> CheckpointPage:
        """Read checkpoints, newest first. A cursor is the number of a history row.

        Raises:
            Refused: the group's level is too low for checkpoints.
            Cancelled: the step has ended, or its run has left this group.
            InvalidInput: the cursor is not from an earlier page. It may come from a worker.
        """
        machine = self._group.machine
        if machine.level < STEP_CHECKPOINTS:
            raise Refused(
                f"fa.compute inside a step needs level {STEP_CHECKPOINTS}: upgrade all nodes of the"
                " cluster first, and release the level if it is held"
            )
        run = machine.runs.get(self._run_id)
        if run is None or self._call.step not in run.steps:
            raise Cancelled("the step has ended")
        if cursor and not machine.checkpoints.has_row(self._run_id, self._call, cursor):
            raise InvalidInput(f"{cursor} is not a valid cursor for the checkpoints of this step")
        row = machine.checkpoints.last_row(self._run_id, self._call) if cursor is None else cursor
        values, size = dict[str, bytes](), 0
        while row and size < _PAGE_BYTES:
            checkpoint = machine.checkpoints.read(self._run_id, row)
            values[checkpoint.key], row = checkpoint.value, checkpoint.previous
            size += checkpoint_bytes(checkpoint.key, checkpoint.value)
        return values, row
