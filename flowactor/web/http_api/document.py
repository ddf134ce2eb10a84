"""Describes the operations of the HTTP API in an OpenAPI 3.1 document."""

import re
from collections.abc import Iterable, Mapping
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from flowactor.codec.json.schema import Schemas
from flowactor.web.http_api.operations import PROMISE_PATH, Operation
from flowactor.web.http_api.parameters import Parameter
from flowactor.web.http_api.problems import JSON_TYPE, PROBLEM_TYPE
from flowactor.web.http_api.shapes import PREFIX, SHAPES, named
from flowactor.workflow import App

_PROBLEMS: Final[Mapping[int, str]] = {
    400: "The input is invalid. `detail` names the field.",
    401: "The token is missing or unknown.",
    403: "The caller lacks the right, or is a page of another site.",
    404: "There is no such run, handler, promise or queue.",
    409: "The id is taken, the run's state does not allow this, or the parameters conflict.",
    413: "The body is too large.",
    415: "The header Content-Type is not application/json.",
    422: "The workflow's code refused the call or failed, or the Idempotency-Key was used for a"
    " different body.",
    429: "The cluster is overloaded. The call had no effect.",
    503: "The cluster gave no answer in time. See `outcome_unknown`.",
}
_OF_BODIES: Final = (413, 415)
"""The statuses that only an operation with a request body can return."""


def document_of(
    app: App, operations: Iterable[Operation], *, has_tokens: bool, webhooks: bool
) -> dict[str, Any]:
    """The document without its ``servers``, which depend on the request."""
    schemas = Schemas(PREFIX)
    paths = {}
    ids = set[str]()
    for operation in operations:
        described = {"operationId": _new_id(operation, ids)} | _described(operation, schemas)
        is_promise = operation.path == PROMISE_PATH
        if is_promise and webhooks:
            described["security"] = []  # in OpenAPI, this means that no login is needed
        # The braces in "/promises/{token}" mark a path parameter, so they must not be quoted.
        path = operation.path if is_promise else quote(operation.path)
        paths[path] = {operation.method.lower(): described}
    content = {PROBLEM_TYPE: {"schema": named("Problem")}}
    components: dict[str, Any] = {
        "schemas": schemas.definitions | {f"flowactor.{name}": x for name, x in SHAPES.items()},
        "responses": {
            f"Problem{status}": {"description": text, "content": content}
            for status, text in _PROBLEMS.items()
        },
    }
    info = {"title": app.name, "version": str(app.release)}
    document: dict[str, Any] = {"openapi": "3.1.0", "info": info}
    if has_tokens:
        components["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
        document["security"] = [{"token": []}]
    return document | {"paths": paths, "components": components}


def _new_id(operation: Operation, taken: set[str]) -> str:
    """A unique name for a generated client's function, such as ``Order_updates_add``."""
    # Drop the leading "/workflows/" or "/actors/".
    path = operation.path.split("/", 2)[2] if operation.workflow_type else operation.path
    name = re.sub(r"\W+", "_", path, flags=re.ASCII).strip("_")
    while name in taken:
        name += "_"
    taken.add(name)
    return name


def _described(operation: Operation, schemas: Schemas) -> dict[str, Any]:
    summary, _, details = operation.text.strip().partition("\n\n")
    responses: dict[str, Any] = {
        str(HTTPStatus(status).value): {
            "description": meaning,
            "content": {operation.media_type: {"schema": make(schemas)}},
        }
        for status, (meaning, make) in operation.responses.items()
    }
    for status in _PROBLEMS:
        if operation.body or status not in _OF_BODIES:
            responses[str(status)] = {"$ref": f"#/components/responses/Problem{status}"}
    described = {
        "tags": [operation.workflow_type or "runs"],
        "summary": " ".join(summary.split()),
        **({"description": details} if details else {}),
        "parameters": [_parameter(each) for each in operation.parameters],
        "responses": responses,
    }
    if operation.body is not None:
        content = {JSON_TYPE: {"schema": operation.body(schemas)}}
        described["requestBody"] = {"required": True, "content": content}
    return described


def _parameter(parameter: Parameter) -> dict[str, Any]:
    described = {
        "name": parameter.name,
        "in": parameter.location,
        "description": parameter.description,
        "required": parameter.is_required,
    }
    if parameter.json_schema is None:
        return described | {"schema": {**parameter.schema, **parameter.unenforced}}
    return described | {"content": {JSON_TYPE: {"schema": dict(parameter.json_schema)}}}
