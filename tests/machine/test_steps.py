"""Steps: attempts, back-off and permanent failure. Stamps are seconds of log time."""

import pytest
from attrs import evolve

from flowactor.codec import records
from flowactor.machine import OperationRefused, StepsDue, StepState
from flowactor.machine.attempts.decision import backoff_ns, delay_ns
from flowactor.machine.attempts.reasons import Reason
from flowactor.machine.commands import CancelStep, RetryRule, SetVariable
from flowactor.machine.events import StepCompleted, StepEnded
from flowactor.machine.failures import Failure
from flowactor.machine.history import AttemptFailed, AttemptStarted
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import Advance, ParkRun, ReassignRuns
from flowactor.machine.requests import ResumeRun

KEY = ((), "s", 0)
MS = 1_000_000


def assert_refused(applied):
    (notice,) = applied.notices
    assert isinstance(notice, OperationRefused)
    assert notice.operation == "FailAttempt"


def test_retry_backoff_schedule(group, make_step):
    """With 1 s, coefficient 2, at most 5 s and 5 attempts, they start at 0, 1, 3, 7 and 12 s. The
    twin of the group restarts before every entry, so neither the count nor the delay is lost.
    """
    group.start(at=0)
    group.advance(make_step(initial=1, coefficient=2, maximum=5, attempts=5))
    for attempt, due in ((2, 1), (3, 3), (4, 7), (5, 12)):
        group.fail(KEY)
        assert group.run().steps[KEY].state is StepState.BACKING_OFF
        assert group.machine.next_due_ns == due * 10**9
        assert group.apply(at=due - 1e-9).notices == ()
        assert group.apply(at=due).notices == (StepsDue("w", (KEY,)),)
        step = group.run().steps[KEY]
        assert (step.state, step.attempt, step.due_ns) == (StepState.RUNNING, attempt, 0)
    group.complete(KEY)
    assert group.run().steps == {}
    assert group.machine.next_due_ns is None


@pytest.mark.parametrize(
    ("rule", "waits_ms"),
    [
        (RetryRule(100 * MS, 2000, 0, 3), {1: 100, 2: 200}),
        (RetryRule(50 * MS, 2000, 400 * MS, 0), {1: 50, 2: 100, 3: 200, 4: 400, 5: 400}),
        (RetryRule(1000 * MS, 2000, 0, 0), {0: 1000, 1: 1000, 2: 2000, 3: 4000}),
        (RetryRule(500 * MS, 1500, 0, 0), {2: 750}),
        (RetryRule(100 * MS, 1000, 0, 0), {1: 100, 10**9: 100}),
        (RetryRule(100 * MS, 500, 0, 0), {2: 50, 3: 25, 10**9: 0}),
        (RetryRule(0, 2000, 0, 0), {1: 0, 10**9: 0}),
        (RetryRule(-5, -2000, -3, 0), {1: 0, 10**9: 0}),
        (RetryRule(1000 * MS, 2000, 0, 0), {10**9: 366 * 86_400_000}),
        (RetryRule(10**30, 2000, 10**30, 0), {1: 366 * 86_400_000}),
    ],
)
def test_backoff_tables(rule, waits_ms):
    """Exponential back-off; bounded for every rule."""
    assert {attempt: backoff_ns(rule, attempt) / MS for attempt in waits_ms} == waits_ms


def test_jitter_spreads_retries_evenly():
    """Each run, call and attempt gets its own share of the jitter, and always the same one."""
    rule = RetryRule(1000 * MS, 2000, 1000 * MS, 0, jitter_ns=10_000 * MS)
    failure = Failure("E", "no")
    for cases in (
        [((f"run {number}", KEY), 1) for number in range(200)],
        [(("run", ((), "s", number)), 1) for number in range(200)],
        [(("run", KEY), number) for number in range(1, 201)],
    ):
        waits = [delay_ns(rule, *case, Reason.RAISED, failure, 0) for case in cases]
        assert {wait // (1000 * MS) for wait in waits} == set(range(1, 11))
    # Logs are applied again by later versions, so this number must never change.
    assert delay_ns(rule, ("run", KEY), 1, Reason.RAISED, failure, 0) == 3_200_368_091
    asked = evolve(failure, retry_after_ns=5 * MS)
    assert delay_ns(rule, ("run", KEY), 1, Reason.RAISED, asked, 0) == 5 * MS


@pytest.mark.long
def test_retries_exhausted(group, make_step):
    """After three attempts the last error is in the inbox, and no retry is due."""
    group.start(at=0)
    group.advance(make_step(attempts=3))
    for number, at in ((1, 1), (2, 3)):
        group.fail(KEY, failure=Failure("E", f"error {number}"))
        group.apply(at=at)
    last = Failure("E", "error 3")
    group.fail(KEY, failure=last)
    assert group.run().steps == {}
    assert list(group.run().inbox.values()) == [StepEnded(KEY, 3, last)]
    assert group.machine.next_due_ns is None


@pytest.mark.parametrize(
    "failure",
    [
        Failure("shop.errors.Declined", "no"),
        Failure("builtins.ValueError", "no"),
        Failure("E", "no", retryable=False),
    ],
)
def test_non_retryable(group, make_step, failure):
    """A failure of a listed type (full or class name), or one marked as not retryable, ends the
    step after one attempt.
    """
    group.start()
    group.advance(make_step(non_retryable=("shop.errors.Declined", "ValueError")))
    group.fail(KEY, failure=failure)
    assert list(group.run().inbox.values()) == [StepEnded(KEY, 1, failure)]


def test_a_type_is_not_listed_by_a_part_of_its_name(group, make_step):
    """``ValueError`` on the list matches neither ``MyValueError`` nor a module of that name."""
    group.start()
    group.advance(make_step(non_retryable=("ValueError", "errors")))
    group.fail(KEY, failure=Failure("errors.MyValueError", "no"))
    assert group.run().steps[KEY].state is StepState.BACKING_OFF


def test_only_the_running_attempt_fails(group, make_step):
    """Another epoch, attempt or step, and a second report of the same failure, change nothing."""
    group.start()
    group.advance(make_step())
    for wrong in ({"epoch": 2}, {"attempt": 0}, {"attempt": 2}, {"run_id": "x"}):
        assert_refused(group.fail(KEY, **wrong))
    assert_refused(group.fail(KEY, step=((), "other", 0)))
    group.fail(KEY)
    assert_refused(group.fail(KEY))
    assert group.run().steps[KEY].attempt == 1


def test_a_late_result_of_a_dead_attempt_is_ignored(group, make_step):
    """The first attempt's result is refused during back-off and during the next attempt. The second
    attempt's is recorded once (invariant I22).
    """
    group.start(at=0)
    group.advance(make_step())
    group.fail(KEY)
    late = (StepCompleted(KEY, 1, b"late"),)
    group.advance(consumed=late)
    group.apply(at=1)
    group.advance(consumed=late)
    assert group.run().position == 1
    group.complete(KEY, SetVariable("done", b""))
    group.advance(consumed=(StepCompleted(KEY, 2, b"again"),))
    assert group.run().position == 2


def test_a_cancelled_step_is_forgotten(group, make_step):
    """Whether running or backing off, it is removed with its retry. A later failure changes
    nothing.
    """
    group.start(at=0)
    group.advance(make_step(), make_step("t"))
    group.fail(KEY)
    group.advance(CancelStep(KEY), CancelStep(((), "t", 0)))
    assert group.run().steps == {}
    assert group.machine.next_due_ns is None
    assert group.apply(at=10).notices == ()


def test_schedule_to_close_stops_retrying(group, make_step):
    """If the retry would start after the deadline, the step has timed out, with the last error as
    the cause.
    """
    group.start(at=0)
    group.advance(make_step(initial=4, schedule_to_close=10))
    group.fail(KEY)
    group.apply(at=4)
    error = Failure("E", "still down")
    group.fail(KEY, at=5, failure=error)
    (ended,) = group.run().inbox.values()
    assert (ended.step, ended.attempts) == (KEY, 2)
    failure = ended.failure
    assert failure.error_type == "flowactor.errors.StepTimedOut"
    assert failure.message == "step s was not done within its schedule_to_close of 10 s"
    assert records.decode_plain(failure.details) == {"kind": "schedule_to_close"}
    assert (failure.cause, failure.retryable) == (error, False)


def test_schedule_to_close_that_passes_during_back_off_ends_the_step(group, make_step):
    """If log time jumps over both the retry and the deadline, no further attempt is started."""
    group.start(at=0)
    group.advance(make_step(initial=4, schedule_to_close=10))
    group.fail(KEY)
    group.apply(at=10)
    assert group.run().steps == {}
    (ended,) = group.run().inbox.values()
    assert ended.attempts == 1
    assert ended.failure.error_type == "flowactor.errors.StepTimedOut"


def test_exhausted_retries_keep_their_own_error(group, make_step):
    """The last attempt's failure is not replaced by a time-out that is close."""
    group.start(at=0)
    group.advance(make_step(initial=60, attempts=1, schedule_to_close=10))
    error = Failure("E", "no")
    group.fail(KEY, failure=error)
    (ended,) = group.run().inbox.values()
    assert ended.failure == error


def test_running_steps_of_a_dead_owner_start_again(group, make_step):
    """The new owner starts the next attempt, even beyond the policy's limit, because it is unknown
    whether the old one ran. A step that is backing off keeps its attempt and its time.
    """
    group.start(at=0)
    group.advance(make_step(attempts=1), make_step("t"))
    waiting = ((), "t", 0)
    group.fail(waiting)
    group.apply(ReassignRuns(1, 1))
    steps = group.run().steps
    assert (steps[KEY].attempt, steps[KEY].state) == (2, StepState.RUNNING)
    assert (steps[waiting].attempt, steps[waiting].state) == (1, StepState.BACKING_OFF)
    assert steps[waiting].due_ns == 10**9
    assert group.apply(at=1).notices == (StepsDue("w", (waiting,)),)
    group.fail(KEY)
    (ended,) = group.run().inbox.values()
    assert ended.attempts == 2


def test_an_attempt_that_starts_with_a_change_of_owner_is_kept(group, make_step):
    """If an attempt starts in the same entry that changes the owner, no node has run it, so the new
    owner runs it. The next change of owner counts again.
    """
    group.start(at=0)
    group.advance(make_step())
    group.fail(KEY)
    applied = group.apply(ReassignRuns(1, 1), at=1)
    assert StepsDue("w", (KEY,)) in applied.notices
    step = group.run().steps[KEY]
    assert (group.run().epoch, step.attempt, step.state) == (2, 2, StepState.RUNNING)
    asked = Advance("w", 2, 1, 0, (), (make_step("t"),))
    group.apply(asked, ReassignRuns(2, 1))
    attempts = [step.attempt for step in group.run().steps.values()]
    assert (group.run().epoch, attempts) == (3, [3, 1])
    began = [fact for fact in group.history() if isinstance(fact, AttemptStarted)]
    assert began == [AttemptStarted(KEY, 2), AttemptStarted(KEY, 3)]


def test_no_retry_falls_due_while_a_run_is_parked(group, make_step):
    """A back-off that ends while the run is parked ends when the run is resumed."""
    group.start(at=0)
    group.advance(make_step())
    group.fail(KEY)
    group.apply(ParkRun("w", 1, "look at this"))
    assert group.machine.next_due_ns is None
    assert group.apply(at=5).notices == ()
    group.ask(ResumeRun("w", ""))
    assert group.machine.next_due_ns is None
    assert group.run().steps[KEY].attempt == 2


def test_attempts_are_in_the_history(group, make_step):
    """The history contains each failure with the time of its retry, each later start, and the
    end.
    """
    group.start(at=0)
    group.advance(make_step(attempts=2))
    error = Failure("E", "no")
    group.fail(KEY, failure=error)
    group.apply(at=1)
    group.fail(KEY, failure=error)
    assert group.history()[3:6] == [
        AttemptFailed(KEY, 1, error, 10**9),
        AttemptStarted(KEY, 2),
        AttemptFailed(KEY, 2, error, 0),
    ]


@pytest.mark.parametrize(("is_new", "failures"), [(False, 2), (True, 3)])
def test_a_change_of_the_owner_does_not_use_up_an_attempt(make_group, make_step, is_new, failures):
    """A step with three attempts may still fail three times, unless its run is an older one."""
    group = make_group()
    group.apply(RaiseLevel(6, "test"))
    for node in group.voters:
        group.announce(node, ("T", 1))
    group.start(at=0)
    step = make_step(attempts=3)
    group.advance(evolve(step, retry=evolve(step.retry, counts_only_failures=is_new)))
    group.apply(ReassignRuns(1, 1))
    for number in range(1, failures + 1):
        assert not group.run().inbox
        group.fail(KEY)
        group.apply(at=100 * number)
    (ended,) = group.run().inbox.values()
    assert ended.attempts == failures + 1


def test_the_mark_of_a_cut_off_attempt_is_not_stored(make_group, make_step):
    """Older clients could not decode the run's view. The attempt is still not counted."""
    group = make_group()
    group.apply(RaiseLevel(6, "test"))
    for node in group.voters:
        group.announce(node, ("T", 1))
    group.start(at=0)
    group.advance(make_step(attempts=1))
    group.fail(KEY, failure=Failure("E", "cut off", was_cut_off=True))
    step = group.run().steps[KEY]
    assert (step.state, step.last_failure) == (StepState.BACKING_OFF, Failure("E", "cut off"))
