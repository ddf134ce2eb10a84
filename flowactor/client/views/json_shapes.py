"""Converts records to JSON, with one rule for each kind of field."""

import base64
import enum
import json
from collections.abc import Collection, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from types import MappingProxyType
from typing import Any, Final

import attrs

from flowactor.codec.cbor import may_have_long_integer
from flowactor.codec.json.excerpts import Excerpt
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.limits import NANOSECONDS

Json = dict[str, Any]

_TIME: Final = "_ns"


def time(stamp_ns: int) -> str | None:
    """ISO 8601 in UTC; None for 0, which means that the time is not set."""
    if not stamp_ns:
        return None
    return datetime.fromtimestamp(stamp_ns / NANOSECONDS, UTC).isoformat(timespec="milliseconds")


def payload(data: bytes, excerpt: Excerpt | None = None) -> Any:
    """A payload as a JSON value; None if it is empty. A value that cannot be shown is replaced by
    the reason, because the rest of its page or document is still useful.
    """
    try:
        value = payloads.payload_to_json(data, excerpt) if data else None
        _show_task_arguments(value)
        if may_have_long_integer(data):
            json.dumps(value)  # Python does not print thousands of digits
    except (InvalidInput, ValueError) as error:
        return {"$error": f"{error!s:.300}"}
    return value


def _show_task_arguments(value: Any) -> None:
    """If the value is the input of an ``@app.task``, decode the payload with its arguments."""
    match value:
        case [{"backend": "", "task": str(), "args": [str(encoded)], "enqueued_at": _} as job]:
            with suppress(InvalidInput, ValueError):
                job["args"] = payloads.payload_to_json(base64.b64decode(encoded))


def shape(
    record: Any, renamed: Mapping[str, str] = MappingProxyType({}), without: Collection[str] = ()
) -> Json:
    """Convert a record to an object with one key for each field.

    Times lose their suffix and become ISO 8601 strings, bytes are decoded as payloads, and enums
    become their values.

    Args:
        record: an attrs object.
        renamed: maps fields to keys that differ from the field's name.
        without: fields to omit.
    """
    document = {}
    for field in attrs.fields(type(record)):
        if field.name in without:
            continue
        value = getattr(record, field.name)
        if field.name.endswith(_TIME):
            key = field.name.removesuffix(_TIME)
            value = time(value)
        else:
            key = field.name
            value = _plain(value)
        document[renamed.get(field.name, key)] = value
    return document


def _plain(value: Any) -> Any:
    if isinstance(value, enum.Enum):
        return value.value
    if isinstance(value, bytes):
        return payload(value)
    if isinstance(value, tuple):
        return [_plain(item) for item in value]
    return shape(value) if attrs.has(type(value)) else value
