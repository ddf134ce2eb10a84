"""The call that a waiting task will make in its first activation. Since level 13.

The state machine cannot read a task's input, so the node that validates the start describes the
call. ``task_patterns`` uses the description when the task is admitted.
"""

from typing import Final

from flowactor._support.fast_frozen import fast_frozen
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record
from flowactor.machine.rows.run_records import ResidentTable


@record(3140)
@fast_frozen
class FirstCall:
    """The part of a task's first activation that depends on the task's input.

    Attributes:
        kind: a process that can call one task of a kind can call them all, and gives their steps
            the same options.
        arguments: the step's arguments, as the interpreter encodes them at ``level``.
        only_for: the incarnation of the process that has validated the start, if no other process
            is known to accept the task's arguments. Otherwise it is empty.
    """

    kind: str
    arguments: Payload
    level: int
    only_for: str = ""


FIRST_CALLS: Final = ResidentTable[FirstCall]("first_calls")
