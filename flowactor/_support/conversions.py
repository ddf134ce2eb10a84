"""Converts the durations and paths that users pass to the forms that the engine uses.

Every public duration accepts seconds or a ``timedelta``, and every public path accepts a string or
an ``os.PathLike``. Used as attrs converters, these functions widen the type of an argument while
the attribute keeps its narrow type.
"""

from datetime import datetime, timedelta
from os import PathLike
from pathlib import Path

from flowactor._support.durations import duration_or_same
from flowactor.errors import ConfigurationError, InvalidInput


def to_seconds(value: float | timedelta) -> float:
    """Convert a ``timedelta`` to seconds. Other values are left for the caller to validate."""
    return value.total_seconds() if isinstance(value, timedelta) else value


def to_optional_seconds(value: float | timedelta | None) -> float | None:
    """Like ``to_seconds``, but keeps None."""
    return None if value is None else to_seconds(value)


def argument_to_seconds(value: float | timedelta) -> float:
    """Like ``to_seconds``, but raises ``InvalidInput`` for a string."""
    given: object = value
    if isinstance(given, str):
        raise InvalidInput(not_a_duration(given))
    return to_seconds(value)


def setting_to_seconds(value: float | timedelta | str) -> float:
    """Like ``to_seconds``, but also accepts text such as ``"10m"``."""
    return to_seconds(duration_or_same(value))


def optional_setting_to_seconds(value: float | timedelta | str | None) -> float | None:
    """Like ``setting_to_seconds``, but keeps None."""
    return None if value is None else setting_to_seconds(value)


def delay_until(time: datetime, now: float) -> float:
    """Convert the ``delay`` of a start from a time to seconds. A time in the past means no delay.

    Args:
        time: when the run begins.
        now: the caller's clock, in seconds since 1970.

    Raises:
        InvalidInput: the time has no time zone.
    """
    if time.utcoffset() is None:
        raise InvalidInput(
            f"delay is {time.isoformat(' ')}, which has no time zone: pass an aware datetime, such"
            " as datetime(2030, 1, 1, 9, tzinfo=UTC)"
        )
    return max(time.timestamp() - now, 0.0)


def not_a_duration(value: object) -> str:
    """The error message for an argument that takes seconds or a ``timedelta``."""
    return (
        f"{value!r:.80} is not a valid duration: give seconds, or a timedelta, such as 600 or"
        " timedelta(minutes=10)"
    )


def to_path(value: str | PathLike[str]) -> Path:
    """Convert a string or a path-like object to a ``Path``.

    Raises:
        ConfigurationError: the value is neither.
    """
    try:
        return Path(value)
    except TypeError:
        raise ConfigurationError(
            f"{value!r:.80} is not a valid path: use a string or a pathlib.Path"
        ) from None


def to_optional_path(value: str | PathLike[str] | None) -> Path | None:
    """Like ``to_path``, but keeps None."""
    return None if value is None else to_path(value)
