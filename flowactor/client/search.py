"""Parses and validates the criteria by which users search for runs.

``parse_terms`` converts a search string, such as ``type=ProcessOrder status=failed since=2h``, to
the arguments of ``Client.select``. ``type_names``, ``status_names`` and ``moment_ns`` convert those
arguments to the fields of a request.
"""

import re
import shlex
from collections.abc import Collection
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from typing import Any, Final

from attrs import evolve

from flowactor._support.durations import parse_duration
from flowactor.client.calls.typed import workflow_name
from flowactor.client.ranges import Range
from flowactor.errors import InvalidInput
from flowactor.limits import REQUEST_NUMBER_MAX
from flowactor.machine.replies import RunStatus
from flowactor.protocol.selection import OPERATORS
from flowactor.workflow.functions import WorkflowType
from flowactor.workflow.starting.schedules import first_moment, last_moment

Types = str | WorkflowType | Collection[str | WorkflowType] | None
Statuses = RunStatus | str | Collection[RunStatus | str] | None

_EPOCH: Final = datetime.fromtimestamp(0, UTC)
_MOMENTS: Final = {
    "since": "started_since",
    "before": "started_before",
    "closed_since": "closed_since",
    "closed_before": "closed_before",
}
"""The terms that take a time, each with its parameter of ``Client.select``."""
_FLAGS: Final = ("failing", "paused")
_MARKED: Final = {
    f"@{name}": name
    for name in (
        "parent",
        "error_type",
        "repaired",
        "unresolved",
        "waiting_in",
        "running_in",
        "key",
    )
}
"""New criteria begin with ``@``, because a plain name already searches for an attribute."""
_NAMES: Final = ("type", "status", "version", "id_prefix", "queue", *_FLAGS, *_MOMENTS, *_MARKED)
"""The built-in criteria. Any other name is an attribute."""
_ATTRIBUTE: Final = "attr."
"""The prefix for an attribute that has the name of a built-in criterion: ``attr.status=paid``."""
_STATUSES: Final = {
    "open": [status.value for status in RunStatus if status.is_open],
    "closed": [status.value for status in RunStatus if not status.is_open],
}
_WRITTEN: Final = re.compile(r"""(?:[^ \t\r\n"'\\]|\\.|"(?:[^"\\]|\\.)*"|'[^']*')+""", re.DOTALL)
"""A term with its quotes, which ``shlex`` removes."""
_NUMBER: Final = re.compile(r"[-+]?([0-9]+(\.[0-9]*)?|\.[0-9]+)([eE][-+]?[0-9]+)?")
_MISTAKEN: Final = re.compile(
    r"(now|today|yesterday|tomorrow)([-+(].*)?|true|false|none|null|nan|inf", re.IGNORECASE
)
"""Words that are refused as unquoted bounds, because the user probably did not mean a string."""


class QueueTerm(str):
    """The value of ``queue=NAME``: a queue if one has that name, and otherwise an attribute."""

    __slots__ = ()


def parse_terms(text: str, now: datetime) -> dict[str, Any]:
    """Parse a search into the arguments of ``Client.select``. Quoting works as in a shell.

    Raises:
        InvalidInput: a term is malformed, or a name occurs twice.
    """
    try:
        terms = shlex.split(text)
    except ValueError as error:
        raise InvalidInput(f"the search {text!r:.200} is malformed: {error}") from None
    options: dict[str, Any] = {}
    attributes: dict[str, Any] = {}
    for term, written in zip(terms, _WRITTEN.findall(text), strict=True):
        name, operator, value = _split(term)
        into = options if name in _NAMES else attributes
        key = (_MOMENTS | _MARKED).get(name, name.removeprefix(_ATTRIBUTE))
        # A name may be repeated only to give a range its other bound: amount>=100 amount<500.
        if key in into and (operator == "=" or not isinstance(into[key], Range)):
            raise InvalidInput(f"{name} occurs twice; type and status take a list: status=a,b")
        if operator == "=":
            into[key] = _value(name, value, now)
        else:
            # A quote directly after the operator keeps a bound such as '100' from becoming a
            # number.
            is_quoted = re.match(r"[^<>]*[<>]=?['\"].", written) is not None
            bound = _bound(term, operator, value, is_quoted, now)
            into[key] = _narrowed(into.get(key), term, operator, bound)
    return options | ({"attributes": attributes} if attributes else {})


def _split(term: str) -> tuple[str, str, str]:
    """Split a term into its name, operator and value."""
    found = re.fullmatch(r"([^=<>!]+)(=|[<>]=?)(.*)", term, re.DOTALL)
    name, operator, value = found.groups() if found else ("", "", "")
    if name == "queue" and not value:  # only the attribute can be empty
        name = _ATTRIBUTE + name
    is_unknown = not name or (name.startswith("@") and name not in _MARKED)
    lacks_value = name in _NAMES and not value and name != "@key"  # a queue key may be empty
    if is_unknown or lacks_value:
        raise InvalidInput(
            f"{term!r:.80} is not a valid search term: write NAME=VALUE, where NAME is an"
            f" attribute or one of: {', '.join(_NAMES)}. Attributes also take <, <=, > and >=,"
            " without spaces"
        )
    if name in _NAMES and operator != "=":
        raise InvalidInput(
            f"{term!r:.80}: only attributes have ranges. Write {name}=VALUE, or"
            f" {_ATTRIBUTE}{_MARKED.get(name, name)}{operator}VALUE for an attribute of this name"
        )
    return name, operator, value


def _bound(
    term: str, operator: str, text: str, is_quoted: bool, now: datetime
) -> str | float | datetime:
    """Parse a bound. A mistyped number or time must not be compared as a string."""
    with suppress(InvalidInput, ValueError, OverflowError):
        if re.match(r"[0-9]{4}-[0-9]{2}-[0-9]{2}", text):
            # A date means the whole day: <= includes all of it, and > begins after its end.
            edge = last_moment if operator in ("<=", ">") else first_moment
            return edge(parse_day_or_time(text), UTC).astimezone(UTC)
        if not is_quoted and _NUMBER.fullmatch(text):
            return int(text) if text.lstrip("+-").isdecimal() else float(text)
        if not is_quoted and (relative := re.fullmatch(r"now(?:([-+])(.*))?", text)):
            sign, offset = relative.groups()
            span = parse_duration(offset if sign else "0s")
            if span is not None:
                return now - span if sign == "-" else now + span
    if is_quoted or (text[:1].isalpha() and not _MISTAKEN.fullmatch(text)):
        return text
    raise InvalidInput(
        f"{term!r:.80} does not have a valid bound: write a number, a time such as"
        " 2026-03-01T14:00 or now-2h, or a string in quotes"
    )


def _narrowed(before: Range | None, term: str, operator: str, bound: Any) -> Range:
    """Add a bound to the range that an earlier term may have begun."""
    (field,) = (name for name, each in OPERATORS.items() if each == operator)
    if before is None:
        return Range(**{field: bound})
    if getattr(before, field) is not None:
        raise InvalidInput(f"{term!r:.80}: the attribute already has this bound")
    try:
        return evolve(before, **{field: bound})
    except InvalidInput as error:
        raise InvalidInput(f"{term!r:.80}: {error}") from None


def term_of(name: str, text: str) -> str:
    """The term that finds runs by this attribute."""
    is_taken = name in _NAMES or name.startswith(_ATTRIBUTE)
    return f"{_ATTRIBUTE if is_taken else ''}{name}={shlex.quote(text)}"


def _value(name: str, text: str, now: datetime) -> object:
    if name in _MOMENTS:
        return _moment(name, text, now)
    if name == "queue":
        return QueueTerm(text)
    if name == "type":
        return text.split(",")
    if name == "status":
        return [status for word in text.split(",") for status in _STATUSES.get(word, [word])]
    if name == "version":
        if not re.fullmatch(r"[1-9][0-9]{0,17}", text):
            raise InvalidInput(f"version={text:.80}: it must be a positive integer")
        return int(text)
    if name in ("@repaired", "@unresolved"):
        if text not in ("true", "false"):
            raise InvalidInput(f"{name}={text:.80}: write {name}=true or {name}=false")
        return text == "true"
    if name in _FLAGS:
        if text != "true":
            raise InvalidInput(f"{name}={text:.80}: write {name}=true, or leave it out")
        return True
    return text


def _moment(name: str, text: str, now: datetime) -> datetime:
    try:
        age = parse_duration(text)
        return parse_time(text) if age is None else now - age
    except (InvalidInput, ValueError, OverflowError):
        raise InvalidInput(
            f"{name}={text:.80}: write an age such as 15m, 2h or 7d, or a time such as"
            " 2026-03-01T14:00 (UTC unless it has an offset)"
        ) from None


def type_names(given: Types) -> tuple[str, ...]:
    """The names of one workflow type or several."""
    return tuple(map(workflow_name, _several("type", given)))


def parent_id(given: object) -> str:
    """The workflow id of a parent, or an empty string for None."""
    return "" if given is None else _not_empty("parent", given, "a workflow id")


def error_name(given: object) -> str:
    """The name of an exception class as failures record it, or an empty string for None."""
    if isinstance(given, type) and issubclass(given, BaseException):
        return f"{given.__module__}.{given.__qualname__}"
    wanted = "an exception class or its name"
    return "" if given is None else _not_empty("error_type", given, wanted)


def _not_empty(name: str, given: object, wanted: str) -> str:
    if not isinstance(given, str) or not given:  # an empty string would select all runs
        raise InvalidInput(f"{name} is {given!r:.80}, but it must be {wanted}")
    return str(given)


def status_names(given: Statuses) -> tuple[str, ...]:
    """The names of one status or several. The node checks them."""
    several = _several("status", given)
    return tuple(each.value if isinstance(each, RunStatus) else str(each) for each in several)


def _several(name: str, given: object) -> tuple[Any, ...]:
    if given is None:
        return ()
    if isinstance(given, str) or not isinstance(given, Collection):
        return (given,)
    if not given:  # it would select all runs, which may then be terminated
        raise InvalidInput(f"{name} is empty: name at least one, or leave it out to select all")
    return tuple(given)


def parse_time(text: str) -> datetime:
    """Parse an ISO 8601 time. A time without a zone is taken as UTC.

    Raises:
        InvalidInput: the string is not a valid time.
    """
    try:
        time = datetime.fromisoformat(text)
    except ValueError:
        raise InvalidInput(
            f"{text!r} is not a valid time: use the form 2026-03-01T02:00Z"
        ) from None
    return time if time.tzinfo else time.replace(tzinfo=UTC)


def parse_day_or_time(text: str) -> date:
    """Like ``parse_time``, but return a ``date`` if the string has no time of day."""
    try:
        return date.fromisoformat(text)
    except ValueError:
        return parse_time(text)


def moment_ns(name: str, given: object) -> int:
    """Convert a datetime to nanoseconds since the epoch, and None to 0.

    Raises:
        InvalidInput: the value is not a datetime with a time zone.
    """
    if given is None:
        return 0
    if not isinstance(given, datetime) or given.utcoffset() is None:
        raise InvalidInput(
            f"{name} is {given!r}, but it must be a datetime with a time zone, such as"
            " datetime.now(UTC) - timedelta(hours=2)"
        )
    since_epoch_ns = (given - _EPOCH) // timedelta(microseconds=1) * 1000
    return min(max(1, since_epoch_ns), REQUEST_NUMBER_MAX)  # at least 1, because 0 means None
