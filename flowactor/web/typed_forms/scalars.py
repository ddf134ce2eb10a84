"""The controls for single values, and how their text becomes JSON."""

import datetime as dt
import math
import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final
from zoneinfo import ZoneInfo

from attrs import frozen

from flowactor._support.durations import parse_duration
from flowactor.codec.json.schema import Schema
from flowactor.codec.payloads.api import parse_json
from flowactor.codec.payloads.types import duration_text
from flowactor.errors import InvalidInput

QUIET: Final = "x-quiet"
"""Marks a schema whose limits are too wide to be worth showing."""
_NUMBER: Final = re.compile(r"[-+]?([0-9]+\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]+)?")
_OFFSET: Final = re.compile(r"([-+])([01][0-9]|2[0-3]):?([0-5][0-9])")
_LINE_LENGTH_MAX: Final = 200
"""A string that is declared to be longer gets a box with several lines."""
_LIMITS: Final = {
    "exclusiveMinimum": "more than {}",
    "minimum": "at least {}",
    "exclusiveMaximum": "less than {}",
    "maximum": "at most {}",
    "multipleOf": "a multiple of {}",
    "minLength": "at least {} characters",
    "maxLength": "at most {} characters",
    "minItems": "at least {} items",
    "maxItems": "at most {} items",
}


@frozen
class Scalar:
    """A kind of single value.

    Attributes:
        control: the ``type`` of its ``input``, or ``lines`` or ``json`` for a ``textarea``.
        hint: what the form says about its format.
        parse: returns the JSON for the text and the time zone, or raises ``ValueError``.
        zone: the initial text of its time zone input, which may be empty. None means no such input.
    """

    control: str
    hint: str = ""
    parse: Callable[[str, str], Any] = lambda text, _: text.strip()
    zone: str | None = None


def _verbatim(text: str, _: str) -> str:
    return text.replace("\r\n", "\n")  # browsers send every line break as CR LF


def _integer(text: str, _: str) -> int:
    if not re.fullmatch(r"[-+]?[0-9]{1,1000}", text.strip()):
        raise ValueError("Enter a whole number, such as 42.")
    return int(text)


def _decimal(text: str, _: str) -> str:
    if not _NUMBER.fullmatch(text.strip()):
        raise ValueError("Enter a number, such as 12.50.")
    return text.strip()


def _float(text: str, zone: str) -> float:
    if not math.isfinite(number := float(_decimal(text, zone))):
        raise ValueError("This number is too large.")
    return number


def _duration(text: str, _: str) -> str:
    if (duration := parse_duration(text.strip(), may_be_negative=True)) is None:
        raise ValueError("Enter a duration, such as 90s, 15m, 2h or 3d.")
    return duration_text(duration)


def _json(text: str, _: str) -> Any:
    try:
        return parse_json(text, "Enter JSON, with strings in double quotes")
    except InvalidInput as error:
        raise ValueError(str(error).replace(": not JSON: ", ". ")) from None


def _zone(text: str) -> dt.tzinfo | None:
    if not text:
        return None
    if text.upper() in ("UTC", "Z"):
        return dt.UTC
    if found := _OFFSET.fullmatch(text):
        sign, hours, minutes = found.groups()
        offset = dt.timedelta(hours=int(hours), minutes=int(minutes))
        return dt.timezone(-offset if sign == "-" else offset)
    try:
        return ZoneInfo(text)
    except (KeyError, ValueError, OSError):
        raise ValueError("Enter a time zone such as UTC, Europe/Berlin or +02:00.") from None


def _date_time(text: str, zone: str) -> str:
    try:
        moment = dt.datetime.fromisoformat(text.strip())
    except ValueError:
        raise ValueError("Enter a date and a time, such as 2030-01-31T09:30.") from None
    if moment.tzinfo is None:
        moment = moment.replace(tzinfo=_zone(zone.strip()))
    # ``fold`` changes the offset only for a time that a clock change skips or repeats.
    if moment.utcoffset() != moment.replace(fold=1).utcoffset():
        raise ValueError(
            f"The clocks in {zone} skip or repeat this time. Enter an offset such as +02:00"
            " instead of the zone's name."
        )
    return moment.isoformat()


def _time(text: str, zone: str) -> str:
    try:
        moment = dt.time.fromisoformat(text.strip())
    except ValueError:
        raise ValueError("Enter a time, such as 09:30.") from None
    if isinstance(found := _zone(zone.strip()), ZoneInfo):
        raise ValueError("A time without a date needs an offset such as +02:00.")  # noqa: TRY004
    return (moment if moment.tzinfo else moment.replace(tzinfo=found)).isoformat()


TEXT: Final = Scalar("text", parse=_verbatim)
LINES: Final = Scalar("lines", parse=_verbatim)
PASSWORD: Final = Scalar("password", parse=_verbatim)
JSON: Final = Scalar("json", "JSON", _json)
_SPAN: Final = Scalar("text", "duration, such as 90s, 15m, 2h or 3d", _duration)
_FORMATS: Final[Mapping[str, Scalar]] = {
    "date-time": Scalar("datetime-local", "clear the zone for a naive time", _date_time, "UTC"),
    "date": Scalar("date"),
    "time": Scalar("time", "", _time, ""),
    "duration": _SPAN,
    "decimal": Scalar("text", "decimal", _decimal),
    "uuid": Scalar("text", "UUID"),
    "uri": Scalar("text", "URL"),
    "byte": Scalar("text", "base64"),
    "password": PASSWORD,
    "binary": TEXT,
}


def scalar_of(schema: Schema) -> Scalar:
    """The control for a schema. It is a box for JSON if there is nothing better."""
    kind, form = schema.get("type"), schema.get("format")
    if kind == "integer":
        return Scalar("text", "integer", _integer)
    if kind == "number":
        return Scalar("text", "number", _float)
    if kind != "string":
        return JSON
    if form:
        return _FORMATS.get(form) or Scalar("text", str(form))
    if schema.get("examples") == ["90s"]:  # a ``timedelta`` outside a Pydantic model
        return _SPAN
    return LINES if schema.get("maxLength", 0) > _LINE_LENGTH_MAX else TEXT


def limits_of(schema: Schema) -> Iterator[str]:
    """The constraints of a schema, in words."""
    if QUIET in schema:
        return
    for keyword, text in _LIMITS.items():
        if isinstance(limit := schema.get(keyword), int | float):
            words = text.format(int(limit) if limit == int(limit) else limit)
            yield words.removesuffix("s") if limit == 1 else words
    if "pattern" in schema and scalar_of(schema) in (TEXT, LINES):
        yield f"matches {schema['pattern']}"
