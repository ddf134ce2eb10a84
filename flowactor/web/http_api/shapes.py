"""JSON Schemas for the HTTP API's responses that are the same for every app."""

from collections.abc import Mapping
from typing import Any, Final

from flowactor.codec.json.schema import Schema
from flowactor.machine.replies import RunStatus

PREFIX: Final = "#/components/schemas/"
STRING: Final[Schema] = {"type": "string"}
_INTEGER: Final[Schema] = {"type": "integer"}
_BOOLEAN: Final[Schema] = {"type": "boolean"}
_TIME: Final[Schema] = {"type": ["string", "null"], "format": "date-time"}
_MAP: Final[Schema] = {"type": "object", "additionalProperties": True}


def named(name: str) -> Schema:
    """A reference to a schema in ``SHAPES``.

    The prefix ``flowactor.`` prevents clashes with the app's classes, whose names contain no dot.
    """
    return {"$ref": f"{PREFIX}flowactor.{name}"}


def having(**properties: Any) -> Schema:
    """An object that has at least these properties."""
    return {"type": "object", "properties": properties, "required": list(properties)}


def _list_of(item: Schema) -> Schema:
    return {"type": "array", "items": item}


def _or_null(schema: Schema) -> Schema:
    return {"anyOf": [schema, {"type": "null"}]}


def _status(*statuses: RunStatus) -> Schema:
    return {"type": "string", "enum": [status.value for status in statuses]}


def ended(result: Schema) -> Schema:
    """The schema of a closed run. Its ``result`` is null unless the run has completed."""
    others = (each for each in RunStatus if not each.is_open and each is not RunStatus.COMPLETED)
    common = {"id": STRING, "run_id": STRING, "reason": STRING}
    failure = _or_null(named("Failure"))
    null = {"type": "null"}
    return {
        "anyOf": [
            having(**common, status=_status(RunStatus.COMPLETED), result=result, failure=null),
            having(**common, status=_status(*others), result=null, failure=failure),
        ]
    }


_RUN: Final = {
    "id": STRING,
    "run_id": STRING,
    "type": STRING,
    "version": _INTEGER,
    "status": _status(*RunStatus),
    "started": _TIME,
    "closed": _TIME,
    "reason": STRING,
}
_OPEN: Final = _status(*(status for status in RunStatus if status.is_open))
_STEP: Final = having(step=STRING, name=STRING, attempt=_INTEGER, state=STRING)

SHAPES: Final[Mapping[str, Schema]] = {
    "Problem": having(
        type=STRING | {"description": "The class of the error, such as InvalidInput."},
        title=STRING,
        status=_INTEGER,
        detail=STRING | {"description": "What is wrong, with the path of the field."},
        outcome_unknown=_BOOLEAN | {"description": "The request may have taken effect."},
    ),
    "Failure": having(
        type=STRING,
        message=STRING,
        traceback=STRING,
        cause=_or_null(named("Failure")),
        members=_list_of(named("Failure")),
    ),
    "Started": having(id=STRING, run_id=STRING, version=_INTEGER, created=_BOOLEAN),
    "Open": having(id=STRING, run_id=STRING, status=_OPEN, reason=STRING),
    "Recorded": having(id=STRING),
    "Changed": having(id=STRING, changed=_BOOLEAN),
    "Run": having(**_RUN),
    "RunDetails": having(
        **_RUN,
        variables=_MAP,
        steps=_list_of(_STEP),
        promises=_list_of(having(token=STRING, expects=STRING)),
        streams=_list_of(having(name=STRING, last=_INTEGER, dropped=_INTEGER)),
        paused=_BOOLEAN,
        failure=_or_null(named("Failure")),
    ),
    "Runs": having(runs=_list_of(named("Run")), total=_INTEGER, next=_or_null(STRING)),
}
