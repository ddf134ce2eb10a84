"""The rules that start alerts. The twin of ``group`` checks that restarts change nothing."""

from random import Random

import pytest

from flowactor.identity import ALERT_QUEUE, QUEUE_TYPE
from flowactor.levels import FAILING_STEPS, FAILURE_HANDLERS
from flowactor.limits import ALERT_BATCH_NS, ALERT_REPEAT_SECONDS, ALERTS_AT_ONCE_MAX, LEVEL
from flowactor.machine.alerts.handlers import DeclareHandler, Handler
from flowactor.machine.commands import CancelStep, FailRun
from flowactor.machine.failures import Failure
from flowactor.machine.interaction.heartbeats import ReportProgress
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import DrainNode, ParkRun
from flowactor.machine.queues.declarations import Declare
from flowactor.machine.queues.declared import Declaration
from flowactor.machine.requests import PauseRun, ResumeRun
from flowactor.machine.state import StepState

QUEUE = Declare((Declaration(f"{QUEUE_TYPE}/{ALERT_QUEUE}", 0, b"\x80"),))
FAIL = FailRun(Failure("builtins.ValueError", "bad row"))


@pytest.fixture
def alerting(empty_group):
    """Node 1 has the type T and the handler H."""
    empty_group.apply(RaiseLevel(FAILURE_HANDLERS, "test"), DeclareHandler(1, Handler(1, "H")))
    empty_group.announce(1, ("T", 1), ("H", 1))
    empty_group.apply(QUEUE)
    return empty_group


def alerts(group):
    runs = group.machine.runs.values()
    return sorted(run.workflow_id for run in runs if run.workflow_type == "H")


def drain(group):
    while group.machine.alerts.waiting:
        group.apply(at=group.machine.next_due_ns / 1e9)


def test_parked_runs_are_reported_in_batches(alerting):
    """The entry that parks them reports none, and no period reports more than a batch."""
    for number in range(ALERTS_AT_ONCE_MAX + 2):
        alerting.start(f"w{number}")
    alerting.announce(1, ("H", 1), incarnation="second")
    assert not alerts(alerting)
    alerting.apply(at=ALERT_BATCH_NS / 1e9)
    alerting.apply()
    assert len(alerts(alerting)) == ALERTS_AT_ONCE_MAX
    drain(alerting)
    assert len(alerts(alerting)) == ALERTS_AT_ONCE_MAX + 2


def test_a_run_is_reported_again_only_after_progress(alerting):
    """Its failure is then reported too."""
    alerting.start()
    for makes_progress in (False, True, False):
        alerting.apply(ParkRun("w", alerting.run().epoch, "stuck"))
        drain(alerting)
        alerting.ask(ResumeRun("w", ""))
        if makes_progress:
            alerting.advance()
    alerting.advance(FAIL)
    assert alerts(alerting) == ["alert-w", "alert-w-0", "alert-w-1"]


def test_parked_runs_wait_for_a_node_that_can_run_the_handler(alerting):
    """Only the run that is still parked when the node is back is reported."""
    alerting.start("stuck")
    alerting.apply(DrainNode(1, "first", draining=True))
    alerting.apply(ParkRun("stuck", alerting.run("stuck").epoch, "stuck"))
    alerting.start("without a node")
    assert len(alerting.machine.parked) == 2
    assert not alerting.machine.alerts.waiting
    alerting.announce(1, ("T", 1), ("H", 1), incarnation="second")
    drain(alerting)
    assert alerts(alerting) == ["alert-stuck-0"]


def test_a_handler_that_is_removed_or_leaves_gets_no_alerts(alerting):
    """No message is left waiting for it."""
    alerting.announce(2, ("T", 1))
    alerting.start("a", origin=2)
    alerting.start("b", origin=2)
    alerting.configure(2, 3)
    alerting.advance(FAIL, name="a")
    alerting.configure(1, 2, 3)
    alerting.apply(DeclareHandler(1, None))
    alerting.advance(FAIL, name="b")
    assert not alerts(alerting)
    assert not alerting.machine.outbox.unanswered


@pytest.fixture
def watching(alerting):
    """The handler wants to know of steps that have been failing for 10 seconds."""
    alerting.apply(
        RaiseLevel(FAILING_STEPS, "test"), DeclareHandler(1, Handler(1, "H", (), 10**10))
    )
    alerting.start()
    return alerting


def test_a_failing_step_is_reported_once_and_on_time(watching, make_step):
    """The time counts from the first failure, and a long backoff does not delay the alert."""
    watching.advance(call := make_step(initial=100))
    watching.fail(call.step, at=50)
    watching.apply(at=59.9)
    assert (alerts(watching), watching.machine.next_due_ns) == ([], 60 * 10**9)
    watching.apply(at=60)
    assert len(alerts(watching)) == 1
    watching.apply(at=150)
    watching.fail(call.step, at=151)
    watching.apply(at=200)
    assert len(alerts(watching)) == 1


def test_a_long_attempt_is_reported_only_if_it_fails(watching, make_step):
    """One early failure must not raise an alarm about a step that is now making progress."""
    watching.advance(call := make_step())
    watching.fail(call.step, at=1)
    watching.apply(at=100)
    assert not alerts(watching)
    watching.fail(call.step, at=101)
    assert len(alerts(watching)) == 1


@pytest.mark.parametrize("seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in (1, 2, 3))])
def test_the_index_has_exactly_the_failing_steps(watching, make_step, seed):
    """Whatever happens to the steps, no time moves and no step gets two alerts."""
    random, now, since, calls = Random(seed), 0, {}, 0
    for _ in range(40):
        now += random.choice((0, 1, 6))
        watching.apply(at=now)
        steps, is_paused = watching.run().steps, watching.machine.hold_of("w")
        running = [key for key, step in sorted(steps.items()) if step.state is StepState.RUNNING]
        choice = random.random()
        if choice < 0.1 or is_paused:
            watching.ask(ResumeRun("w", "") if is_paused else PauseRun("w", "", ""))
        elif running and choice < 0.7:
            key = random.choice(running)
            since.setdefault(key, now * 10**9)
            watching.fail(key, failure=Failure(random.choice("AB"), ""))
        elif steps and choice < 0.8:
            watching.advance(CancelStep(random.choice(sorted(steps))))
        else:
            calls += 1
            watching.advance(make_step(f"s{calls}", attempts=random.choice((0, 0, 2))))
        expected = {}
        for key, step in watching.run().steps.items():
            if step.last_failure:
                error = ("T", step.last_failure.error_type, "")
                expected.setdefault(error, {})["w", key] = since[key]
        assert watching.machine.failing.by_error == watching.twin.failing.by_error == expected
    assert 0 < len(alerts(watching)) <= len(since)
    watching.ask(ResumeRun("w", ""))
    watching.advance(FAIL)
    assert not watching.machine.failing.by_error


@pytest.mark.parametrize("seed", range(3))
def test_a_run_starts_one_alert_for_each_type_of_error(watching, make_step, seed):
    """It does not matter how many steps fail, or when."""
    random, errors = Random(seed), set()
    watching.apply(RaiseLevel(LEVEL, "test"))
    for number in range(8):
        watching.advance(call := make_step(f"s{number}", initial=1000))
        errors.add(error := random.choice(("OSError", "KeyError", "TypeError")))
        at = watching.machine.clock_ns / 1e9 + random.choice((0, 3, 30))
        watching.fail(call.step, at=at, failure=Failure(error, f"row {number}"))
    watching.apply(at=500)
    assert len(alerts(watching)) == len(errors)


def test_a_later_outage_is_reported_after_a_day(watching, make_step):
    """The steps that the first alert has covered are never reported again."""
    watching.apply(RaiseLevel(LEVEL, "test"))
    first, second, later = calls = [make_step(name, initial=100) for name in "abc"]
    watching.advance(*calls)
    for call, at in ((first, 1), (second, 2), (later, 50), (second, 2 * ALERT_REPEAT_SECONDS)):
        watching.apply(at=at - 1)
        watching.fail(call.step, at=at)
        watching.apply(at=at + 10 * (call is not first))
    assert len(alerts(watching)) == 1
    watching.fail(later.step)
    assert len(alerts(watching)) == 2


def test_progress_does_not_hide_a_step_that_keeps_failing(watching, make_step):
    """It is not failing while it makes progress, but its alert counts from the first failure."""
    watching.apply(RaiseLevel(LEVEL, "test"))
    watching.advance(call := make_step())
    watching.fail(call.step, at=1)
    watching.apply(ReportProgress("w", watching.run().epoch, call.step, 2, 1, b"\x01", ()), at=5)
    watching.apply(at=20)
    assert not watching.machine.failing.by_error
    assert not watching.twin.failing.by_error
    watching.fail(call.step)
    assert len(watching.machine.failing.by_error) == len(alerts(watching)) == 1
