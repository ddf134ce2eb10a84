"""Checks of client calls: each accepts valid histories and names violations."""

import pytest
from hypothesis import given

from flowactor.machine.replies import Done, Rejected, Written
from flowactor.simulation.checks.clients import (
    Held,
    ObservedCall,
    RepliedOnce,
    check_acknowledged_everywhere,
    check_fresh_reads,
    check_no_phantoms,
    check_session_order,
    describe,
    final_reads,
)
from flowactor.simulation.checks.linearizability import check_linearizable
from flowactor.simulation.failure import CheckFailed
from tests.simulation.checks.variable_histories import (
    PLANS,
    delete,
    executed,
    history,
    read,
    swap,
    write,
)

CHECKS = (check_fresh_reads, check_session_order, check_no_phantoms)


@pytest.mark.long
@given(plans=PLANS)
def test_what_was_executed_passes_every_check(plans):
    """Histories that are linearizable by construction, with deletes and unknown outcomes, pass
    every check.
    """
    for check in CHECKS:
        check(executed(plans))


WRONG = [
    (check_fresh_reads, "I14", [write(1, 0, 1, "a", 1), read(2, 2, 3)]),
    (
        check_fresh_reads,
        "I14",
        [swap(1, 0, 1, 3, "a"), write(1, 2, 3, "b", 4), read(2, 4, 9, 0, 3)],
    ),
    (
        check_fresh_reads,
        "I14",
        [delete(1, 0, 1, changed=False), write(1, 2, 3, "a", 1), read(2, 4, 5)],
    ),
    (check_session_order, "I20", [read(1, 0, 1, "b", 2), read(1, 2, 3, "a", 1)]),
    (check_session_order, "I20", [write(1, 0, 1, "b", 2), read(1, 2, 3, "a", 1)]),
    (check_no_phantoms, "I20", [read(1, 0, 1, "a", 1), write(2, 2, 3, "a", 1)]),
    (check_no_phantoms, "I20", [write(2, 0, 1, "a", 1), read(1, 2, 3, "b", 1)]),
    (check_no_phantoms, "I20", [write(2, 0, 1, "a", 1), read(1, 2, 3, "a", 2)]),
]


@pytest.mark.parametrize(("check", "name", "rows"), WRONG)
def test_what_is_wrong_is_named(check, name, rows):
    """Each violation is reported under its invariant, together with the read."""
    with pytest.raises(CheckFailed, match=r"read\(\) -> Held") as caught:
        check(history(*rows))
    assert caught.value.checker == name


RIGHT = [
    (check_fresh_reads, [write(1, 0, 2, "a", 1), read(2, 2, 3)]),
    (check_fresh_reads, [write(1, 0, None, "a"), read(2, 2, 3)]),
    (check_fresh_reads, [write(1, 0, 1, "a", 5), delete(2, 1, 2, changed=True), read(2, 4, 5)]),
    (check_fresh_reads, [delete(2, 0, None), write(1, 1, 2, "a", 5), read(2, 4, 5)]),
    (check_fresh_reads, [write(1, 0, 1, "a", 5), read(2, 4, 9), delete(3, 8, 20, changed=True)]),
    (check_session_order, [read(1, 0, 1, "b", 2), read(2, 2, 3, "a", 1)]),
    (check_session_order, [read(1, 0, 5, "b", 2), read(1, 2, 3, "a", 1)]),
    (check_no_phantoms, [write(2, 1, None, "a"), read(1, 0, 2, "a", 1)]),
]


@pytest.mark.parametrize(("check", "rows"), RIGHT)
def test_what_may_be_is_left_alone(check, rows):
    """Concurrent, unanswered or unrelated calls, and calls around a delete, are no violations."""
    check(history(*rows))


def test_other_keys_are_other_histories():
    """Versions of different keys are independent."""
    (one,) = history(write(1, 0, 1, "a", 5))
    check_fresh_reads([one, ObservedCall(1, 2, "y", "read", (), 4, 5, Held(None, 0))])


def test_acknowledged_commands_are_everywhere():
    """I17: a command missing on one replica is reported with the replica."""
    applied = {1: {("s", 1), ("s", 2)}, 2: {("s", 1)}, 3: {("s", 1), ("s", 2)}}
    check_acknowledged_everywhere([("s", 1)], applied)
    with pytest.raises(CheckFailed, match=r"I17: sequence 2 of session 's' .* missing on node 2"):
        check_acknowledged_everywhere([("s", 1), ("s", 2)], applied)


def test_final_values_fit_the_history():
    """I17: the final state of each replica counts as a read that must fit the history."""
    rows = history(write(1, 0, 1, "a", 1), write(1, 2, 3, "b", 2))
    held = {1: {"x": Held("b", 2)}, 2: {"x": Held("b", 2)}}
    check_linearizable([*rows, *final_reads(held, ["x"], 10)])
    for wrong in ({"x": Held("a", 1)}, {}):
        with pytest.raises(CheckFailed, match=r"node 2 .*<-- fits nowhere"):
            check_linearizable([*rows, *final_reads({**held, 2: wrong}, ["x"], 10)], checker="I17")


def test_equal_commands_have_equal_replies():
    """I19: a command may be answered again by any node and entry, but only with the same reply.
    Reopened and expired sessions are no violations.
    """
    judge = RepliedOnce()
    judge.applied(1, 5, [("s", 0, Done()), ("s", 1, Written(1)), ("t", 1, Written(2))])
    judge.applied(2, 5, [("s", 0, Done(False)), ("s", 1, Written(1)), ("t", 1, Written(2))])
    judge.applied(1, 6, [("s", 1, Written(1)), ("t", 1, Rejected("SessionExpired", "long ago"))])
    with pytest.raises(CheckFailed, match=r"I19: sequence 1 of session 's' .* entry 9 on node 3"):
        judge.applied(3, 9, [("s", 1, Written(3))])


def test_an_operation_is_described_in_one_line():
    """The line contains client, times, request and answer, or says that the outcome is unknown."""
    done, lost = history(write(1, 1_500_000_000, 2_000_000_000, "a", 3), delete(2, 7, None))
    line = " ".join(describe(done).split())
    assert line == "client 1 #1 1.500000000 - 2.000000000 s write('a') -> Wrote(version=3)"
    assert describe(lost).endswith("s  delete() -> unknown")


def test_an_answer_before_its_question_is_refused():
    """A call with an answer earlier than its request cannot be recorded."""
    with pytest.raises(AssertionError):
        ObservedCall(1, 1, "x", "read", (), 5, 4, Held(None, 0))
