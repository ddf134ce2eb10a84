"""Checks the values and errors that workers send, and converts values to and from JSON.

The functions that take a ``StepCall`` use the node's declaration of the step, so they may call
users' classes. They belong on the workflow side unless ``is_quick`` allows otherwise.
"""

import json
from typing import Any, Final

from attrs import evolve

from flowactor.cluster.protocol.workers import Raised
from flowactor.cluster.user_code.plain_types import has_plain_result
from flowactor.codec import payloads, records
from flowactor.codec.api_json import from_api_json, to_api_json
from flowactor.codec.description_envelope import split_description
from flowactor.codec.descriptions import stored_types
from flowactor.codec.json_numbers import with_plain_floats
from flowactor.codec.payload_context import COMPACT_VALUES, blob_advice
from flowactor.codec.record_layouts import without_later_fields
from flowactor.codec.truncation import shortened
from flowactor.errors import InvalidInput, MalformedDataError
from flowactor.limits import (
    FAILURE_BYTES_MAX,
    LARGE_BYTES_MIN,
    NAME_BYTES_MAX,
    PAYLOAD_BYTES_MAX,
    REQUEST_NUMBER_MAX,
    TEXT_BYTES_MAX,
)
from flowactor.machine.failures import Failure
from flowactor.steps import Outcome
from flowactor.workflow import StepCall, encode_failure

_CAUSES_MAX: Final = 32
"""Twice as many as ``encode_failure`` keeps."""
_LINE_MAX: Final = 10_000_000
"""To show a line of a traceback, a client makes a list of all lines before it."""


def is_quick(call: StepCall, result: bytes | str) -> bool:
    """True if ``checked_result`` takes little time and calls no class of a user."""
    assert call.signature is not None, "a step with a label is declared"
    return len(result) < LARGE_BYTES_MIN and has_plain_result(call.signature, result)


def checked_result(call: StepCall, result: bytes | str, worker: str) -> Outcome:
    """Return the payload of a result, or a failure if it does not match the return annotation."""
    assert call.signature is not None, "a step with a label is declared"
    where = f"result of {call.where} from worker {worker}"
    try:
        hint = call.signature.returns
        if isinstance(result, bytes):
            _check_size(result, PAYLOAD_BYTES_MAX, where)
            untyped, tail = split_description(result)
            if hint is Any and tail and stored_types(tail).root is not None:
                result = untyped  # only the worker's copy of the step has a hint
            payloads.decode_payload(result, hint, where, keeps_type=True)
            return payloads.with_description(result, hint)
        value = from_api_json(payloads.parse_json(result, where), hint, where, "$.result")
        return payloads.encode_payload(value, hint, where, compact=call.run_level >= COMPACT_VALUES)
    except Exception as error:  # noqa: BLE001  # users' classes may raise anything
        return encode_failure(error)


def arguments_as_json(call: StepCall) -> str | Failure:
    """Return a JSON array of all arguments. It includes the defaults, which only the node knows."""
    signature = call.signature
    assert signature is not None, "a step with a label is declared"
    try:
        args, kwargs = signature.decode(call.arguments)
        given = signature.defaults | dict(zip(signature.names, args, strict=False)) | kwargs
        values = [given[name] for name in signature.names]
        data = payloads.encode_arguments(values, signature.hints, signature.where)
        return as_json(data, signature.where, *signature.hints.values())
    except Exception as error:  # noqa: BLE001  # users' classes may raise anything
        return encode_failure(error)


def as_json(payload: bytes, where: str, *hints: Any) -> str:
    """Convert a payload to JSON text, in the form of the HTTP API.

    Raises:
        InvalidInput: JSON cannot express the value, or the text is too large for a message.
    """
    value = to_api_json(payload, *hints, keeps_nan=True)
    try:
        text = json.dumps(value, allow_nan=False, ensure_ascii=False)
    except ValueError:
        raise InvalidInput(
            f"{where}: the worker reads JSON, which has no NaN and no infinite numbers"
        ) from None
    _check_size(text.encode(), 3 * PAYLOAD_BYTES_MAX, f"{where} as JSON")
    return text


def reported_payload(value: bytes | str, size_max: int, where: str) -> bytes:
    """Return the payload of a stream value or of heartbeat details. The node knows no type for
    these.

    Raises:
        InvalidInput: the value cannot be decoded, or is too large.
    """
    if isinstance(value, str):
        parsed = with_plain_floats(payloads.parse_json(value, where))
        value = payloads.encode_exact(parsed, None, where)
    elif len(value) < LARGE_BYTES_MIN:  # decoding a larger one would delay the engine
        payloads.payload_to_json(value)
    _check_size(value, size_max, where)
    return value


def _check_size(data: bytes, size_max: int, where: str) -> None:
    if len(data) > size_max:
        raise InvalidInput(f"{where}: {len(data)} bytes, {size_max} are allowed{blob_advice()}")


def checked_error(error: Raised | Failure, level: int) -> Failure:
    """Return the failure to record in a group at ``level``.

    Raises:
        MalformedDataError: no Python worker could have sent this failure.
    """
    if isinstance(error, Raised):
        error_type = shortened(error.error_type, NAME_BYTES_MAX) or "Error"
        message = shortened(error.message, TEXT_BYTES_MAX)
        return Failure(error_type, message, retryable=error.may_retry)
    if len(records.encode(error)) > 2 * FAILURE_BYTES_MAX:
        raise MalformedDataError(f"an error of more than {2 * FAILURE_BYTES_MAX} bytes")
    return _checked_chain(error, level, 0)


def _checked_chain(failure: Failure, level: int, depth: int) -> Failure:
    times = (failure.retry_after_ns or 0, failure.retry_at_ns)
    if (
        depth > _CAUSES_MAX
        or any(abs(time_ns) > REQUEST_NUMBER_MAX**2 for time_ns in times)
        or any(abs(frame.line) > _LINE_MAX for frame in failure.traceback)
    ):
        raise MalformedDataError("an error with too many causes, or with a number out of range")
    if failure.cause is not None:
        failure = evolve(failure, cause=_checked_chain(failure.cause, level, depth + 1))
    return without_later_fields(failure, level)
