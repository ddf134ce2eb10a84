"""Stops a retry before its first call if the failed run may have undone or replaced some work.

Suppose that a run charges a card, fails to ship, and refunds the charge in an ``except`` block. Its
retry keeps the result of the charge, so it would ship an unpaid order. If the block had only sent
an alert, the same retry would be right. The two histories look alike, so a person has to tell.

The plan of a retry lists a ``Caution`` for each such call. A step that declares ``after_repair``
needs none. The deployed declaration counts, so it can be added after the run has failed.

A retry asks only once. If its first call raises another question, the cautions are added to that
question, and its answer covers them too.
"""

from collections.abc import Sequence
from typing import Final

from flowactor.machine.commands import Command, ScheduleStep, Send
from flowactor.machine.events import CallDecided, Caution
from flowactor.machine.forks.decisions import question_about_start, with_cautions
from flowactor.machine.messages.kinds import AwaitEnd, Wanted
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.engine.retries.call_matching import HasRepairOption
from flowactor.workflow.engine.retries.earlier_calls import UndecidedCall
from flowactor.workflow.guards.program_code import Program

_SHOWN_MAX: Final = 10


def acts(call: ScheduleStep | Send) -> bool:
    """False for a call that has reused a result, only waits, or was sent automatically."""
    if call.earlier is not None and call.earlier.outcome is not None:
        return False
    return isinstance(call, ScheduleStep) or (
        call.wanted is not Wanted.NONE and not isinstance(call.message, AwaitEnd)
    )


class Cautions:
    """The cautions of the retry ``run_id`` that nobody has accepted yet."""

    def __init__(
        self, run_id: str, cautions: Sequence[Caution], definition: WorkflowDefinition
    ) -> None:
        self._run_id: Final = run_id
        self._definition: Final = definition
        self._open = cautions
        self._declared: Final[dict[str, set[str]]] = {}  # by workflow type

    def begin(self, decisions: Sequence[CallDecided], recorded: Sequence[Command] | None) -> None:
        """Prepare for an activation with these decisions. A replay has its ``recorded`` calls."""
        is_answered = any(each.run_id == self._run_id for each in decisions)
        if is_answered or makes_calls(recorded or ()):
            self._open = ()

    def question(self, other: UndecidedCall | None, *, proceeds: bool) -> UndecidedCall | None:
        """The question that the current activation raises, if any.

        Args:
            other: the question that it raises for another reason.
            proceeds: it makes a call, or ends successfully.
        """
        if not (other or proceeds):
            return None
        self._open = [each for each in self._open if not self._is_declared(each)]
        if not self._open:
            return other
        lines = [each.text for each in self._open[:_SHOWN_MAX]]
        if len(self._open) > _SHOWN_MAX:
            lines.append(f"The same goes for {len(self._open) - _SHOWN_MAX} more steps.")
        if other is None:
            text = question_about_start(lines)
            return UndecidedCall(text, text)
        return UndecidedCall(
            with_cautions(str(other), lines), with_cautions(other.without_values, lines)
        )

    def _is_declared(self, caution: Caution) -> bool:
        caller = caution.workflow_type
        if caller not in self._declared:
            listed = [x for x in self._definition.listed.values() if x.name == caller]
            self._declared[caller] = _declared_steps(listed if caller else [self._definition])
        return caution.step in self._declared[caller]


def makes_calls(commands: Sequence[Command]) -> bool:
    """True if these commands execute a step or send a message."""
    return any(map(_is_call, commands))


def _is_call(command: Command) -> bool:
    return isinstance(command, ScheduleStep | Send) and acts(command)


def _declared_steps(definitions: Sequence[WorkflowDefinition]) -> set[str]:
    """The names of the steps with ``after_repair`` to which the code of these workflows refers."""
    programs = (Program(each.cls, each.cls.__mro__) for each in definitions)
    # ``isinstance`` would evaluate lazy objects.
    steps = [x for each in programs for x in each.objects if issubclass(type(x), HasRepairOption)]
    undeclared = {step.name for step in steps if step.after_repair is None}
    return {step.name for step in steps} - undeclared
