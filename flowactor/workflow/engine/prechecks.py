"""Validates updates and promise values against a run's state before they enter the log.

The checks run like queries, under a name that no real query can have. They therefore see committed
state, and are interrupted if they block.

That name is ``PRECHECK``, the empty string. The argument of the query is one of the three records
below, and ``precheck`` computes the answer.
"""

from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec import records
from flowactor.codec.changes.differences import adopting_extras, noting_differences
from flowactor.codec.json.typed_input import typed_input
from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.bytes_kinds import Payload
from flowactor.codec.record_layouts import record
from flowactor.errors import NotFound
from flowactor.workflow.definition import WorkflowDefinition
from flowactor.workflow.engine.run_updates import refusal_of
from flowactor.workflow.engine.scheduler import Scheduler

PRECHECK: Final = ""


@record(558)
@frozen
class CheckUpdate:
    """Asks whether the validator of an update accepts these arguments.

    The answer is empty if it does, and otherwise the encoded ``Failure``.
    """

    name: str
    arguments: Payload


@record(566)
@frozen
class CheckPromise:
    """Asks whether a value has the type that a promise expects. The answer is the encoded value.

    The value is given in ``value`` or, if that is empty, in ``json``.
    """

    key: str
    value: Payload
    json: str


@record(1484)
@frozen
class DescribePromise:
    """Asks for the type that a promise expects. The answer is an encoded ``TypedInput``.

    ``json`` is empty, or a JSON object whose key ``value`` has a value to validate.
    """

    key: str
    json: str


def precheck(
    definition: WorkflowDefinition, scheduler: Scheduler, instance: Any, encoded: bytes
) -> bytes:
    """Answer an encoded check.

    Raises:
        NotFound: the code has no such update or open promise.
        InvalidInput: the value does not have the type of the promise.
    """
    check: CheckUpdate | CheckPromise | DescribePromise = records.decode(encoded)
    if isinstance(check, CheckUpdate):
        handler = definition.update_named(check.name)
        refusal = (
            None if instance is None else refusal_of(scheduler, instance, handler, check.arguments)
        )
        return b"" if refusal is None else records.encode(refusal)
    waiting = scheduler.promises.get(check.key)
    if waiting is None:
        raise NotFound(f"run {scheduler.info.workflow_id!r} does not wait for this promise")
    where = "value of the promise"
    hints = {"value": waiting.type}
    if isinstance(check, DescribePromise):

        def encode(values: dict[str, Any]) -> bytes:
            return payloads.encode_exact(values["value"], waiting.type, where)

        return records.encode(typed_input(hints, {}, check.json, encode))
    if check.value:
        with noting_differences() as differences:
            value = payloads.decode_payload(check.value, waiting.type, where, is_from_caller=True)
        if differences.has_unknown_extras:
            with adopting_extras():
                value = payloads.decode_payload(
                    check.value, waiting.type, where, is_from_caller=True
                )
        if differences.has_ordered_fields or differences.has_unknown_extras:
            return payloads.encode_exact(value, waiting.type, where)
        return check.value
    plain = payloads.parse_json(check.json, where)
    arguments = payloads.payload_from_json([plain], hints, where, required=1)
    (value,) = payloads.decode_arguments(arguments, hints, 1, where)
    return payloads.encode_exact(value, waiting.type, where)
