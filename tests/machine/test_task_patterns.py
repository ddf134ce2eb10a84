"""The entry that lets a task begin records its first activation, if its owner has a pattern."""

import pytest
from attrs import evolve

from flowactor.levels import TASK_PATTERNS
from flowactor.machine.execution.first_calls import FirstCall
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import (
    DeclarePattern,
    FinishSteps,
    ParkRun,
    RecoverRun,
    ReportDisk,
    TaskPattern,
)
from flowactor.machine.requests import SignalRun, StartRun
from flowactor.machine.start_policy import StartPolicy
from tests.machine.conftest import SECOND, step

STEP = evolve(step(), arguments=b"")
DECLARED = DeclarePattern(1, "first", "mail", TaskPattern(TASK_PATTERNS, (), STEP), 11)
OTHER = TaskPattern(TASK_PATTERNS, (), evolve(STEP, start_to_close_ns=SECOND))


@pytest.fixture
def group(group):
    """Node 1 has a pattern, and owns a task that is due after one second."""
    group.apply(RaiseLevel(TASK_PATTERNS, "test"))
    for node in (1, 2):
        group.announce(node, ("T", 1))
    group.apply(DECLARED)
    call, policy = FirstCall("mail", b"arguments", TASK_PATTERNS), StartPolicy(delay_ns=SECOND)
    group.ask(StartRun("w", "w", "T", 1, b"input", 1, policy=policy, first_call=call))
    return group


def test_the_pattern_gets_the_arguments_of_the_task(group):
    """A voter with the same pattern does not object, even under another version of Python."""
    group.apply(evolve(DECLARED, node=2, python=14))
    assert not group.run().steps
    group.apply(at=1)
    recorded = group.history()[-1]
    assert recorded.commands == (evolve(STEP, arguments=b"arguments"),)
    assert (recorded.now_ns, recorded.python) == (SECOND, 11)
    assert (group.run().inbox, group.run().steps[STEP.step].attempt) == ({}, 1)


@pytest.mark.parametrize(
    "operations",
    [
        [evolve(DECLARED, node=2, pattern=OTHER)],
        [FinishSteps(1, "first")],
        [ReportDisk(node, is_full=True) for node in (1, 2)],
    ],
    ids=["disagreement", "drain", "full disks"],
)
def test_the_owner_has_to_begin_the_task_in_unusual_times(group, operations):
    """The run is then activated like any other."""
    group.apply(*operations)
    group.apply(at=1)
    assert (group.run().position, len(group.run().inbox)) == (0, 1)


def test_a_task_with_another_event_has_no_pattern(group):
    """Only its code knows what to do with the event."""
    group.ask(SignalRun("w", "", "hello", b""))
    group.apply(at=1)
    assert not group.run().position


@pytest.mark.parametrize("is_restart", [True, False])
def test_a_pattern_ends_with_its_process_or_term(group, is_restart):
    """The next process may have other code, and a new leader may follow a crash."""
    if is_restart:
        group.announce(2, incarnation="without the code")
        group.announce(1, ("T", 1), incarnation="second")
        group.apply(DECLARED)
    group.apply(at=1, term=1 if is_restart else 2)
    assert (group.run().owner, group.run().position) == (1, 0)


@pytest.mark.parametrize(("has_not_begun", "attempt"), [(True, 1), (False, 2)])
def test_a_parked_task_keeps_an_attempt_that_has_not_begun(group, has_not_begun, attempt):
    """Any other attempt counts as interrupted."""
    group.apply(at=1)
    group.apply(ParkRun("w", group.run().epoch, "no code", True, has_not_begun))
    group.apply(RecoverRun("w", group.run().epoch, 2, "first"))
    assert (group.run().owner, group.run().steps[STEP.step].attempt) == (2, attempt)


@pytest.mark.parametrize(("only_for", "position"), [("first", 1), ("another", 0)])
def test_a_local_kind_needs_the_process_that_checked_it(group, only_for, position):
    """The classes of any other process might refuse the arguments."""
    call = FirstCall("mail", b"arguments", TASK_PATTERNS, only_for)
    policy = StartPolicy(delay_ns=SECOND)
    group.ask(StartRun("local", "local", "T", 1, b"input", 1, policy=policy, first_call=call))
    group.apply(at=1)
    assert (group.run("local").owner, group.run("local").position) == (1, position)
