"""Converts errors to responses of the type ``application/problem+json`` (RFC 9457)."""

import json
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any, Final

from starlette.responses import Response

from flowactor import errors
from flowactor.codec.cbor import may_have_long_integer
from flowactor.codec.json.api import to_api_json, with_finite_numbers
from flowactor.protocol.refusal_kinds import is_reused_key

PROBLEM_TYPE: Final = "application/problem+json"
JSON_TYPE: Final = "application/json"


class Unauthenticated(errors.Forbidden):
    """The request has no valid token or certificate."""


class MethodNotAllowed(errors.InvalidInput):
    """The path exists, but for another method."""

    def __init__(self, allowed: str) -> None:
        super().__init__(f"this path takes only {allowed} requests")
        self.allowed = allowed


class ParameterConflict(errors.InvalidInput):
    """Each parameter is valid, but they do not fit together."""


class TooLarge(errors.InvalidInput):
    """The body of the request is too large."""


class NotJson(errors.InvalidInput):
    """The request does not declare its body as JSON."""


_STATUSES: Final[Mapping[type, HTTPStatus]] = {
    errors.InvalidInput: HTTPStatus.BAD_REQUEST,
    Unauthenticated: HTTPStatus.UNAUTHORIZED,
    errors.Forbidden: HTTPStatus.FORBIDDEN,
    errors.NotFound: HTTPStatus.NOT_FOUND,
    errors.UnknownWorkflowType: HTTPStatus.NOT_FOUND,
    MethodNotAllowed: HTTPStatus.METHOD_NOT_ALLOWED,
    errors.AlreadyExists: HTTPStatus.CONFLICT,
    errors.AlreadyClosed: HTTPStatus.CONFLICT,
    errors.Refused: HTTPStatus.CONFLICT,
    ParameterConflict: HTTPStatus.CONFLICT,
    TooLarge: HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    NotJson: HTTPStatus.UNSUPPORTED_MEDIA_TYPE,
    errors.Overloaded: HTTPStatus.TOO_MANY_REQUESTS,
    errors.WorldError: HTTPStatus.SERVICE_UNAVAILABLE,
    errors.InternalError: HTTPStatus.INTERNAL_SERVER_ERROR,
    errors.FlowactorError: HTTPStatus.UNPROCESSABLE_ENTITY,
}
"""The nearest base class of an error decides."""


def problem_of(error: errors.FlowactorError) -> dict[str, Any]:
    """The JSON of an error."""
    status = next(_STATUSES[cls] for cls in type(error).__mro__ if cls in _STATUSES)
    if is_reused_key(error):
        status = HTTPStatus.UNPROCESSABLE_ENTITY  # as the IETF's draft for Idempotency-Key says
    return {
        "type": type(error).__name__,
        "title": status.phrase,
        "status": status.value,
        "detail": str(error),
        "outcome_unknown": error.outcome_unknown,
    }


def problem_response(error: errors.FlowactorError) -> Response:
    """The response that reports an error."""
    problem = problem_of(error)
    response = json_response(problem, problem["status"], PROBLEM_TYPE)
    if isinstance(error, Unauthenticated):
        response.headers["www-authenticate"] = "Bearer"
    elif isinstance(error, MethodNotAllowed):
        response.headers["allow"] = error.allowed
    elif isinstance(error, errors.Overloaded):
        response.headers["retry-after"] = "1"
    return response


def json_response(value: Any, status: int = HTTPStatus.OK, media_type: str = JSON_TYPE) -> Response:
    """A response with a JSON body."""
    return Response(json_text(value), status, {"cache-control": "no-store"}, media_type)


def readable_json(data: bytes) -> Any:
    """A payload as a JSON value, or the reason why it has none. The other values of a stream or a
    run are still useful.
    """
    try:
        value = to_api_json(data)
        if may_have_long_integer(data):
            json_text(value)  # raises if the integer has too many digits
    except errors.FlowactorError as error:
        return {"$error": f"{error!s:.300}"}
    return value


def json_text(value: Any) -> str:
    """Standard JSON on one line. It is ASCII, because a message may quote invalid Unicode.

    Raises:
        UnencodableValue: the value has an integer with thousands of digits.
    """
    try:
        return json.dumps(with_finite_numbers(value), separators=(",", ":"))
    except ValueError as error:
        failed = errors.UnencodableValue(f"the result cannot be written as JSON: {error}")
        failed.outcome_unknown = True
        raise failed from None
