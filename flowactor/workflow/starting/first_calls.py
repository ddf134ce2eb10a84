"""Describes the call that a task will make, so that the state machine can schedule its step."""

from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.guard import caller_role
from flowactor.levels import TASK_PATTERNS
from flowactor.limits import PATTERN_VALUE_BYTES_MAX
from flowactor.machine.execution.first_calls import FirstCall
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.steps.hooks import surrounds_runs


def first_call_of(
    definition: WorkflowDefinition, data: bytes, level: int, incarnation: str
) -> FirstCall | None:
    """Return the first call of a run with this validated input, or None if only the interpreter
    can tell it. ``incarnation`` names the calling process.

    The step's arguments must have exactly the interpreter's bytes, because its idempotency key is
    made from them, and a restored cluster may begin the same task in the other way.
    """
    if definition.kinds is None or level < TASK_PATTERNS or len(data) > PATTERN_VALUE_BYTES_MAX:
        return None
    if surrounds_runs(definition.around):
        return None
    signature = definition.run
    with caller_role(is_operator=True):
        args, kwargs = signature.decode(data, strict=True)
    if (kind := definition.kinds.of(*args, **kwargs)) is None:
        return None
    arguments = signature.encode(args, kwargs, level=level, compact=True)
    # Validation imports nothing, so it may have read a member of an enum as a plain value.
    given = without_context(data)
    if arguments != given and signature.encode(args, kwargs, level=level) != given:
        return None
    return FirstCall(kind.name, arguments, level, incarnation if kind.is_local else "")
