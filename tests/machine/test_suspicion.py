"""Runs that may have killed processes: how their group counts, and when it parks them."""

import shlex
from copy import copy

import pytest

from flowactor.codec import records
from flowactor.levels import QUOTED_IDS
from flowactor.limits import LEVEL, SUSPICION_MAX
from flowactor.machine import Parking, RunParked
from flowactor.machine.commands import CompleteRun
from flowactor.machine.level import RaiseLevel
from flowactor.machine.operations import AnnounceNode, Suspect
from flowactor.machine.owners import ownership
from flowactor.machine.replies import Done, RunStatus
from flowactor.machine.requests import ResumeRun

KEY = ((), "boom", 0)
CERTAIN, POSSIBLE = 4, 1
TYPES = (("T", 1),)


class Cluster:
    """Processes of nodes come back and report suspects."""

    def __init__(self, group, make_step) -> None:
        self.group = group
        self.lives = 0
        group.apply(RaiseLevel(LEVEL, "9.9"))
        for name in ("w", "innocent"):
            group.start(name)
            group.advance(make_step("boom"), name=name)

    def died(self, *suspects, node=1):
        self.lives += 1
        reported = tuple(Suspect(*suspect) for suspect in suspects)
        return self.group.apply(AnnounceNode(node, f"life {self.lives}", TYPES, "", reported))


@pytest.fixture
def cluster(group, make_step):
    return Cluster(group, make_step)


def test_three_dead_processes_park_the_culprit(cluster, group):
    """Whichever nodes they belonged to. The run beside it was under less suspicion and goes on."""
    for node in (1, 2):
        cluster.died(("w", "boom", CERTAIN), ("innocent", "boom", POSSIBLE), node=node)
        assert group.run().status is RunStatus.RUNNING
    applied = cluster.died(("w", "boom", CERTAIN), ("innocent", "boom", POSSIBLE), node=3)
    run = group.run()
    assert (run.status, run.parking, run.owner) == (RunStatus.PARKED, Parking.BY_OWNER, 0)
    assert "step boom" in run.reason
    assert "`flowactor resume w`" in run.reason
    assert [notice.run_id for notice in applied.notices if isinstance(notice, RunParked)] == ["w"]
    assert group.run("innocent").status is RunStatus.RUNNING


def test_workflow_code_that_kills_is_parked_as_such(cluster, group):
    """Nobody may run this code, also not to replay it."""
    for _ in range(3):
        cluster.died(("w", "", CERTAIN))
    assert group.run().parking is Parking.KILLS
    assert "workflow code" in group.run().reason


def test_an_advance_clears_the_run(cluster, group):
    """Its code got further, so the count starts again."""
    for _ in range(2):
        cluster.died(("w", "boom", CERTAIN))
    assert group.run().suspicion == 2 * CERTAIN
    group.advance()
    assert group.run().suspicion == 0
    cluster.died(("w", "boom", CERTAIN))
    assert group.run().status is RunStatus.RUNNING


def test_a_repeated_announcement_counts_once(cluster, group):
    """A proposal may be repeated until it is committed."""
    cluster.died(("w", "boom", CERTAIN))
    cluster.lives -= 1
    cluster.died(("w", "boom", CERTAIN))
    assert group.run().suspicion == CERTAIN


def test_resume_starts_the_count_anew(cluster, group):
    """An operator may have deployed better code."""
    for _ in range(3):
        cluster.died(("w", "boom", CERTAIN))
    assert group.ask(ResumeRun("w", "")) == Done()
    run = group.run()
    assert (run.status, run.suspicion) == (RunStatus.RUNNING, 0)
    cluster.died(("w", "boom", CERTAIN))
    assert run.status is RunStatus.RUNNING


def test_reports_about_closed_and_unknown_runs(cluster, group):
    """The run may have ended elsewhere, before the node came back."""
    group.advance(CompleteRun(b"\x01"), consumed=())
    applied = cluster.died(("w", "boom", CERTAIN), ("unknown", "", CERTAIN))
    assert not [notice for notice in applied.notices if isinstance(notice, RunParked)]


def test_a_run_without_a_node_is_counted(cluster, group):
    """It is parked already, and continues once its code is there."""
    for node in group.voters:
        group.apply(AnnounceNode(node, "without", ()))
    assert group.run().parking is Parking.NO_NODE
    for _ in range(3):
        suspect = Suspect("w", "boom", CERTAIN)
        cluster.lives += 1
        group.apply(AnnounceNode(1, f"life {cluster.lives}", (), "", (suspect,)))
    assert group.run().parking is Parking.NO_NODE
    assert group.run().suspicion == SUSPICION_MAX


def test_an_announcement_without_suspects_keeps_its_bytes():
    """The first release reads it."""
    assert len(records.to_plain(AnnounceNode(1, "life", TYPES, "disk"))) == 5


@pytest.mark.parametrize("words", [["Ann's; echo $HOME"], ["--", "-1"]])
def test_the_advice_quotes_the_id(cluster, group, words):
    """Older nodes do not quote it, and all replicas must store the same reason."""
    run = copy(group.run())
    run.workflow_id = words[-1]
    assert shlex.split(ownership._crash_advice(run, "", QUOTED_IDS).split("`")[1])[2:] == words
    assert f"resume {words[-1]}`" in ownership._crash_advice(run, "", QUOTED_IDS - 1)
