"""Recognizes the functions that ``once`` runs in a transaction, which makes a repetition safe."""

from typing import Final

_MARK: Final = "flowactor_once"


def mark_transactional(function: object) -> None:
    """Mark the wrapper that ``once`` returns. ``functools.wraps`` copies the mark to outer ones."""
    vars(function)[_MARK] = True


def is_transactional(function: object) -> bool:
    """True if ``once`` is around all that this function does."""
    return getattr(function, _MARK, None) is True
