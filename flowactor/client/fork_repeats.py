"""Keeps a fork from running an at-most-once step again, unless its caller has asked for that."""

from collections.abc import Iterable

from flowactor.errors import InvalidInput
from flowactor.identity import describe_key
from flowactor.machine.commands import CancelStep, ScheduleStep
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.machine.fork_plan import ForkPlan
from flowactor.machine.history import HistoryRecord
from flowactor.machine.operations import Advance

__all__ = ["check_repeats"]


def check_repeats(origin: Iterable[HistoryRecord], plan: ForkPlan, before: str) -> None:
    """``before`` asks to repeat the step that it names, and all calls after the fork point.

    Raises:
        InvalidInput: the fork would repeat another at-most-once call of its origin.
    """
    settled = {event.step for event in plan.events if isinstance(event, StepCompleted | StepEnded)}
    settled |= {command.step for command in plan.commands if isinstance(command, CancelStep)}
    kept = {command.step for command in plan.commands if isinstance(command, ScheduleStep)}
    for call in (each for row in origin if isinstance(row, Advance) for each in row.commands):
        if not isinstance(call, ScheduleStep) or not call.retry.at_most_once:
            continue
        key = describe_key(call.step)
        is_named = before in (call.name, key, f"{key}#0")
        if not (call.step in settled or is_named or (before and call.step not in kept)):
            raise InvalidInput(
                f"the fork would run the at-most-once step {key} again, and the run may have had"
                f" its effect already. If a second run is safe, fork with before={call.name!r}"
                f" (--before {call.name}), or before an earlier step"
            )
