"""The failures that workers of level 12 send get the reasons that they stand for."""

import pytest

from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.failures import Failure, Frame
from flowactor.steps.attempts.old_reports import with_reason

UNAVAILABLE = "flowactor.errors.Unavailable"
RETRY_AFTER = "flowactor.errors.RetryAfter"
IN_BODY = (Frame("shop.py", 1, "pay", "client.start(order)"),)
STOPPING = "because its node or worker is stopping"


@pytest.mark.parametrize(
    ("error_type", "message", "traceback", "was_cut_off", "reason"),
    [
        ("builtins.OSError", "no route", IN_BODY, False, Reason.RAISED),
        (UNAVAILABLE, "no node answers", IN_BODY, False, Reason.RAISED),
        (UNAVAILABLE, "the process of step pay ended with code 1", (), False, Reason.HOST_LOST),
        (UNAVAILABLE, f"step pay was cut off, {STOPPING}", (), True, Reason.STOPPED),
        (RETRY_AFTER, f"the task pay has not begun, {STOPPING}", (), True, Reason.NOT_BEGUN),
        (RETRY_AFTER, "waiting for code that can call the task", IN_BODY, True, Reason.NOT_BEGUN),
        ("builtins.OSError", "throttled", IN_BODY, True, Reason.DEFERRED),
    ],
)
def test_the_reason_is_inferred(error_type, message, traceback, was_cut_off, reason):
    """The old flag is removed, so that the state machine decides by the reason alone."""
    sent = Failure(error_type, message, traceback=traceback, was_cut_off=was_cut_off)
    assert with_reason(sent) == Failure(error_type, message, reason=reason)
