"""Chooses the checkpoints that a fork inherits, so that a failed step need not start over."""

from collections.abc import Iterable, Sequence

from attrs import evolve

from flowactor.client.compensations import Compensations
from flowactor.client.fork_effects import ForkPoint
from flowactor.machine.commands import CancelStep, ScheduleStep
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.machine.forks.plan import ForkPlan
from flowactor.machine.history import Arrived, Checkpoint, HistoryRecord
from flowactor.machine.interaction.checkpoints import digest_of_arguments
from flowactor.workflow import Activated


def inherited_checkpoints(
    origin: Sequence[HistoryRecord], history: Sequence[Activated], point: ForkPoint, plan: ForkPlan
) -> tuple[Checkpoint, ...]:
    """The checkpoints of the steps that the origin did not complete and the fork resumes.

    A step starts from scratch if it has completed, if a saga has compensated it, or if it was
    called after the fork point. Checkpoints that the origin inherited for a step that it has not
    called yet are passed on.
    """
    recorded = [row for row in origin if isinstance(row, Checkpoint)]
    if not recorded:
        return ()
    arrived = (row.event for row in origin if isinstance(row, Arrived))
    events = [*arrived, *(event for activated in history for event in activated.events)]
    dropped = Compensations(history).undone()
    dropped.update(event.step for event in events if isinstance(event, StepCompleted))
    dropped.update(event.step for event in plan.events if isinstance(event, StepEnded))
    dropped.update(each.step for each in plan.commands if isinstance(each, CancelStep))
    dropped.update(call.step for call in _calls(history[point.position + point.repeats :]))
    steps = {row.step for row in recorded} - dropped
    digests = {
        each.step: digest_of_arguments(each) for each in _calls(history) if each.step in steps
    }
    inherited = []
    for row in recorded:
        digest = digests.get(row.step, row.arguments)
        if row.step in steps and row.arguments in (b"", digest):
            inherited.append(evolve(row, attempt=0, previous=0, arguments=digest))
    return tuple(inherited)


def _calls(history: Iterable[Activated]) -> list[ScheduleStep]:
    commands = (command for activated in history for command in activated.commands)
    return [command for command in commands if isinstance(command, ScheduleStep)]
