"""Nodes that were removed from a group, deleted their logs, and became members again."""

from itertools import product

import pytest

from flowactor.raft import (
    Append,
    AppendReply,
    Configuration,
    EntryKind,
    HardState,
    Receive,
    RefusalReason,
    Role,
)
from flowactor.simulation.checks.consensus.durable_log import SyncedLog
from tests.raft.cluster import Cluster


@pytest.fixture
def cluster():
    """Three nodes, led by node 1."""
    made = Cluster(3)
    made.elect(1)
    return made


def voters(cluster, node):
    """The voters of the node's current configuration."""
    return cluster.status(node).configuration.voters


@pytest.mark.parametrize("keeps", [True, False])
def test_returning_member_remembers_its_vote(keeps):
    """Node 3 votes for node 1, is removed, deletes its log and state, and starts again as a new
    learner. Then a delayed vote request of node 2 arrives. With its term and vote kept, node 3
    refuses. Without them, node 2 would lead the same term as node 1 (rule
    vote_is_durable_before_reply).
    """
    cluster = Cluster(5)
    cluster.campaign(2)
    while cluster.status(2).term == 0:
        cluster.deliver(cluster.network.pop(0))
    cluster.network.clear()
    cluster.sync(2)
    asked = {packet.receiver: Receive(2, packet.message) for packet in cluster.network}
    cluster.network.clear()
    cluster.step(5, asked[5])
    cluster.sync(5)
    (vote_of_5,) = [packet.message for packet in cluster.network]
    cluster.isolate(2, 5)
    cluster.elect(1, among=(3, 4))
    assert cluster.status(1).term == cluster.status(2).term == 1
    cluster.heal()
    cluster.isolate(2)
    cluster.tick(1, 3, 4, 5, times=4)
    cluster.change(1, 1, 2, 4, 5)
    cluster.settle()
    cluster.tick(1, 3, 4, 5, times=4)
    assert voters(cluster, 3) == (1, 2, 4, 5)
    assert cluster.status(1).commit_index == cluster.status(1).configuration_index

    promised = HardState(1, cluster.state(3).vote)
    cluster.crash(3, applied=0)
    cluster.checker.lost(3)
    cluster.members[3].disk = SyncedLog(configuration=Configuration())
    if keeps:
        cluster.members[3].disk.hard_state = promised
    cluster.start(3)
    cluster.network.clear()
    cluster.step(3, asked[3])
    cluster.sync(3)
    (answer,) = [packet.message for packet in cluster.network]
    assert answer.granted is not keeps
    cluster.step(2, Receive(5, vote_of_5))
    if keeps:
        cluster.step(2, Receive(3, answer))
        assert cluster.status(2).role is not Role.LEADER
    else:
        with pytest.raises(AssertionError, match="I1"):
            cluster.step(2, Receive(3, answer))


@pytest.fixture
def comeback(cluster):
    """Node 3 is removed, deletes its log, and becomes a member again before the leader drops its
    progress. It does not know yet that it is a member.
    """
    cluster.propose(1, b"x")
    cluster.settle()
    cluster.isolate(3)
    cluster.change(1, 1, 2)
    cluster.settle()
    cluster.drop(3)
    cluster.change(1, 1, 2, learners=(3,))
    cluster.settle()
    return cluster


def test_member_that_returns_without_a_log_catches_up(comeback):
    """The leader discards its old progress of the node. With it, it would take each rejection by
    the empty log for a stale one.
    """
    comeback.heal()
    comeback.tick(times=4)
    assert comeback.status(3).last_index == comeback.status(1).last_index
    assert voters(comeback, 3) == (1, 2)


def test_member_that_deletes_its_log_after_its_return_catches_up(cluster):
    """Node 3 is a learner again and has answered, when it reads of its earlier removal and deletes
    its replica. The leader notices that by a rejection from a later round. A delayed answer from an
    earlier round has no effect.
    """
    cluster.propose(1, b"x")
    cluster.settle()
    cluster.isolate(3)
    cluster.change(1, 1, 2)
    cluster.settle()
    cluster.change(1, 1, 2, learners=(3,))
    cluster.settle()
    cluster.heal()
    cluster.tick(times=2)
    status, leader = cluster.status(1), cluster.state(1).role
    match = dict(status.peers)[3].match_index
    assert match > 0
    cluster.step(1, Receive(3, AppendReply(status.term, False, 0, leader.round - 1, match)))
    assert dict(cluster.status(1).peers)[3].match_index == match
    cluster.network.clear()
    cluster.drop(3)
    cluster.tick(times=6)
    assert cluster.status(3).last_index == cluster.status(1).last_index
    assert dict(cluster.status(1).peers)[3].match_index == cluster.status(1).last_index
    assert voters(cluster, 3) == (1, 2)


@pytest.mark.parametrize("quiet", [False, True])
def test_learner_that_deleted_its_log_is_not_promoted(quiet):
    """A learner with the whole log deletes it, and shall become a voter before the leader notices.
    In a quiet group the leader would never notice. So it asks the learner first, which then has to
    catch up again.
    """
    cluster = Cluster(3, quiet_ticks=5 * quiet)
    cluster.elect(1)
    cluster.change(1, 1, 2, learners=(3,))
    cluster.settle()
    cluster.tick(times=60)
    assert dict(cluster.status(1).peers)[3].caught_up
    assert cluster.status(1).quiet is quiet
    cluster.drop(3)
    token = cluster.change(1, 1, 2, 3)
    cluster.settle()
    assert cluster.members[1].refused[token] is RefusalReason.NOT_CAUGHT_UP
    assert voters(cluster, 1) == (1, 2)
    cluster.tick(times=30)
    cluster.change(1, 1, 2, 3)
    cluster.settle()
    assert voters(cluster, 3) == (1, 2, 3)


def test_silent_learner_is_not_promoted(cluster):
    """A change that waits for a silent learner is refused in the end, at the latest when the leader
    steps down.
    """
    cluster.change(1, 1, 2, learners=(3,))
    cluster.settle()
    cluster.tick(times=25)
    cluster.isolate(3)
    silent = cluster.change(1, 1, 2, 3)
    second = cluster.change(1, 1)
    assert cluster.members[1].refused == {second: RefusalReason.CHANGE_PENDING}
    cluster.tick(1, 2, times=cluster.members[1].config.election_ticks_min)
    assert cluster.members[1].refused[silent] is RefusalReason.NOT_CAUGHT_UP
    cluster.heal()
    cluster.tick(times=4)
    cluster.isolate(1)
    deposed = cluster.change(1, 1, 2, 3)
    cluster.step(1, Receive(2, AppendReply(9, False, 0, 0)))
    assert cluster.members[1].refused[deposed] is RefusalReason.NOT_LEADER


@pytest.fixture
def forgetful():
    """Node 2 was isolated while node 4 was added, node 3 removed, and an entry committed by nodes 1
    and 4. Node 3 has deleted its log and starts again. Then only nodes 2 and 3 are up, which are
    two of the three voters in the configuration of node 2.
    """
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, b"x")
    cluster.settle()
    cluster.isolate(2)
    cluster.admit(1, 4)
    cluster.isolate(2)
    cluster.change(1, 1, 2, 4)
    cluster.settle()
    assert voters(cluster, 3) == (1, 2, 4)
    cluster.propose(1, b"precious")
    cluster.settle()
    assert b"precious" in [entry.data for entry in cluster.checker.committed]
    cluster.drop(3)
    cluster.network.clear()
    cluster.heal()
    for near, far in product((2, 3), (1, 4)):
        cluster.cut |= {(near, far), (far, near)}
    return cluster


def test_deleted_log_still_counts_in_votes(forgetful):
    """Node 3 acknowledged a configuration in which nodes 2 and 3 are no quorum. So it votes for no
    candidate without that entry (paper 5.4.1), although its own log is empty.
    """
    forgetful.tick(2, 3, times=60)
    assert forgetful.status(2).role is not Role.LEADER
    forgetful.heal()
    forgetful.isolate(3)
    forgetful.tick(1, 2, 4, times=60)
    assert forgetful.status(2).last_index == forgetful.status(1).last_index


def test_no_campaign_before_a_deleted_log_is_recovered(forgetful):
    """With only the beginning of the log, the node believes that it is a voter, and could win an
    election with the vote of node 2.
    """
    term, log = forgetful.state(1).term, forgetful.state(1).log
    entries = tuple(log.between(1, 3))
    assert [entry.kind for entry in entries][-1] is EntryKind.CONFIGURATION
    forgetful.step(3, Receive(1, Append(term, 0, 0, 3, forgetful.state(1).role.round, entries)))
    forgetful.sync(3)
    forgetful.network.clear()
    assert forgetful.status(3).last_index == 3
    forgetful.tick(2, 3, times=60)
    assert Role.LEADER not in (forgetful.status(2).role, forgetful.status(3).role)


def test_answers_of_an_earlier_membership_are_ignored(comeback):
    """A delayed answer from before the node's removal proves nothing about its new log."""
    term, round_before = comeback.status(1).term, comeback.state(1).role.round - 1
    comeback.step(1, Receive(3, AppendReply(term, True, 2, round_before)))
    assert dict(comeback.status(1).peers)[3].match_index == 0
