"""The search attributes and the retention period of a run. Since level 4.

An attribute value is encoded as one letter for its type, followed by the value as a string. A
search compares only the string.
"""

import math
import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from typing import Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.old_wording import worded
from flowactor.codec.record_layouts import record
from flowactor.errors import InvalidInput
from flowactor.identity import TASK_TYPE, NodeId
from flowactor.limits import ATTRIBUTE_BYTES_MAX, ATTRIBUTES_MAX, NANOSECONDS, RETENTION_SECONDS_MIN

Attribute = str | int | float | bool | datetime
Attributes = tuple[tuple[str, str], ...]
"""Sorted pairs of name and encoded value. In a change, an empty value removes the attribute."""

_NAME: Final = re.compile(r"[A-Za-z_][A-Za-z0-9_.-]{0,63}")
_DECODERS: Final[Mapping[str, Callable[[str], Attribute]]] = {
    "s": str,
    "i": int,
    "f": float,
    "b": lambda text: text == "true",
    "t": datetime.fromisoformat,
}


@record(700)
@frozen
class Keep:
    """How long a run is kept after it completes, or ends in any other way. 0 means forever."""

    completed_ns: int = 0
    failed_ns: int = 0


@record(701)
@frozen
class Filing:
    """The search attributes and the retention of a run.

    In a start request, a ``keep`` of None selects the app's default retention. The machine sets
    ``expires_ns`` when the run ends.
    """

    attributes: Attributes = ()
    keep: Keep | None = None
    expires_ns: int = 0


@record(702)
@frozen
class DeclareRetention:
    """A node reports its app's default retention, or None if the app does not set one."""

    node: NodeId
    keep: Keep | None


# Workflow code can catch and record the errors below, so reword them only with ``worded``, which
# gives older runs the earlier phrase.


def encode_attributes(given: object, *, may_remove: bool = False) -> Attributes:
    """Encode a user's attributes.

    Raises:
        InvalidInput: a name or value is not allowed, or there are too many.
    """
    if not isinstance(given, Mapping):
        raise InvalidInput(
            f"attributes is {given!r:.80}, {worded('but it must be')} a dict: {{'tenant': 'acme'}}"
        )
    if len(given) > ATTRIBUTES_MAX:
        raise InvalidInput(
            f"there are {len(given)} attributes{worded(', but at most')}"
            f" {ATTRIBUTES_MAX} are allowed"
        )
    encoded = []
    for name, value in given.items():
        if not isinstance(name, str) or not _NAME.fullmatch(name):
            raise InvalidInput(
                f"{name!r:.80} {worded('is not a valid attribute name')}: use up to 64 ASCII"
                " letters, digits, '_', '.' and '-', with a letter first"
            )
        encoded.append((name, "" if value is None and may_remove else _encode(name, value)))
    return tuple(sorted(encoded))


def _encode(name: str, value: object) -> str:
    match value:
        # This must precede ``int``, because a bool is also an int.
        case bool():
            return "btrue" if value else "bfalse"
        case int() if abs(value) < 10**ATTRIBUTE_BYTES_MAX:
            return f"i{int(value)}"
        case float() if math.isfinite(value):
            # Searches compare strings, so -0.0 becomes 0.0, and 2.0 is written like the integer 2.
            return f"f{float(value) + 0.0!r}".removesuffix(".0")
        case datetime() if value.utcoffset() is not None:
            return "t" + value.astimezone(UTC).isoformat().replace("+00:00", "Z")
        case str():
            # A string with lone surrogates does not survive this round trip, and is refused.
            data = value.encode(errors="replace")
            if len(data) <= ATTRIBUTE_BYTES_MAX and data.decode() == value:
                return "s" + data.decode()
        case _:
            pass
    raise InvalidInput(
        f"attribute {name} is {value!r:.80}; it {worded('must be a string')} of up to"
        f" {ATTRIBUTE_BYTES_MAX} bytes of UTF-8, a finite number, a bool, or a datetime with a time"
        " zone"
    )


def decode_attributes(attributes: Attributes) -> dict[str, Attribute]:
    """Return the original values. Datetimes are converted to UTC."""
    return {name: _DECODERS[value[0]](text_of(value)) for name, value in attributes}


def check_attributes(attributes: Attributes) -> None:
    """Raise ``InvalidInput`` unless these are a possible result of ``encode_attributes``."""
    try:
        is_valid = encode_attributes(decode_attributes(attributes)) == attributes
    except (LookupError, TypeError, ValueError, OverflowError):
        is_valid = False
    if not is_valid:
        raise InvalidInput(f"malformed attributes: {attributes!r:.200}")


def check_filing(filing: Filing) -> None:
    """Raise ``InvalidInput`` unless the attributes and retention are valid for a start."""
    check_attributes(filing.attributes)
    keep = filing.keep or Keep()
    for span_ns in (keep.completed_ns, keep.failed_ns):
        if span_ns and span_ns < RETENTION_SECONDS_MIN * NANOSECONDS:
            raise InvalidInput(
                f"a retention is at least {RETENTION_SECONDS_MIN} s, not {span_ns} ns"
            )


def with_attributes(filing: Filing | None, defaults: Attributes) -> Filing | None:
    """Add the attributes that the filing does not have yet."""
    if not defaults:
        return filing
    filing = filing or Filing()
    merged = dict((*defaults, *filing.attributes))
    return evolve(filing, attributes=tuple(sorted(merged.items())))


def task_name(workflow_type: str, filing: Filing | None) -> str:
    """The import path of the task that a run executes. It is empty for all other runs."""
    if workflow_type != TASK_TYPE or filing is None:
        return ""
    return text_of(dict(filing.attributes).get("task", ""))


def text_of(value: str) -> str:
    """An encoded value without its type letter."""
    return value[1:]


def describe_attributes(attributes: Attributes) -> str:
    """Format attributes, or a change to them, for display."""
    return ", ".join(
        f"{name}={text_of(value)}" if value else f"{name} removed" for name, value in attributes
    )
