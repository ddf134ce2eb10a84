"""Gives the unfinished work of a fork the time limits of the deployed code.

Suppose that an export has failed because its deadline was too short, and the author raises the
deadline. The fork copies the history in which the short one was set, and would fail in the same
way. The same goes for a step or a child that the fork copies and then executes again.

The client cannot know the new limits, because it does not have the code. The node sees them when it
replays the kept history, and writes them into the plan before it proposes the fork. A replay does
not compare these fields, so no replicated rule is involved.
"""

from collections.abc import Sequence
from typing import Final

from attrs import evolve

from flowactor.identity import StepKey
from flowactor.machine.commands import ArmTimer, Command, ScheduleStep, Send
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.machine.forks.plan import ForkPlan
from flowactor.machine.messages.kinds import StartChild


class DeployedLimits:
    """Collects the limits that the code sets while the history of a plan is replayed."""

    def __init__(self, plan: ForkPlan) -> None:
        self._plan: Final = plan
        self._ended: Final = {
            event.step for event in plan.events if isinstance(event, StepCompleted | StepEnded)
        }
        self._again: Final = dict(plan.again)
        self._deadlines: Final = dict(plan.deadlines)
        self._steps: Final[dict[StepKey, ScheduleStep]] = {}
        self._child_timeouts: Final[dict[StepKey, int]] = {}

    def note(self, now_ns: int, commands: Sequence[Command]) -> None:
        """Take the commands that the code has issued in one activation."""
        for command in commands:
            match command:
                case ArmTimer() if command.timer in self._deadlines:
                    self._deadlines[command.timer] = command.due_ns - now_ns
                case ScheduleStep() if command.step not in self._ended:
                    self._steps[command.step] = command
                case Send(message=StartChild() as start) if command.key in self._again:
                    self._child_timeouts[command.key] = start.timeout_ns
                case _:
                    pass

    def applied(self) -> ForkPlan:
        """The plan with the limits that have been noted."""
        kept = (
            evolve(one, commands=tuple(map(self._with_limits, one.commands)))
            for one in self._plan.kept
        )
        return evolve(self._plan, kept=tuple(kept), deadlines=tuple(self._deadlines.items()))

    def _with_limits(self, command: Command) -> Command:
        match command:
            case ScheduleStep() if deployed := self._steps.get(command.step):
                return evolve(
                    command,
                    retry=deployed.retry,
                    start_to_close_ns=deployed.start_to_close_ns,
                    schedule_to_close_ns=deployed.schedule_to_close_ns,
                )
            case Send(message=StartChild() as start) if command.key in self._child_timeouts:
                timeout_ns = self._child_timeouts[command.key]
                return evolve(command, message=evolve(start, timeout_ns=timeout_ns))
            case _:
                return command
