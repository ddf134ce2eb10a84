"""Says how to retry a particular error, without replacing the error.

An integration knows that a provider's error is final, or asks for a delay. If it raised
``NonRetryableError`` or ``RetryAfter`` instead, the ``except`` clauses around it would stop
matching. ``decide_retry`` does not fit either: it would also apply to a later error, if the step
catches the first one.
"""

from collections.abc import Sequence
from datetime import datetime
from typing import NamedTuple

from flowactor.machine.attempts.reasons import Reason


class RetryAdvice(NamedTuple):
    """What an attempt that fails with ``error`` means; see ``extending.advise_retry``."""

    error: BaseException
    is_final: bool
    reason: Reason
    delay: float | datetime | None


def advice_for(error: BaseException, given: Sequence[RetryAdvice]) -> list[RetryAdvice]:
    """The advice about an error, its members and its causes. A final cause does not make the error
    final, because the code that has raised another error may know how a retry can succeed.
    """
    latest = {id(advice.error): advice for advice in given}
    found = []
    seen = set()
    waiting = [(error, False)]
    while waiting:
        current, is_cause = waiting.pop()
        if id(current) in seen:
            continue
        seen.add(id(current))
        if (advice := latest.get(id(current))) and not (is_cause and advice.is_final):
            found.append(advice)
        elif isinstance(current, BaseExceptionGroup):
            waiting += [(member, is_cause) for member in current.exceptions]
        elif current.__cause__ is not None:
            waiting.append((current.__cause__, True))
    return found
