"""The level of a group: which records and rules its log may use, from which entry on."""

import pytest

from flowactor.codec import records
from flowactor.errors import StorageRefused
from flowactor.levels import SIGNALS_BEFORE_THE_END
from flowactor.limits import ENDS_REFUSED_MAX, LEVEL
from flowactor.machine import Machine, OperationRefused, StepState
from flowactor.machine.commands import CompleteRun
from flowactor.machine.events import RunStarted
from flowactor.machine.history import Closed
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import InboxRef
from flowactor.machine.replies import Done, Ending, Rejected, RunStatus
from flowactor.machine.requests import CancelRun, PauseRun, RetryRun, SignalRun, TerminateRun

KEY = ((), "s", 0)
SIGNAL = SignalRun("w", "", "hello", b"\x80")


@pytest.fixture
def risen(group):
    """A group at the newest level, with a started run."""
    group.apply(RaiseLevel(LEVEL, "9.9"))
    group.announce(1, ("T", 1))
    group.start()
    group.advance()
    return group


def test_a_group_begins_at_level_1_and_never_falls(group):
    """A late copy of an older entry changes nothing."""
    assert group.machine.level == 1
    group.apply(RaiseLevel(2, "0.2.0"))
    group.apply(RaiseLevel(1, "0.1.0"))
    assert group.machine.level == 2
    group.check()


def test_an_unknown_level_names_the_version_to_install(group, make_rows):
    """Whether the level comes from the log or from the rows, the error names the version to
    install.
    """
    with pytest.raises(StorageRefused, match=r"level 99.*install flowactor 7\.1"):
        Machine((1,), make_rows()).apply(1, 1, _batch(RaiseLevel(99, "7.1")))
    group.apply(RaiseLevel(2, "7.1"))
    group.flush()
    with pytest.raises(StorageRefused, match=r"level 2, but.*level 1: install flowactor 7\.1"):
        Machine((1,), group.rows, known=1)


def _batch(operation):
    from flowactor.machine.entries import decode_batch, encode_batch

    return decode_batch(encode_batch(0, [records.encode(operation)]))


def test_signals_at_level_1_do_not_hold_up_the_end(group):
    """Entries at level 1 keep the rule of the first release."""
    group.announce(1, ("T", 1))
    group.start()
    group.ask(SIGNAL)
    group.advance(CompleteRun(b"\x01"), consumed=(InboxRef(1),))
    assert group.machine.find("w", "").status is RunStatus.COMPLETED
    group.check()


def test_a_run_keeps_the_level_at_which_it_started(group):
    """Its code learns the level from its first event, which has the bytes of the first release at
    level 1.
    """
    group.announce(1, ("T", 1))
    group.start("old")
    group.apply(RaiseLevel(LEVEL, "9.9"))
    group.start("new")
    old, new = (group.run(name).inbox[1] for name in ("old", "new"))
    assert (old.level, new.level) == (1, LEVEL)
    assert records.to_plain(old) == (10, old.arguments)
    assert new == RunStarted(old.arguments, LEVEL)
    group.check()


def test_a_run_does_not_end_while_a_signal_waits(risen):
    """The run's code ended before the signal was in the log. It must be activated again with the
    signal.
    """
    assert risen.ask(SIGNAL) == Done()
    (refused,) = risen.advance(CompleteRun(b"\x01"), consumed=()).notices
    assert refused == OperationRefused("w", "Advance", refused.reason, stale=True)
    risen.advance(CompleteRun(b"\x01"))
    assert risen.machine.find("w", "").status is RunStatus.COMPLETED
    risen.check()


def test_a_run_ends_under_any_load(risen):
    """After the third refusal in a row, new signals are turned away. That reply is not recorded, so
    a retry with the same sequence gets the current one.
    """
    for _ in range(ENDS_REFUSED_MAX):
        assert risen.ask(SIGNAL) == Done()
        risen.advance(CompleteRun(b"\x01"), consumed=())
    assert risen.ask(SIGNAL) == Ending("w")
    risen.sequence -= 1
    assert risen.ask(SIGNAL) == Ending("w")
    risen.advance()  # the code continues instead of ending
    risen.sequence -= 1
    assert risen.ask(SIGNAL) == Done()
    risen.advance(CompleteRun(b"\x01"))
    assert isinstance(risen.ask(SIGNAL), Rejected)
    risen.check()


def test_a_paused_run_accepts_signals_after_refused_ends(risen):
    """No activation will come for which the sender could wait."""
    for _ in range(ENDS_REFUSED_MAX):
        risen.ask(SIGNAL)
        risen.advance(CompleteRun(b"\x01"), consumed=())
    risen.ask(PauseRun("w", "", "look first"))
    assert risen.ask(SIGNAL) == Done()
    risen.check()


def test_retry_now_ends_the_back_off(risen, make_step):
    """Steps that are backing off start at once; running steps are not affected. No retry is left in
    the queue.
    """
    other = ((), "other", 0)
    risen.advance(make_step(initial=60), make_step("other"))
    assert risen.ask(RetryRun("w", "")) == Done(changed=False)
    risen.fail(KEY)
    assert risen.ask(RetryRun("w", "")) == Done(changed=True)
    steps = risen.run().steps
    assert {key: (step.state, step.attempt) for key, step in steps.items()} == {
        KEY: (StepState.RUNNING, 2),
        other: (StepState.RUNNING, 1),
    }
    assert risen.machine.next_due_ns is None
    risen.check()


def test_a_cancellation_does_not_hold_up_the_end(risen):
    """A pending cancellation request is satisfied by the end of the run."""
    risen.ask(CancelRun("w", "", "enough"))
    risen.advance(CompleteRun(b"\x01"), consumed=())
    assert risen.machine.find("w", "").status is RunStatus.COMPLETED


def test_the_history_names_signals_that_a_terminated_run_missed(risen):
    """A terminated run ends at once, and its history names the signals that it did not receive."""
    risen.ask(SIGNAL)
    risen.ask(SignalRun("w", "", "bye", b"\x80"))
    risen.ask(TerminateRun("w", "", "enough"))
    risen.flush()
    *_, (*_, last) = risen.rows.scan("history", ("w",))
    assert records.decode(last) == Closed(RunStatus.TERMINATED, "enough", ("hello", "bye"))
    assert SIGNALS_BEFORE_THE_END == 2
    risen.check()
