"""Translates reasons to and from the failures of level 12, which have only ``was_cut_off``.

That flag means that the attempt does not count.
"""

from typing import Final

from attrs import evolve

from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure

_COUNTED: Final = (Reason.RAISED, Reason.TIMED_OUT, Reason.HOST_LOST, Reason.CANCELLED)
_OF_HOSTS: Final = ("flowactor.errors.Unavailable", "flowactor.errors.WorkerLost")
_NOT_BEGUN: Final = ("waiting for code that can call", "has not begun, because its node or worker")
"""Parts of the messages with which a worker returns an attempt whose body it has not called."""


def without_reason(failure: Failure) -> Failure:
    """Return a failure in the form that a node of level 12 understands."""
    return evolve(failure, reason=Reason.RAISED, was_cut_off=failure.reason not in _COUNTED)


def with_reason(failure: Failure) -> Failure:
    """Infer the reason of a failure that a worker has sent in the form of level 12."""
    # The body's own use of a client can raise these errors too, which then have a traceback.
    is_of_host = failure.error_type in _OF_HOSTS and not failure.traceback
    if not failure.was_cut_off:
        reason = Reason.HOST_LOST if is_of_host else Reason.RAISED
    elif any(text in failure.message for text in _NOT_BEGUN):
        reason = Reason.NOT_BEGUN
    else:
        reason = Reason.STOPPED if is_of_host else Reason.DEFERRED
    return evolve(failure, reason=reason, was_cut_off=False)
