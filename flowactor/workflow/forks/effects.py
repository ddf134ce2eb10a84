"""Lists the steps and messages in a history, and tells which of them a fork keeps or repeats.

``check_repeats`` prevents a fork from repeating an at-most-once step unless the caller asks for it.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from flowactor.errors import InvalidInput
from flowactor.identity import RunId, StepKey, describe_key
from flowactor.machine.commands import (
    CancelStep,
    Command,
    Marks,
    ScheduleStep,
    Send,
)
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.machine.forks.plan import ForkPlan
from flowactor.machine.history import AttemptFailed, HistoryRecord
from flowactor.machine.operations import Advance
from flowactor.workflow.engine.replay import Activated


class RecordedRun(Protocol):
    """The history of a run, such as an ``ExportedHistory``."""

    @property
    def run_id(self) -> RunId: ...
    @property
    def rows(self) -> Sequence[HistoryRecord]: ...
    def activations(self) -> Sequence[Activated]: ...


class RecordedEffect(NamedTuple):
    """A step or a message, with its index among all commands and the position of its activation."""

    number: int
    position: int
    key: StepKey
    command: ScheduleStep | Send

    @property
    def is_step(self) -> bool:
        """False for a message."""
        return isinstance(self.command, ScheduleStep)

    @property
    def is_in_handler(self) -> bool:
        """True if a handler issued it. A fork that receives the message reruns the handler."""
        # A negative number in a path stands for the handler of a signal or an update. Index 1 is
        # skipped, because after a continue-as-new every path begins with (era, -1), where the era
        # is the position at which the run continued. So (-2,) and (7, -1, -2) are handlers, but
        # (7, -1) is the main task.
        path, _, _ = self.key
        return any(number < 0 for number in (*path[:1], *path[2:]))


class ForkPoint(NamedTuple):
    """The point in a history at which a fork begins.

    Attributes:
        position: how many activations it keeps.
        repeats: the fork receives all events of the next activation, even failures and timeouts.
        redo: steps that run again whatever their outcome was.
    """

    position: int
    repeats: bool = False
    redo: tuple[StepKey, ...] = ()

    @property
    def received(self) -> int:
        """The number of the origin's activations whose events the fork receives in full."""
        return self.position + 1 if self.repeats else self.position

    def keeps(self, effect: RecordedEffect) -> bool:
        """True if the fork relies on the origin's call instead of repeating it."""
        return effect.position < self.position and effect.key not in self.redo

    def reaches(self, position: int) -> bool:
        """True if the fork receives the events of this activation of the origin."""
        return position < self.received


_OUTCOME_UNKNOWN: Final = "flowactor.errors.StepOutcomeUnknown"


def issued_in(history: Sequence[Activated]) -> list[tuple[int, Command]]:
    """All commands, each with the position of its activation. Marks are left out, and have no
    number.
    """
    return [
        (position, command)
        for position, activated in enumerate(history)
        for command in activated.commands
        if not isinstance(command, Marks)
    ]


def effects_in(issued: Sequence[tuple[int, Command]]) -> list[RecordedEffect]:
    """The steps and messages among the result of ``issued_in``."""
    return [
        RecordedEffect(number, position, each.key if isinstance(each, Send) else each.step, each)
        for number, (position, each) in enumerate(issued)
        if isinstance(each, Send | ScheduleStep)
    ]


def check_repeats(origin: Sequence[HistoryRecord], plan: ForkPlan, before: str) -> None:
    """Check that the fork repeats only the at-most-once calls that the caller asked to repeat.

    Passing ``before`` asks to repeat the step that it names and all calls after the fork point.

    Raises:
        InvalidInput: the fork would repeat another at-most-once call of its origin.
    """
    # The plan has the history that the fork inherits. A call is ``kept`` if the plan has its
    # command, and ``settled`` if the plan has its outcome or cancellation. A call that is kept but
    # not settled is still pending at the fork point, so it is ``repeated`` as well.
    settled = {event.step for event in plan.events if isinstance(event, StepCompleted | StepEnded)}
    settled |= {command.step for command in plan.commands if isinstance(command, CancelStep)}
    kept = {command.step for command in plan.commands if isinstance(command, ScheduleStep)}
    commands = (each for row in origin if isinstance(row, Advance) for each in row.commands)
    calls = [each for each in commands if isinstance(each, ScheduleStep)]
    repeated = [call for call in calls if call.step not in settled]
    # A step that retries its errors may also be repeated after the last of them.
    last_failures = [row for row in origin if isinstance(row, AttemptFailed) and not row.retry_ns]
    raised = {row.step for row in last_failures if row.failure.error_type != _OUTCOME_UNKNOWN}
    for call in repeated:
        if call.retry.retries_errors and call.step in raised:
            continue
        key = describe_key(call.step)
        is_named = before in (call.name, key, f"{key}#0")
        is_after_chosen_point = bool(before) and call.step not in kept
        is_asked = is_named or is_after_chosen_point
        if call.retry.at_most_once and not is_asked:
            # Suggest this fork's own point, because a later point might skip compensated steps.
            # That is the call itself if it is pending there, and otherwise the first call after it.
            first = call if call.step in kept else next(c for c in repeated if c.step not in kept)
            raise InvalidInput(
                f"the fork would run the at-most-once step {key} again, and the run may have had"
                f" its effect already. If a second run is safe, fork with"
                f" before={_name_of(first, calls)!r}"
            )


def _name_of(call: ScheduleStep, calls: list[ScheduleStep]) -> str:
    """The value of ``before`` for this call. A name alone means the last call of its step."""
    if sum(other.name == call.name for other in calls) == 1:
        return call.name
    path, name, occurrence = call.step
    return f"{describe_key((path, name, 0))}#{occurrence}"
