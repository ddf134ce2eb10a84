"""The rules that start alerts. The twin of ``group`` checks that restarts change nothing."""

import pytest

from flowactor.identity import ALERT_QUEUE, QUEUE_TYPE
from flowactor.limits import ALERT_BATCH_NS, ALERTS_AT_ONCE_MAX
from flowactor.machine.alert_handlers import DeclareHandler, Handler
from flowactor.machine.commands import FailRun
from flowactor.machine.failures import Failure
from flowactor.machine.level import FAILURE_HANDLERS, RaiseLevel
from flowactor.machine.operations import DrainNode, ParkRun
from flowactor.machine.queues.declarations import Declare
from flowactor.machine.queues.declared import Declaration
from flowactor.machine.requests import ResumeRun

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
