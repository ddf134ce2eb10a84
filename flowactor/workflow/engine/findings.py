"""Explains how a call or a timer differs from its record, and which declaration would allow that.

Only the author knows whether it is still the same call, so each suggestion states its condition.
"""

import json
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import islice
from typing import Any, Final

from attrs import evolve

from flowactor._support.lazy_classes import frozen
from flowactor.codec.changes.classes import with_alias_advice
from flowactor.codec.changes.compared_values import (
    ABSENT,
    UNSET,
    Difference,
    Path,
    ValueLocation,
    differences,
    encoded_part,
    path_problem,
)
from flowactor.codec.payloads import api as payloads
from flowactor.errors import InvalidInput
from flowactor.limits import ENDLESS_NS, NANOSECONDS
from flowactor.workflow.engine.recorded_commands import (
    EarlierTimes,
    argument_differences,
    value_differences,
)
from flowactor.workflow.engine.signatures import Signature

_BEFORE_CHARACTERS: Final = 30
_EXCERPT_CHARACTERS: Final = 100
"""An excerpt has this length, and begins ``_BEFORE_CHARACTERS`` before the difference."""
_DIFFERENCES_MAX: Final = 10_000
"""How many differences of one call are examined for a suggestion."""
_DECLARATION_CHARACTERS_MAX: Final = 500
"""A longer declaration is not suggested, because more than a detail has changed."""


@frozen
class Finding:
    """How a command differs from the recorded command with the same key.

    Attributes:
        subject: what differs, such as the name of a parameter. It contains no user's data.
        difference: the first location that differs, with both values.
        declaration: the keyword argument that would let the run continue, if there is one.
        advice: the sentences that suggest a fix.
        is_advice_private: the advice may contain a user's data, such as the key of a dict.
    """

    subject: str = ""
    difference: str = ""
    declaration: str = ""
    advice: str = ""
    is_advice_private: bool = False

    def without_values(self) -> "Finding":
        """The finding for readers who may not see the run's values."""
        shown = Finding(self.subject) if self.is_advice_private else self
        return evolve(shown, difference=self.subject)


def of_timer(now_ns: int, recorded_ns: int, due_ns: int, was: EarlierTimes | None) -> Finding:
    """Explain a timer with another time. ``was`` is None if the code cannot declare any."""
    old, new = recorded_ns - now_ns, due_ns - now_ns
    found = Finding(
        "the duration", f"the duration was {_seconds(old)} seconds, and is {_seconds(new)} now"
    )
    if was is None:
        return found
    try:
        if was.is_relative:
            values = [_seconds(span) for span in (*was.values, old)]
        else:
            values = [_moment(time_ns) for time_ns in (*was.values, recorded_ns)]
    except OverflowError:  # the recorded timer never fires
        return found
    declaration = f"was={values[0]}" if len(values) == 1 else f"was=[{', '.join(values)}]"
    advice = (
        f"If this is still the same wait, and you have not split it or merged it with another, pass"
        f" `{declaration}` to it. If the earlier code computed that value, pass its expression"
        " instead. Open runs then keep their recorded time, and a retry gets the new deadline."
    )
    return evolve(found, declaration=declaration, advice=advice)


def _seconds(span_ns: int) -> str:
    if span_ns == ENDLESS_NS:
        return "math.inf"
    return repr(span_ns / NANOSECONDS).removesuffix(".0")


def _moment(time_ns: int) -> str:
    moment = datetime.fromtimestamp(0, UTC) + timedelta(microseconds=time_ns // 1000)
    return f'datetime.fromisoformat("{moment.isoformat()}")'


def of_call(signature: Signature | None, recorded: bytes, produced: bytes) -> Finding:
    """Explain a step, a child or a message with other arguments."""
    try:
        found = [*islice(argument_differences(signature, recorded, produced), _DIFFERENCES_MAX)]
    except Exception as error:  # noqa: BLE001  # user code may raise anything
        return _unreadable("arguments", recorded, produced, error)
    if not found:
        return Finding()
    finding = _of_difference(found[0])
    # A list with other items is other work, which a declaration would count as done.
    if signature is None or not signature.decorator or any(each.is_length for each in found):
        return finding
    differing = dict.fromkeys(each.location.path for each in found)
    paths = dict.fromkeys((*signature.may_change, *(_declarable(signature, x) for x in differing)))
    declaration = f"may_change={json.dumps(['.'.join(x) for x in paths], ensure_ascii=False)}"
    if len(declaration) > _DECLARATION_CHARACTERS_MAX:
        return finding
    advice = (
        "If this is still the same call, and only a detail such as its wording has changed, declare"
        f" `@fa.{signature.decorator}({declaration})`. Open runs then keep their recorded"
        " arguments. Never do that for a recipient, an amount or a unit."
    )
    is_private = any(each.location.has_key for each in found)
    return evolve(finding, declaration=declaration, advice=advice, is_advice_private=is_private)


def _declarable(signature: Signature, path: Path) -> Path:
    """Shorten a path until ``may_change`` accepts it. It may end in an attribute without a hint."""
    while path_problem(signature.hints[path[0]], path[1:]):
        path = path[:-1]
    return path


def of_value(name: str, hint: Any, recorded: bytes, produced: bytes) -> Finding | None:
    """Explain a result or a variable with another value. Returns None if the values are equal."""
    try:
        first = next(value_differences(name, hint, recorded, produced), None)
    except Exception as error:  # noqa: BLE001  # user code may raise anything
        return _unreadable(name, recorded, produced, error)
    return None if first is None else _of_difference(first)


def of_plain_values(name: str, old: Any, new: Any) -> Finding:
    """Explain the first difference between two strings or JSON values."""
    first = next(differences(old, new, ValueLocation((name,), name), ()), None)
    return Finding(name) if first is None else _of_difference(first)


def _unreadable(name: str, recorded: bytes, produced: bytes, error: Exception) -> Finding:
    finding = Finding(name)
    with suppress(InvalidInput):
        finding = of_plain_values(name, *map(payloads.payload_to_json, (recorded, produced)))
    advice = with_alias_advice(f"This code cannot read the recorded {name}: {error!s:.500}")
    return evolve(finding, advice=f"{advice}.", is_advice_private=True)


def _of_difference(found: Difference) -> Finding:
    old, new = _shown(found.old), _shown(found.new)
    if old == new:
        old, new = f"{old} ({type(found.old).__name__})", f"{new} ({type(found.new).__name__})"
    pairs = enumerate(zip(old, new, strict=False))
    index = next((i for i, (left, right) in pairs if left != right), min(len(old), len(new)))
    location = f"the length of {found.location.text}" if found.is_length else found.location.text
    text = f"{location:.300} was {_excerpt(old, index)}, and is {_excerpt(new, index)} now"
    path = found.location.path
    return Finding(path[0] if found.location.has_key else ".".join(path), text)


def _shown(value: Any) -> str:
    """Show a value as the history does, which hides the keys of blobs."""
    if value is ABSENT:
        return "absent"
    if value is UNSET:
        return "not set"
    try:
        shown = payloads.payload_to_json(encoded_part(value))
    except InvalidInput:
        return f"a {type(value).__name__}"
    is_wrapped = isinstance(shown, dict) and shown.keys() == {"$type", "$value"}
    return repr(shown["$value"] if is_wrapped else shown)


def _excerpt(text: str, index: int) -> str:
    if len(text) <= _EXCERPT_CHARACTERS:
        return text
    start = max(0, index - _BEFORE_CHARACTERS)
    end = start + _EXCERPT_CHARACTERS
    return f"{'...' if start else ''}{text[start:end]}{'...' if end < len(text) else ''}"
