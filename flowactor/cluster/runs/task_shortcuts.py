"""Lets the owner of a task execute its step and end its run without an interpreter.

``machine.execution.task_patterns`` explains how a task's first activation is recorded from a
pattern. ``TaskShortcuts`` learns the patterns of this process from its interpreter, and declares
them. For a task that has begun by such a pattern, a ``Shortcut`` then takes the interpreter's
place. It knows only the usual course: the first attempt returns plain data, which ends the run.

For anything else, the run's ``CodeSession`` leaves the shortcut. It opens an interpreter, which
repeats the first activation as a standby would.

There are no patterns for the tasks of workers, or for tasks whose start is recorded because they
must not run twice.
"""

from collections.abc import Mapping
from typing import Final

from attrs import evolve

from flowactor.cluster.group.actor import ExecutionGroup
from flowactor.cluster.user_code import Activate, Activated, Request, Ticket
from flowactor.cluster.user_code.interface import OnAnswer
from flowactor.codec.payloads.context_envelope import context_of
from flowactor.codec.records import encode
from flowactor.codec.sealing import Sealer
from flowactor.errors import UnsealError
from flowactor.identity import NodeId, StepKey
from flowactor.limits import PATTERN_VALUE_BYTES_MAX
from flowactor.machine.commands import CompleteRun, MarkReading, ScheduleStep
from flowactor.machine.entries import encode_kept
from flowactor.machine.events import RunStarted, StepCompleted
from flowactor.machine.execution.call_identities import key_prefix
from flowactor.machine.execution.first_calls import FIRST_CALLS, FirstCall
from flowactor.machine.notices import Advanced
from flowactor.machine.operations import Advance, DeclarePattern, TaskPattern
from flowactor.machine.state import RunState
from flowactor.machine.values.sealed_records import sealed
from flowactor.workflow import StepCall, WorkflowDefinition
from flowactor.workflow.engine import call_sites
from flowactor.workflow.engine.python_versions import PYTHON
from flowactor.workflow.steps.hooks import surrounds_runs

_TAG: Final = b"\xd8\x1b"
"""Begins every object and annotation in a payload. Other data may have these bytes by chance."""


def final_result(request: Activate) -> bytes | None:
    """Return the result with which the interpreter would end a task in this activation, whatever
    classes this node has. None if only the interpreter can tell what happens.
    """
    match request.events:
        case [StepCompleted(result=result)] if request.consumed == request.events:
            is_plain = len(result) <= PATTERN_VALUE_BYTES_MAX and _TAG not in result
            return result if is_plain else None
        case _:
            return None


class Shortcut:
    """The ``RunCode`` of a task in its first attempt. Its only request is the last activation.

    Attributes:
        first: the task's first activation.
        calls: how to execute its step.
    """

    _on_answer: OnAnswer

    def __init__(
        self,
        first: Advanced,
        calls: Mapping[StepKey, StepCall],
        definition: WorkflowDefinition,
        sealer: Sealer,
    ) -> None:
        self.first: Final = first
        self.calls: Final = calls
        self._definition: Final = definition
        self._sealer: Final = sealer

    def open(self, on_answer: OnAnswer) -> "Shortcut":
        """Like ``UserCode.open``."""
        self._on_answer = on_answer
        return self

    def submit(self, ticket: Ticket, request: Request) -> None:
        """End the run with the result of its step."""
        if not isinstance(request, Activate) or (result := final_result(request)) is None:
            raise AssertionError(f"this {type(request).__name__} needs the task's interpreter")
        end = CompleteRun(result, call_sites.of_function(self._definition.run.function))
        run_id, _, epoch, position = ticket
        advance = Advance(
            run_id, epoch, position, request.now_ns, request.consumed, (end,), python=PYTHON
        )
        if self._sealer.is_on:
            advance = sealed(advance, self._sealer)
        self._on_answer(ticket, Activated(advance, encode_kept(advance), {}, False, None))

    def close(self) -> None:
        """Forget the session, so that both can be freed at once."""
        del self._on_answer


class TaskShortcuts:
    """The patterns of this process in one group, with the calls that execute their steps."""

    def __init__(self, group: ExecutionGroup, node: NodeId, incarnation: str) -> None:
        self._group: Final = group
        self._node: Final = node
        self._incarnation: Final = incarnation
        self._calls: Final[dict[str, StepCall]] = {}

    def first_call_of(self, run: RunState) -> FirstCall | None:
        """None unless the run is a task that a pattern may begin."""
        return self._group.machine.records.table(FIRST_CALLS).get(run.run_id)

    def learn(self, run: RunState, definition: WorkflowDefinition, outcome: Activated) -> None:
        """Declare the pattern of a run's first activation, unless the group has it. If the proposal
        is lost, the next task of its kind goes through the interpreter, and repeats it.
        """
        machine = self._group.machine
        first = self.first_call_of(run)
        if first is None or first.level != machine.level or surrounds_runs(definition.around):
            return
        if not (definition.kinds and definition.kinds.is_own(first.kind)):
            return  # the next task of that kind might not fit this code
        *others, step = outcome.advance.commands
        marks = tuple(each for each in others if isinstance(each, MarkReading))
        is_alone = run.inbox_last == 1 and len(marks) == len(others)
        if not (is_alone and isinstance(step, ScheduleStep) and step.retry.is_repeatable):
            return
        call = outcome.calls[step.step]
        if call.on or step.place or step.note or call.arguments != self._opened(first.arguments):
            return
        pattern = TaskPattern(first.level, marks, evolve(step, arguments=b""))
        declared = DeclarePattern(self._node, self._incarnation, first.kind, pattern, PYTHON)
        if machine.task_patterns.is_new(declared):
            self._calls[first.kind] = evolve(call, arguments=b"", context={})
            self._group.propose(encode(declared))

    def shortcut(
        self, first: FirstCall, committed: Advanced, definition: WorkflowDefinition
    ) -> Shortcut | None:
        """Return the shortcut for a task that has begun by a pattern of this process. None if the
        run needs its interpreter.
        """
        call = self._calls.get(first.kind)
        started, step = committed.events[-1], committed.advance.commands[-1]
        if not (call and isinstance(started, RunStarted) and isinstance(step, ScheduleStep)):
            return None
        run_input, arguments = self._opened(started.arguments), self._opened(step.arguments)
        if run_input is None or arguments is None:
            return None
        call = evolve(
            call,
            arguments=arguments,
            context=context_of(run_input),
            key_prefix=key_prefix(committed.run_id, step.step, b"", arguments),
        )
        return Shortcut(committed, {step.step: call}, definition, self._group.sealer)

    def _opened(self, stored: bytes) -> bytes | None:
        """None if this node lacks the key. The interpreter then parks the run."""
        try:
            return self._group.sealer.open(stored)
        except UnsealError:
            return None
