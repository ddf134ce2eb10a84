"""Validates the arguments with which users declare queues and schedules."""

import datetime as dt
import re
from typing import Final

from flowactor.codec.old_wording import worded
from flowactor.errors import InvalidInput

_LABEL: Final = re.compile(r"\w[\w.:-]{0,63}")
_COUNT_MAX: Final = 10**15
"""The default upper bound of a count. Error messages do not mention it."""
_SECONDS_MAX: Final = 100 * 365 * 24 * 3600


def checked_label(what: str, name: object) -> str:
    """The name of a queue or schedule. It becomes a part of ids."""
    if not isinstance(name, str) or not _LABEL.fullmatch(name):
        raise InvalidInput(
            f"{name!r:.80} {worded('is not a valid name')} for a {what}: use up to 64 letters,"
            " digits, '_', '.', ':' and '-'"
        )
    return name


def checked_count(what: str, count: object, least: int = 1, most: int = _COUNT_MAX) -> int:
    if isinstance(count, bool) or not isinstance(count, int) or not least <= count <= most:
        limits = f"from {least} up" if most == _COUNT_MAX else f"from {least} to {most}"
        raise InvalidInput(
            f"{what} is {count!r:.80}, {worded('but it must be')} a whole number {limits}"
        )
    return int(count)


def checked_seconds(what: str, span: object, least: float = 0) -> float:
    """Convert a duration to seconds, or raise ``InvalidInput``. False counts as 0."""
    seconds = span.total_seconds() if isinstance(span, dt.timedelta) else span
    if not isinstance(seconds, int | float) or span is True or not least <= seconds <= _SECONDS_MAX:
        raise InvalidInput(
            f"{what} is {span!r:.80}, {worded('but it must be')} seconds or a timedelta,"
            f" from {least:g} s to 100"
            " years"
        )
    return float(seconds)
