"""Converts the durations and paths that users pass to the forms that the engine uses.

Every public duration accepts seconds or a ``timedelta``, and every public path accepts a string or
an ``os.PathLike``. Used as attrs converters, these functions widen the type of an argument while
the attribute keeps its narrow type.
"""

from datetime import timedelta
from os import PathLike
from pathlib import Path

from flowactor.errors import ConfigurationError


def to_seconds(value: float | timedelta) -> float:
    """Convert a ``timedelta`` to seconds. Other values are left for the caller to validate."""
    return value.total_seconds() if isinstance(value, timedelta) else value


def to_optional_seconds(value: float | timedelta | None) -> float | None:
    """Like ``to_seconds``, but keeps None."""
    return None if value is None else to_seconds(value)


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
