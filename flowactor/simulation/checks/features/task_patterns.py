"""Checks that a task's history is the interpreter's (the rule *task_begins_by_pattern*).

A replay is not enough for that, because it accepts other options and other forms of a value.
"""

from collections.abc import Sequence
from contextlib import closing

from flowactor.codec.records import encode
from flowactor.levels import TASK_PATTERNS
from flowactor.machine import Applied, notices
from flowactor.machine.events import RunStarted
from flowactor.simulation.failure import CheckFailed
from flowactor.workflow import Activated, Interpreter, RunInfo, WorkflowDefinition


def count_begun_by_pattern(outcome: Applied) -> int:
    """The number of runs that an entry has both released and given their first activation."""
    released = {each.run_id for each in outcome.notices if isinstance(each, notices.HoldChanged)}
    return sum(
        isinstance(each, notices.Advanced) and not each.advance.position and each.run_id in released
        for each in outcome.notices
    )


def check_task_history(
    definition: WorkflowDefinition, info: RunInfo, past: Sequence[Activated]
) -> None:
    """Give the events of a task to a new interpreter, and compare its commands byte for byte."""
    started = past[0].events[0] if past and definition.kinds else None
    if not isinstance(started, RunStarted) or started.origin or started.level < TASK_PATTERNS:
        return
    with closing(Interpreter(definition, info, strict=True)) as interpreter:
        for recorded in past:
            made = interpreter.activate(recorded.now_ns, recorded.events, recorded.last_turn)
            if list(map(encode, made.commands)) != list(map(encode, recorded.commands)):
                raise CheckFailed(
                    "task_begins_by_pattern",
                    f"task {info.workflow_id!r} has recorded {recorded.commands}, but its"
                    f" interpreter issues {made.commands}",
                )
