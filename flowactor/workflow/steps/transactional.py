"""Recognizes the functions that ``once`` runs in a transaction, which makes a repetition safe."""

from typing import Final

from flowactor.machine.commands import RetryRule

_MARK: Final = "flowactor_once"


def mark_transactional(function: object) -> None:
    """Mark the wrapper that ``once`` returns. ``functools.wraps`` copies the mark to outer ones."""
    vars(function)[_MARK] = True


def is_transactional(function: object) -> bool:
    """True if ``once`` is around all that this function does."""
    return getattr(function, _MARK, None) is True


def has_single_attempt(function: object, rule: RetryRule) -> bool:
    """True if the rule's limit of one attempt also keeps an interrupted call of this function from
    being repeated. A function with ``once`` is exempt, because its interrupted attempt is undone.
    """
    return rule.is_single and not is_transactional(function)
