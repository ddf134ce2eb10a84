"""Starting a run: idempotent by workflow id, with a chosen owner, or refused with a helpful
message.
"""

import pytest

from flowactor.codec.payloads.api import encode_exact
from flowactor.levels import EXACT_VALUES
from flowactor.machine import Parking, RunClosed, RunOpened
from flowactor.machine.commands import CompleteRun
from flowactor.machine.entries import ClientOperation
from flowactor.machine.events import RunStarted
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import ReassignRuns
from flowactor.machine.replies import Rejected, RunStatus, Started
from flowactor.machine.requests import StartRun


def start(
    workflow_id="w", run_id="r", kind="T", version=1, arguments=b"input", origin=1, timeout=0
):
    return StartRun(workflow_id, run_id, kind, version, arguments, origin, timeout)


def test_a_start_opens_a_run(group):
    """The run exists with its input as the first inbox item, at epoch 1 and position 0."""
    run = group.start(at=7)
    assert (run.status, run.owner, run.epoch, run.position) == (RunStatus.RUNNING, 1, 1, 0)
    assert run.started_ns == run.now_ns == 7_000_000_000
    assert run.inbox == {1: RunStarted(b"input")}


def test_duplicate_start(group):
    """The same type and input returns the existing run, open or closed, in memory or in rows.
    Another input or type is a conflict.
    """
    first = group.ask(start())
    assert first == Started("w", "r", 1, created=True)

    def again():
        assert group.ask(start(run_id="other")) == Started("w", "r", 1, created=False)
        assert group.ask(start(run_id="other", arguments=b"else")).code == "AlreadyExists"
        assert group.ask(start(run_id="other", kind="U")).code == "AlreadyExists"

    again()
    group.advance(CompleteRun(b"done"), name="r")
    again()
    group.flush()
    again()
    assert group.machine.runs == {}


def test_a_repeated_start_may_have_another_form(group):
    """Equal arguments are the same input, in any order of a dict and in the form of any level."""
    one, two = ([{"a": 1, "b": 2}], [{"b": 2, "a": 1}])
    old, new = (encode_exact(two, None, "", level=level) for level in (2, EXACT_VALUES))
    assert group.ask(start(arguments=encode_exact(one, None, ""))).created
    assert group.ask(start(arguments=new)).code == "AlreadyExists", "the rule of level 1"
    group.apply(RaiseLevel(EXACT_VALUES, "0.3.0"))
    assert group.ask(start(arguments=new)) == Started("w", "r", 1, created=False)
    assert group.ask(start(arguments=old)) == Started("w", "r", 1, created=False)


@pytest.mark.parametrize("flushed", [True, False])
def test_a_run_id_is_taken_once(group, flushed):
    """Two workflow ids cannot share a run id, even after the first run has closed."""
    group.ask(start())
    assert group.ask(start("v", "r")).code == "AlreadyExists"
    group.advance(CompleteRun(b""), name="r")
    if flushed:
        group.flush()
    assert group.ask(start("v", "r")).code == "AlreadyExists"


def test_unregistered_type(empty_group):
    """An unregistered type is refused with a list of the registered ones. Once a node announces it,
    it starts.
    """
    refused = empty_group.ask(start())
    assert refused.code == "UnknownWorkflowType"
    assert "none" in refused.message
    empty_group.announce(1, ("U", 1), ("U", 3))
    assert empty_group.ask(start()).message.endswith("registered are: U v1, U v3")
    empty_group.announce(1, ("T", 1))
    assert empty_group.ask(start()) == Started("w", "r", 1, created=True)


def test_version_zero_is_the_highest_registered_anywhere(empty_group):
    """The chosen version is fixed in the reply and in the run, and the owner has it."""
    empty_group.announce(1, ("T", 1))
    empty_group.announce(2, ("T", 1), ("T", 4))
    assert empty_group.ask(start(version=0)) == Started("w", "r", 4, created=True)
    assert (empty_group.run("r").version, empty_group.run("r").owner) == (4, 2)


def test_a_version_that_no_voter_has_is_refused(empty_group):
    """The message lists the available versions. Those of a learner do not count."""
    empty_group.announce(1, ("T", 1), ("T", 2))
    empty_group.announce(9, ("T", 5))
    for version in (3, 5, 0):
        refused = empty_group.ask(start(version=version))
        assert refused.code == "UnknownWorkflowType"
        assert refused.message.endswith("1, 2, 5")


def test_the_origin_owns_the_run_if_it_can(empty_group):
    """The node that received the request owns the run, however loaded it is."""
    empty_group.announce(1, ("T", 1))
    empty_group.announce(2, ("T", 1))
    for name in ("a", "b", "c"):
        assert empty_group.start(name, origin=2).owner == 2


def test_otherwise_the_least_loaded_voter_owns_the_run(empty_group):
    """Learners, lost voters and voters without the version own nothing. Closed runs do not
    count.
    """
    empty_group.announce(9, ("T", 1))
    empty_group.announce(1, ("T", 2))
    empty_group.announce(2, ("T", 1))
    empty_group.announce(3, ("T", 1))
    origins = {"a": 9, "b": 1, "c": 7, "d": 2}
    owners = {name: empty_group.start(name, origin).owner for name, origin in origins.items()}
    assert owners == {"a": 2, "b": 3, "c": 2, "d": 2}
    for name in "acd":
        empty_group.advance(CompleteRun(b""), name=name)
    assert empty_group.start("e", origin=9).owner == 2
    empty_group.apply(ReassignRuns(3, 1))
    assert empty_group.start("f", origin=3).owner == 2


def test_a_start_whose_nodes_are_all_lost_waits_parked(empty_group):
    """Known code without a live node is not an error of the caller: the run is created and
    parked.
    """
    empty_group.announce(2, ("T", 1))
    empty_group.apply(ReassignRuns(2, 1))
    run = empty_group.start()
    assert (run.status, run.parking, run.owner) == (RunStatus.PARKED, Parking.NO_NODE, 0)
    assert "'T' version 1" in run.reason
    empty_group.announce(2, ("T", 1))
    assert (run.status, run.owner, run.epoch) == (RunStatus.RUNNING, 2, 2)


@pytest.mark.parametrize("fields", [{"workflow_id": ""}, {"run_id": ""}, {"timeout": -1}])
def test_an_invalid_start_is_refused(group, fields):
    """Invalid fields are rejected, not raised."""
    assert group.ask(start(**fields)).code == "InvalidInput"
    assert group.machine.runs == {}


def test_a_run_that_closes_before_a_flush_writes_only_final_rows(group):
    """Its row, its name and its history are written, but nothing that is already gone."""
    group.flush()
    group.start()
    applied = group.advance(CompleteRun(b"done"))
    assert RunClosed("w", RunStatus.COMPLETED) in applied.notices
    tables = {write.table for write in group.flush()}
    assert tables == {"meta", "runs", "workflows", "history", "sessions", "session_replies"}


def test_started_runs_found_by_scanning_state(group, make_rows):
    """A new machine finds every open run in the rows, with type, version, inbox and owner. Closed
    runs are not loaded, but can be found.
    """
    group.start("a")
    group.start("b")
    group.start("c")
    group.advance(CompleteRun(b"done"), name="b")
    group.flush()
    restored = type(group.machine)(group.voters, group.rows)
    assert sorted(restored.runs) == ["a", "c"]
    run = restored.runs["a"]
    assert (run.workflow_type, run.version, run.owner) == ("T", 1, 1)
    assert run.inbox == {1: RunStarted(b"input")}
    assert restored.find("b", "").result == b"done"
    assert restored.find("", "b") == restored.find("b", "b") == group.machine.find("b", "")


def test_finding_a_run(group):
    """By workflow id, by run id or by both, but never by a pair that does not belong together."""
    group.start("a")
    assert group.machine.find("a", "").run_id == "a"
    assert group.machine.find("", "a") == group.machine.find("a", "a")
    assert group.machine.find("b", "a") is None
    assert group.machine.find("a", "b") is None
    assert group.machine.find("", "") is None


def test_notices_of_a_start(group):
    """A new run gives one notice; a start that finds an existing run gives none."""
    first = group.apply(ClientOperation("s", 1, 1, start()))
    second = group.apply(ClientOperation("s", 2, 1, start()))
    assert first.notices[0] == RunOpened("r")
    assert second.notices == ()
    assert not isinstance(second.replies[0][2], Rejected)
