"""Which parked runs a node may recover."""

import pytest

from flowactor.levels import PARKED_RUNS_RECOVER
from flowactor.limits import SUSPICION_MAX
from flowactor.machine import OperationRefused, Parking
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import AnnounceNode, DrainNode, ParkRun, RecoverRun, Suspect
from flowactor.machine.replies import RunStatus
from flowactor.machine.requests import PauseRun, ResumeRun, TerminateRun

CODE = (("T", 1),)


@pytest.fixture(autouse=True)
def _upgraded(group):
    group.apply(RaiseLevel(PARKED_RUNS_RECOVER, "test"))


def test_the_node_that_asks_first_becomes_the_owner(group):
    """It gets the run even if another node has fewer runs, and a second request is refused."""
    group.start("other", origin=3)
    group.start()
    group.apply(ParkRun("w", 1, "mismatch", is_mismatch=True))
    assert group.run().parking is Parking.MISMATCH
    group.apply(RecoverRun("w", 1, 3, "first"), RecoverRun("w", 1, 2, "first"))
    assert (group.run().status, group.run().owner, group.run().epoch) == (RunStatus.RUNNING, 3, 2)
    group.apply(ParkRun("w", 2, "mismatch", is_mismatch=True), RecoverRun("w", 1, 2, "first"))
    assert group.run().status is RunStatus.PARKED


@pytest.mark.parametrize(
    "obstacle",
    [
        lambda group: group.ask(PauseRun("w", "", "")),
        lambda group: group.apply(DrainNode(2, "first")),
        lambda group: group.configure(1, 3),
        lambda group: group.announce(2, *CODE, incarnation="second"),
        lambda group: group.announce(2, ("T", 2)),
        lambda group: group.apply(
            AnnounceNode(3, "second", CODE, suspects=(Suspect("w", "", SUSPICION_MAX),))
        ),
    ],
    ids=["paused", "draining", "not a voter", "restarted", "other version", "kills processes"],
)
def test_a_request_that_is_no_longer_valid_is_refused(group, obstacle):
    """Something happens between the node's replay and its request."""
    group.start()
    group.apply(ParkRun("w", 1, "mismatch", is_mismatch=True))
    obstacle(group)
    (notice,) = group.apply(RecoverRun("w", 1, 2, "first")).notices
    assert isinstance(notice, OperationRefused)
    assert group.run().status is RunStatus.PARKED


@pytest.mark.parametrize(
    "parking",
    [
        ParkRun("w", 1, "its code blocks"),
        AnnounceNode(1, "second", CODE, suspects=(Suspect("w", "", SUSPICION_MAX),)),
        AnnounceNode(1, "second", CODE, suspects=(Suspect("w", "step", SUSPICION_MAX),)),
    ],
    ids=["blocked", "workflow code kills", "step kills"],
)
def test_other_parked_runs_wait_for_an_operator(group, parking):
    """A successful replay says nothing about why these runs were parked."""
    group.start()
    group.apply(parking)
    group.apply(RecoverRun("w", group.run().epoch, 2, "first"))
    assert group.run().status is RunStatus.PARKED


HISTORY_DIFFERS = (
    "T v1, run w, activation 0: the workflow's code asks for something else than its history"
    " (command 1 of an activation):\n  recorded: step 0/a\n  this code: step 0/b"
)
STATE_DIFFERS = (
    "the stored state does not fit this code: T.items\nRepair the code and"
    " `flowactor resume T/a`, or give up the message with `flowactor skip T/a`"
)


@pytest.mark.parametrize(
    "reason",
    [HISTORY_DIFFERS, STATE_DIFFERS, "T version 1 is not registered on node 1"],
    ids=["history", "actor", "version"],
)
def test_a_mismatch_from_an_earlier_release_is_recognized(group, reason):
    """Earlier releases only say in the reason why they parked a run."""
    group.start()
    group.apply(ParkRun("w", 1, reason), RecoverRun("w", 1, 2, "first"))
    assert (group.run().status, group.run().owner) == (RunStatus.RUNNING, 2)


def test_a_terminated_run_cannot_be_resumed_after_its_recovery(group):
    """It would have ended in the same way if it had stayed parked."""
    group.start()
    group.apply(ParkRun("w", 1, "mismatch", is_mismatch=True), RecoverRun("w", 1, 2, "first"))
    group.ask(TerminateRun("w", "", ""))
    assert group.ask(ResumeRun("w", "")).code == "AlreadyClosed"
