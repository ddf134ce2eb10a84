"""Parses the durations that people write as text: in options, searches, forms and JSON."""

import re
from datetime import timedelta
from decimal import Context, Decimal
from typing import Any, Final

DURATION_EXAMPLES: Final = "90s, 10m, 2h or 7d"
DURATION_PATTERN: Final = r"(-?[0-9]{1,14}(?:\.[0-9]{1,20})?) *(s|m|min|h|d|w)"
"""Units are lowercase, because ``1M`` could mean a minute or a month."""
_SECONDS: Final = {"s": 1, "m": 60, "min": 60, "h": 3600, "d": 86_400, "w": 604_800}
_EXACT: Final = Context(prec=50)
"""The program's own decimal context may round."""


def parse_duration(text: str, *, may_be_negative: bool = False) -> timedelta | None:
    """Parse a number with a unit, such as ``10m`` or ``1.5h``. Returns None if it is invalid."""
    found = re.fullmatch(DURATION_PATTERN, text)
    if found is None or (text.startswith("-") and not may_be_negative):
        return None
    amount, unit = found.groups()
    microseconds = _EXACT.multiply(Decimal(amount), _SECONDS[unit] * 1_000_000)
    try:
        return timedelta(microseconds=round(microseconds))
    except OverflowError:
        return None


def parse_seconds(text: str) -> float | None:
    """Parse a duration, or a number of seconds without a unit. Returns None if it is neither."""
    if (duration := parse_duration(text)) is not None:
        return duration.total_seconds()
    try:
        return float(text)
    except ValueError:
        return None


def duration_or_same(value: Any) -> Any:
    """Convert a setting such as ``"10m"``. Other values are left for the caller to validate."""
    duration = parse_duration(value) if isinstance(value, str) else None
    return value if duration is None else duration
