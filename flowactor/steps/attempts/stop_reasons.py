"""Tells a body why it is being stopped."""

from typing import Literal, cast

from flowactor._support.lazy_classes import frozen
from flowactor.machine.attempts.reasons import Reason
from flowactor.steps.attempts.endings import runs_again
from flowactor.workflow import step_info

_Label = Literal["cancelled", "timed_out", "stopped", "owner_lost"]


@frozen
class StepStop:
    """Why an attempt of a step is being stopped. See ``fa.stop_reason``.

    Attributes:
        reason: ``"cancelled"`` if its run no longer wants the result, ``"timed_out"`` if it has
            exceeded a time limit, ``"stopped"`` if its node or worker is stopping, and
            ``"owner_lost"`` if the run has moved, is parked, or cannot be reached.
        runs_again: True if another attempt follows, unless the run is cancelled or a deadline
            passes first.
    """

    reason: Literal["cancelled", "timed_out", "stopped", "owner_lost"]
    runs_again: bool


def stop_reason() -> StepStop | None:
    """Return why the current step is being stopped, or None if it is not.

    Call this when an async step is cancelled, before you clean up anything that its next attempt
    needs. A plain step can call it at any time, and return early.

    A step with ``process=True`` is killed without notice, and a step on an executor always gets
    None.

    Raises:
        WorkflowMisuse: the caller is not a step.
    """
    info = step_info()
    reason = info.stop.reason
    if reason is None and info.stop.is_overdue is not None and info.stop.is_overdue():
        reason = Reason.TIMED_OUT
    if reason is None and info.stop.is_host_ending is not None and info.stop.is_host_ending():
        reason = Reason.STOPPED
    if reason is None:
        return None
    is_final = reason is Reason.TIMED_OUT and info.stop.has_deadline_first
    return StepStop(cast("_Label", reason.label), not is_final and runs_again(info, reason))
