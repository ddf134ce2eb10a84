"""Sorts the errors of a pydantic-ai agent by whether and when a retry can succeed."""

from http import HTTPStatus
from typing import Final

from pydantic_ai.durable_exec import is_non_retryable, model_error_retry_after
from pydantic_ai.exceptions import (
    FallbackExceptionGroup,
    ModelAPIError,
    ModelHTTPError,
    ModelQuotaExceededError,
    ModelRateLimitError,
    ModelRequestRejectedError,
    ModelUnavailableError,
)

_RETRY_AFTER_SECONDS_MAX: Final = 3600.0
"""The longest wait that a provider can ask for with ``Retry-After``."""
_RETRY_AFTER_SECONDS_MIN: Final = 1.0
"""Shorter waits would use up all attempts before the provider has recovered."""
_REJECTED: Final = (
    HTTPStatus.BAD_REQUEST,
    HTTPStatus.UNAUTHORIZED,
    HTTPStatus.PAYMENT_REQUIRED,
    HTTPStatus.FORBIDDEN,
    HTTPStatus.NOT_FOUND,
    HTTPStatus.REQUEST_ENTITY_TOO_LARGE,
    HTTPStatus.UNPROCESSABLE_ENTITY,
)
"""The statuses that are final if the library has not put the error into a category."""


def is_from_provider(error: BaseException) -> bool:
    """True if a model request has failed, rather than a tool or the agent's own code."""
    return isinstance(error, ModelAPIError | FallbackExceptionGroup)


def is_graph_signal(error: BaseException) -> bool:
    """True for the exceptions with which LangGraph leaves a node, as for ``interrupt()``."""
    return any(cls.__name__ == "GraphBubbleUp" for cls in type(error).__mro__)


def retry_after(error: BaseException) -> float | None:
    """The seconds that the provider asks us to wait. With several models, the shortest wait. None
    leaves the wait to the retry policy, also if the provider asks for no wait at all.
    """
    if isinstance(error, FallbackExceptionGroup):
        delays = [retry_after(each) for each in error.exceptions if not is_final(each)]
        known = [delay for delay in delays if delay is not None]
        return min(known) if known and known == delays else None
    seconds = model_error_retry_after(error, maximum=_RETRY_AFTER_SECONDS_MAX)
    return max(seconds, _RETRY_AFTER_SECONDS_MIN) if seconds else None


def is_final(error: BaseException) -> bool:
    """True if another attempt would fail in the same way."""
    if isinstance(error, FallbackExceptionGroup):
        return all(is_final(each) for each in error.exceptions)
    if not isinstance(error, ModelAPIError):
        return is_non_retryable(error)
    is_temporary = isinstance(error, ModelRateLimitError | ModelUnavailableError)
    if is_temporary or error.retry_after is not None:
        return False
    if isinstance(error, ModelHTTPError) and error.status_code in _REJECTED:
        return not error.provider_retry_hint
    return isinstance(error, ModelRequestRejectedError | ModelQuotaExceededError)
