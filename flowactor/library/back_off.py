"""Retries a function by rules that steps do not have: linear waits, jitter and conditions."""

import datetime as dt
import functools
from collections.abc import Awaitable, Callable
from typing import Final, ParamSpec, TypeVar

from attrs import field, frozen

from flowactor.errors import ConfigurationError
from flowactor.levels import FAITHFUL_VALUES
from flowactor.library.copies import isolated
from flowactor.workflow import (
    has_level,
    must_await,
    noting_at_most_once,
    random,
    sleep,
    span_seconds,
    worded,
)

P = ParamSpec("P")
R = TypeVar("R")


def _seconds(value: float | dt.timedelta) -> float:
    return value.total_seconds() if isinstance(value, dt.timedelta) else value


@frozen
class BackOff:
    """The delay before each retry. Times are seconds or a ``timedelta``.

    Attributes:
        initial: the first wait.
        factor: the multiplier from one wait to the next. With 0, each wait is ``initial`` longer
            than the previous one.
        maximum: the longest wait, not counting ``jitter``.
        jitter: a random fraction of this is added to each wait, so that many runs do not retry at
            once.
    """

    initial: float = field(converter=_seconds)
    factor: float = 0.0
    maximum: float = field(default=100.0, converter=_seconds)
    jitter: float = field(default=0.0, converter=_seconds)

    def wait(self, failed: int, chance: float = 1.0) -> float:
        """Return the wait after this many failed attempts. ``chance`` is the fraction of ``jitter``
        to add.
        """
        times = max(failed, 1)
        initial, maximum, jitter = map(span_seconds, (self.initial, self.maximum, self.jitter))
        try:
            # Beyond this many attempts the result only grows, and might not fit into a float.
            growth = self.factor ** min(times - 1, _EXPONENT_MAX) if self.factor else times
            wait = initial * growth
        except OverflowError:
            # Older runs got this error, so their replays must get it too.
            if not has_level(FAITHFUL_VALUES):
                raise
            wait = maximum if initial else 0.0
        # With a ``chance`` of 0, nothing is added, whatever ``jitter`` is.
        return min(wait, maximum) + (chance and chance * jitter)


_EXPONENT_MAX: Final = 64


def linear(
    initial: float | dt.timedelta,
    *,
    maximum: float | dt.timedelta = 100.0,
    jitter: float | dt.timedelta = 0.0,
) -> BackOff:
    """Linear backoff: wait ``initial``, then twice as long, then three times as long, and so on."""
    return _checked(initial, 0.0, maximum, jitter)


def exponential(
    initial: float | dt.timedelta,
    factor: float = 2.0,
    *,
    maximum: float | dt.timedelta = 100.0,
    jitter: float | dt.timedelta = 0.0,
) -> BackOff:
    """Exponential backoff: each wait is ``factor`` times the previous one."""
    if not factor >= 1:
        raise ConfigurationError(
            f"the factor of a back-off is {factor!r}, {worded('but it must be')} 1 or more"
        )
    return _checked(initial, factor, maximum, jitter)


def _checked(
    initial: float | dt.timedelta,
    factor: float,
    maximum: float | dt.timedelta,
    jitter: float | dt.timedelta,
) -> BackOff:
    for name, value in (("initial", initial), ("maximum", maximum), ("jitter", jitter)):
        if not 0 <= _seconds(value) < float("inf"):
            raise ConfigurationError(
                f"{name} of a back-off is {value!r}, {worded('but it must be')} 0 or more"
            )
    return BackOff(initial, factor, maximum, jitter)


def retry(
    function: Callable[P, Awaitable[R]],
    back_off: BackOff,
    *,
    attempts: int,
    when: Callable[[Exception], bool] | None = None,
) -> Callable[P, Awaitable[R]]:
    """Wrap a function so that workflow code calls it again when it raises.

    Prefer ``@fa.step(retry=fa.RetryPolicy(...))`` unless you need a feature that it lacks. With
    this wrapper, each attempt is a separate step with its own idempotency key. Give the step
    ``retry=fa.FAIL_ON_ERROR``, or each attempt will itself be retried.

    Each attempt gets its own copy of the arguments, so it does not see changes made by an earlier
    attempt.

    Args:
        function: a step, workflow code, or a node of a flow.
        back_off: the waits between the attempts.
        attempts: the maximum number of calls.
        when: decides whether to retry after a given error. By default every error is retried,
            unless ``function`` has called an at-most-once step.
    """
    if type(attempts) is not int or attempts < 1:
        raise ConfigurationError(
            f"attempts is {attempts!r}, {worded('but it must be a positive integer')}"
        )

    @functools.wraps(function, updated=())
    async def call(*args: P.args, **kwargs: P.kwargs) -> R:
        failed = 0
        unrepeatable = list[str]()  # the at-most-once steps that ``function`` has called
        while True:
            try:
                with noting_at_most_once(unrepeatable):
                    return await function(*isolated(args), **isolated(kwargs))
            except Exception as error:
                failed += 1
                if failed >= attempts:
                    raise
                may_retry = not unrepeatable if when is None else when(error)
                if not may_retry:
                    raise
            await sleep(back_off.wait(failed, random().random() if back_off.jitter else 0.0))

    return must_await(call)
