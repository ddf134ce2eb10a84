"""The decision about an attempt, for every reason and every kind of step."""

import pytest
from attrs import evolve

from flowactor.machine.attempts.decision import Sequel, decide
from flowactor.machine.attempts.reasons import Phase, Reason
from flowactor.machine.commands import RetryRule
from flowactor.machine.failures import Failure

ERROR = Failure("builtins.OSError", "")
FAIL_ON_ERROR = RetryRule(1, 1000, 0, attempts_max=1, counts_only_failures=True)
RULES = (
    evolve(FAIL_ON_ERROR, attempts_max=2),
    FAIL_ON_ERROR,
    evolve(FAIL_ON_ERROR, is_single=True),
    evolve(FAIL_ON_ERROR, at_most_once=True),
    evolve(FAIL_ON_ERROR, attempts_max=2, at_most_once=True, retries_errors=True),
)
AGAIN, FAILS, UNKNOWN = Sequel.RUNS_AGAIN, Sequel.FAILS, Sequel.OUTCOME_UNKNOWN
SEQUELS = {
    Reason.NOT_BEGUN: [AGAIN, AGAIN, AGAIN, AGAIN, AGAIN],
    Reason.RAISED: [AGAIN, FAILS, FAILS, FAILS, AGAIN],
    Reason.TIMED_OUT: [AGAIN, FAILS, FAILS, UNKNOWN, UNKNOWN],
    Reason.DEFERRED: [AGAIN, AGAIN, AGAIN, FAILS, AGAIN],
    Reason.DATABASE_LOST: [AGAIN, AGAIN, FAILS, FAILS, AGAIN],
    Reason.COMMIT_LOST: [AGAIN, AGAIN, FAILS, FAILS, AGAIN],
    Reason.HOST_LOST: [AGAIN, FAILS, UNKNOWN, UNKNOWN, UNKNOWN],
    Reason.STOPPED: [AGAIN, AGAIN, UNKNOWN, UNKNOWN, UNKNOWN],
    Reason.OWNER_LOST: [AGAIN, AGAIN, UNKNOWN, UNKNOWN, UNKNOWN],
    Reason.CANCELLED: [FAILS, FAILS, FAILS, FAILS, FAILS],
}


@pytest.mark.parametrize("reason", Reason)
def test_what_follows_a_first_attempt(reason):
    """Each reason has one sequel for each of the ``RULES``."""
    assert [decide(rule, 1, reason, ERROR).sequel for rule in RULES] == SEQUELS[reason]


@pytest.mark.parametrize("event", [Reason.STOPPED, Reason.HOST_LOST, Reason.OWNER_LOST])
@pytest.mark.parametrize("rule", RULES)
def test_a_waiting_attempt_survives_any_interruption(rule, event):
    """It does not count, even if the policy lists its error as final."""
    rule = evolve(rule, non_retryable=("OSError",))
    assert decide(rule, 1, Phase.WAITING.reason_for(event), ERROR) == (False, AGAIN)


def test_only_two_lost_commits_are_free():
    """The bound does not depend on the number of the attempt, which an outage also raises."""
    verdicts = [decide(FAIL_ON_ERROR, 9, Reason.COMMIT_LOST, ERROR, lost) for lost in range(3)]
    assert verdicts == [(False, AGAIN), (False, AGAIN), (True, FAILS)]
