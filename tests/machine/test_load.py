"""Runs that start or wake up go to the voters that have capacity."""

from collections import Counter

import pytest

from flowactor.levels import BALANCED_OWNERS
from flowactor.machine.commands import ArmTimer, CompleteRun
from flowactor.machine.level import RaiseLevel
from flowactor.machine.notices import OwnerBalanced
from flowactor.machine.operations import DrainNode
from flowactor.machine.requests import SignalRun, StartRun
from flowactor.machine.requests.control import PauseRun, ResumeRun
from flowactor.machine.start_policy import StartPolicy
from tests.machine.conftest import SECOND, step

STEP, TIMER = step().step, ((), "timer", 0)
NAMES = [f"run-{number}" for number in range(12)]


@pytest.fixture
def three(group):
    group.apply(RaiseLevel(BALANCED_OWNERS, "test"))
    return group


def shares(group):
    counts = Counter(run.owner for run in group.machine.runs.values())
    return [counts[node] for node in (1, 2, 3)]


def occupy_node_1(group, count=4):
    """Give node 1 runs with a step in progress."""
    group.apply(DrainNode(2, "first"), DrainNode(3, "first"))
    for name in NAMES[:count]:
        group.start(name)
        group.advance(step(), name=name)
    group.apply(DrainNode(2, "first", draining=False), DrainNode(3, "first", draining=False))


def test_a_single_run_stays_where_it_was_started(three):
    """Neither finished runs nor waiting runs make a node busy."""
    for number, name in enumerate(NAMES):
        assert three.start(name, origin=2).owner == 2
        three.advance(ArmTimer(TIMER, 60 * SECOND) if number % 2 else CompleteRun(b""), name=name)


def test_a_burst_of_starts_is_spread(three):
    """The node that takes the requests gets a somewhat smaller share."""
    for name in NAMES:
        three.start(name)
    assert sorted(shares(three)) == [3, 4, 5]
    assert shares(three)[0] == 3


def test_older_levels_keep_their_rule(group):
    """Below level 8, the node that takes a start owns the run."""
    group.apply(RaiseLevel(BALANCED_OWNERS - 1, "test"))
    assert {group.start(name).owner for name in NAMES} == {1}


def test_one_long_step_does_not_make_a_node_busy(three):
    """The relay of an outbox is such a step, and the runs that it starts need no further hop."""
    occupy_node_1(three, 1)
    assert three.start("w", at=1).owner == 1
    assert three.start("next").owner != 1


def test_only_nodes_with_the_code_get_runs(three):
    """A node that lacks the workflow, or is shutting down, is passed over although it is idle."""
    three.announce(2, ("Other", 1))
    three.apply(DrainNode(3, "first"))
    assert {three.start(name).owner for name in NAMES} == {1}


def test_delayed_runs_are_spread_when_they_begin(three):
    """They wait on the node that took them."""
    for name in NAMES:
        three.ask(StartRun(name, name, "T", 1, b"", 1, policy=StartPolicy(delay_ns=SECOND)))
    assert shares(three) == [12, 0, 0]
    three.apply(at=1)
    assert shares(three) == [4, 4, 4]


@pytest.mark.parametrize("cause", ["timer", "signal"])
def test_runs_that_wake_up_together_are_spread(three, cause):
    """Each run that moves has a new epoch, which fences its previous owner."""
    for name in NAMES:
        three.start(name)
        three.advance(ArmTimer(TIMER, 60 * SECOND), name=name)
    assert shares(three) == [12, 0, 0]
    three.apply(at=60 if cause == "timer" else 1)
    for name in NAMES if cause == "signal" else ():
        three.ask(SignalRun(name, "", "go", b""))
    assert max(shares(three)) <= 5
    assert all(run.epoch == 1 + (run.owner != 1) for run in three.machine.runs.values())


def test_a_retry_moves_without_losing_an_attempt(three):
    """The new owner makes the attempt that was due."""
    three.start()
    three.advance(step())
    three.fail(STEP)
    occupy_node_1(three)
    applied = three.apply(at=100)
    assert [type(each) for each in applied.notices].count(OwnerBalanced) == 1
    assert (three.run().owner, three.run().steps[STEP].attempt) == (2, 2)


def test_a_step_in_progress_is_not_interrupted(three):
    """The run stays on its busy node when it gets a signal, and when its pause ends."""
    three.start()
    three.advance(step())
    occupy_node_1(three)
    three.ask(SignalRun("w", "", "go", b""), at=10)
    three.ask(PauseRun("w", "", ""))
    three.ask(ResumeRun("w", ""), at=20)
    assert (three.run().owner, three.run().epoch, three.run().steps[STEP].attempt) == (1, 1, 1)


def test_a_run_that_has_hardly_waited_stays(three):
    """Otherwise a lively run with a long history would be replayed again and again."""
    three.start()
    three.advance()
    occupy_node_1(three)
    three.ask(SignalRun("w", "", "go", b""))
    assert three.run().owner == 1
