"""Owners and epochs: which node runs a workflow, and when another takes over."""

import pytest

from flowactor.machine import (
    NodeAnnounced,
    OperationRefused,
    OwnerChanged,
    Parking,
    RunParked,
    RunResumed,
)
from flowactor.machine.commands import CompleteRun
from flowactor.machine.history import OwnerAssigned, Parked, Resumed
from flowactor.machine.operations import ParkRun, ReassignRuns
from flowactor.machine.replies import Done, RunStatus
from flowactor.machine.requests import ResumeRun, StartRun

KEY = ((), "s", 0)


def owners(group):
    return {run_id: run.owner for run_id, run in group.machine.runs.items()}


def test_runs_of_a_lost_node_go_to_the_least_loaded(group):
    """They are distributed over the other voters in the order of their ids, each with the next
    epoch.
    """
    for name in ("a", "b", "c", "d"):
        group.start(name, origin=1)
    group.start("e", origin=2)
    group.start("f", origin=2)
    applied = group.apply(ReassignRuns(1, 1))
    assert applied.notices == (
        OwnerChanged("a", "a", 3, 2),
        OwnerChanged("b", "b", 3, 2),
        OwnerChanged("c", "c", 2, 2),
        OwnerChanged("d", "d", 3, 2),
    )
    assert owners(group) == {"a": 3, "b": 3, "c": 2, "d": 3, "e": 2, "f": 2}
    assert [group.machine.nodes[node].owned for node in (1, 2, 3)] == [0, 3, 3]


def test_stale_epoch_refused(group):
    """A reassignment is valid only if its term equals that of the entry."""
    group.start()
    for term in (4, 6):
        before = group.machine.digest()
        (notice,) = group.apply(ReassignRuns(1, term), term=5).notices
        assert isinstance(notice, OperationRefused)
        assert group.machine.digest() == before
    assert group.apply(ReassignRuns(1, 5), term=5).notices == (OwnerChanged("w", "w", 2, 2),)


def test_the_old_owner_is_fenced(group, make_step):
    """After the hand-over the old epoch can no longer advance, fail or park anything. The new owner
    continues at the same position.
    """
    group.start()
    group.advance(make_step())
    group.apply(ReassignRuns(1, 1))
    before = group.machine.digest()
    group.advance(CompleteRun(b"stale"), epoch=1)
    group.fail(KEY, epoch=1)
    group.apply(ParkRun("w", 1, "stale"))
    assert group.machine.digest() == before
    group.complete(KEY, CompleteRun(b"done"))
    assert group.machine.find("w", "").result == b"done"


def test_a_lost_node_is_no_candidate_until_it_announces(group):
    """It gets no runs, not even as their origin. A second report changes nothing."""
    group.apply(ReassignRuns(2, 1), ReassignRuns(3, 1))
    assert group.start("a", origin=3).owner == 1
    before = group.machine.digest()
    group.apply(ReassignRuns(3, 1), ReassignRuns(77, 1))
    assert group.machine.digest() == before
    group.announce(3, ("T", 1))
    assert group.start("b", origin=3).owner == 3


def test_a_run_without_candidate_is_parked_until_its_code_appears(empty_group):
    """No other node has version 1, so its runs are parked with the reason. They continue with the
    node that brings the version, with a new epoch and new attempts of running steps.
    """
    group = empty_group
    group.announce(1, ("T", 1))
    group.announce(2, ("T", 2))
    group.start("a")
    group.start("b")
    applied = group.apply(ReassignRuns(1, 1))
    reason = "no live voter has registered 'T' version 1"
    assert applied.notices == (RunParked("a", "a", reason), RunParked("b", "b", reason))
    run = group.run("a")
    assert (run.status, run.parking, run.owner, run.epoch) == (
        RunStatus.PARKED,
        Parking.NO_NODE,
        0,
        1,
    )
    assert group.machine.find("a", "").reason == reason
    assert group.announce(9, ("T", 1)).notices == (NodeAnnounced(9, "first"),)
    applied = group.announce(2, ("T", 1), ("T", 2))
    assert applied.notices == (
        NodeAnnounced(2, "first"),
        RunResumed("a"),
        OwnerChanged("a", "a", 2, 2),
        RunResumed("b"),
        OwnerChanged("b", "b", 2, 2),
    )
    assert (run.status, run.parking, run.reason) == (RunStatus.RUNNING, Parking.NOT, "")
    assert group.history("a")[2:] == [Parked(reason), Resumed(), OwnerAssigned(2, 2)]


def test_a_parked_run_cannot_advance(group, make_step):
    """Not even with the right epoch and position."""
    group.start()
    group.apply(ParkRun("w", 1, "two sides disagree"))
    before = group.machine.digest()
    group.advance(make_step())
    assert group.machine.digest() == before


def test_a_run_parked_by_its_owner_waits_for_an_operator(group, make_step):
    """Announcements and lost nodes do not affect it. ``ResumeRun`` continues it once, with the next
    epoch and new attempts of running steps.
    """
    group.start()
    group.advance(make_step())
    applied = group.apply(ParkRun("w", 1, "two sides disagree"))
    assert applied.notices == (RunParked("w", "w", "two sides disagree"),)
    group.announce(2, ("T", 1), ("U", 1))
    group.apply(ReassignRuns(1, 1))
    run = group.run()
    assert (run.status, run.parking, run.owner) == (RunStatus.PARKED, Parking.BY_OWNER, 0)
    assert group.ask(ResumeRun("w", "")) == Done()
    assert (run.status, run.owner, run.epoch) == (RunStatus.RUNNING, 2, 2)
    assert run.steps[KEY].attempt == 2
    assert group.ask(ResumeRun("w", "")) == Done(changed=False)


def test_resuming_without_a_node_waits_for_one(empty_group):
    """The resumption stays in effect: the run continues as soon as a node has its code."""
    group = empty_group
    group.announce(1, ("T", 1))
    group.start()
    group.apply(ParkRun("w", 1, "look"))
    group.apply(ReassignRuns(1, 1))
    assert group.ask(ResumeRun("w", "")) == Done()
    assert group.run().parking is Parking.NO_NODE
    assert group.ask(ResumeRun("w", "")) == Done(changed=False)
    group.announce(3, ("T", 1))
    assert (group.run().status, group.run().owner) == (RunStatus.RUNNING, 3)


def test_resuming_a_closed_or_unknown_run(group):
    """A closed run stays closed; an unknown one is not found."""
    group.start()
    group.advance(CompleteRun(b""))
    assert group.ask(ResumeRun("w", "")).code == "AlreadyClosed"
    assert group.ask(ResumeRun("v", "")).code == "NotFound"


def test_a_restarted_node_starts_its_steps_again(group, make_step):
    """A new incarnation has lost its running steps: the owner stays, with the next epoch and new
    attempts. Another announcement of the same incarnation changes nothing.
    """
    group.start(origin=2)
    group.advance(make_step())
    assert group.announce(2, ("T", 1)).notices == (NodeAnnounced(2, "first"),)
    assert (group.run().epoch, group.run().steps[KEY].attempt) == (1, 1)
    applied = group.announce(2, ("T", 1), incarnation="second")
    assert applied.notices == (NodeAnnounced(2, "second"), OwnerChanged("w", "w", 2, 2))
    assert (group.run().owner, group.run().steps[KEY].attempt) == (2, 2)


@pytest.mark.parametrize("incarnation", ["first", "second"])
def test_a_node_that_no_longer_has_the_code_gives_its_runs_up(group, incarnation):
    """Another voter takes them over. Without one, they are parked."""
    group.start(origin=1)
    group.announce(1, ("U", 1), incarnation=incarnation)
    assert group.run().owner == 2
    group.announce(3, ("U", 1))
    group.announce(2, ("U", 1), incarnation=incarnation)
    assert group.run().parking is Parking.NO_NODE


def test_epochs_only_grow(group):
    """Over any sequence of hand-overs, parking and resuming, every owner has a higher epoch than
    all before (invariant I21), and the history shows it.
    """
    group.start()
    for number in range(12):
        group.apply(ReassignRuns(group.run().owner, 1))
        group.announce(number % 3 + 1, ("T", 1), incarnation=str(number))
        if number % 4 == 3:
            group.apply(ParkRun("w", group.run().epoch, "look"))
            group.ask(ResumeRun("w", ""))
    epochs = [fact.epoch for fact in group.history() if isinstance(fact, OwnerAssigned)]
    assert len(epochs) > 12
    assert epochs == list(range(2, len(epochs) + 2))


def test_the_origin_is_only_a_preference(group):
    """An origin that is not a voter, or is missing, does not matter."""
    body = StartRun("w", "w", "T", 1, b"", 0)
    assert group.ask(body).created
    assert group.run().owner == 1


def test_a_node_without_runs_is_announced_without_reading_the_open_runs(group, monkeypatch):
    """A new node repeats its announcement for as long as it copies the state."""
    group.announce(1, ("T", 1))
    group.start("w")
    with monkeypatch.context() as patch:
        patch.setattr("flowactor.machine.owners.ownership.Ownership._in_order", None)
        for _ in range(2):
            assert len(group.announce(2, ("T", 1)).notices) == 1
