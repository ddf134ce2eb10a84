"""Slow disks. If all are slow, the group is slow. If only the leader's is, it steps down."""

import pytest

from flowactor.raft import Append, Propose, Receive, Role, Tick, Vote, VoteReply, WritePersisted
from tests.raft.cluster import Cluster, lone
from tests.raft.timed import TimedCluster, exactly, up_to

FAST = 0.005
SLOW = (0.6, 2.0, 5.0)


@pytest.mark.parametrize("latency", [exactly, up_to])
@pytest.mark.parametrize("seconds", SLOW)
@pytest.mark.parametrize("nodes", [3, 5])
def test_elections_end_while_votes_take_long_to_become_durable(nodes, seconds, latency):
    """An election takes three writes: the candidate's vote, the others' votes, and the first entry.
    One election is enough if all take the same time; otherwise a few may be needed.
    """
    for seed in range(5):
        cluster = TimedCluster(*[latency(seconds)] * nodes, seed=seed)
        cluster.run_until(lambda cluster=cluster: cluster.commit > 0, 2.0 + 8 * seconds)
        assert latency is up_to or cluster.cores[1].status().term == 1


@pytest.mark.long
@pytest.mark.parametrize("latency", [exactly, up_to])
@pytest.mark.parametrize("seconds", SLOW)
def test_leader_stays_if_all_disks_are_slow(seconds, latency):
    """Under constant load, the group commits at the speed of its disks, with few elections."""
    cluster = TimedCluster(*[latency(seconds)] * 3)
    cluster.run_until(lambda: cluster.commit > 0, 2.0 + 8 * seconds)
    elections, commit = len(cluster.leaders), cluster.commit
    cluster.run(60.0, every=0.2)
    assert len(cluster.leaders) - elections <= (0 if latency is exactly else 2)
    assert cluster.commit - commit > 200


@pytest.mark.long
@pytest.mark.parametrize("before", [FAST, 2.0])
@pytest.mark.parametrize("seconds", [1.0, 1e9])
def test_leader_with_the_slowest_disk_steps_down(before, seconds):
    """A quorum has entries durably that the leader has not (rule stalled_disk_loses_leadership). It
    does not matter that the other disks were slow recently.
    """
    for seed in range(5):
        cluster = TimedCluster(*[exactly(before)] * 3, seed=seed)
        cluster.run(20.0, every=0.2)
        leader = cluster.leader
        for node, disk in cluster.disks.items():
            disk.latency = exactly(seconds if node == leader else FAST)
        cluster.run(10.0, every=0.05)
        assert cluster.leader not in (0, leader)


def test_leader_stays_if_the_quorum_needs_its_disk():
    """With one of three nodes down, no leader could commit without this disk."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.crash(3)
    cluster.propose(1, b"x")
    for _ in range(60):
        cluster.step(1, Tick())
        cluster.step(2, Tick())
        cluster.settle(1)
    assert cluster.status(1).role is Role.LEADER
    cluster.sync(1)
    assert cluster.status(1).commit_index == cluster.status(1).last_index


def test_slow_follower_answers_heartbeats():
    """Every append has entries whose write takes longer than an election. The answers to heartbeats
    in between prove that the node follows.
    """
    cluster = Cluster(3)
    cluster.elect(1)
    for _ in range(60):
        cluster.step(1, Propose(1, (b"x",)), Tick())
        cluster.step(2, Tick())
        cluster.step(3, Tick())
        cluster.settle(1, 2, 3)
    assert cluster.status(1).role is Role.LEADER
    assert all(peer.ticks_silent < 5 for _, peer in cluster.status(1).peers)


def test_late_votes_still_count():
    """A candidate whose pre-vote for the next term is refused still wins the current term when its
    votes arrive.
    """
    cluster = Cluster(3)
    cluster.campaign(1)
    while cluster.status(1).term == 0:
        cluster.deliver(cluster.network.pop(0))
    cluster.network.clear()
    cluster.sync(1)
    cluster.settle(2, 3)
    cluster.campaign(1)
    cluster.settle(2, 3)
    assert (cluster.status(1).role, cluster.status(1).term) == (Role.CANDIDATE, 1)
    cluster.sync(2)
    cluster.settle()
    assert (cluster.status(1).role, cluster.status(1).term) == (Role.LEADER, 1)


def test_no_pre_vote_is_granted_while_a_vote_is_written():
    """The node cannot give the next vote before this one is durable, and the current election may
    still be won.
    """
    voter = lone()
    write = voter.step([Receive(2, Vote(1, 0, 0, pre=False))]).write
    asks = Receive(3, Vote(2, 0, 0, pre=True))
    assert voter.step([asks]).messages == [(3, VoteReply(1, False, pre=True))]
    voter.step([WritePersisted(write.number)])
    assert voter.step([asks]).messages == [(3, VoteReply(2, True, pre=True))]


def test_slow_vote_delays_the_next_campaign():
    """If a node's vote takes long to become durable, the node waits at least as long before it
    campaigns in a later term. When it hears a leader, its time-out is normal again.
    """
    voter = lone()
    write = voter.step([Receive(2, Vote(1, 0, 0, pre=False))]).write
    voter.step([Tick()] * 30)
    voter.step([WritePersisted(write.number)])
    assert voter.step([Tick()] * 60).messages == []
    write = voter.step([Receive(2, Append(1, 0, 0, 0, 1, ())), *[Tick()] * 20]).messages
    assert Vote in {type(message) for _, message in write}


def test_one_write_in_each_tick_has_the_commit_index():
    """So has each write of members. Only the hard state tells it to a restart."""
    cluster = Cluster()
    cluster.elect(1)
    cluster.join(4)

    def stored_after(act):
        before = cluster.status(1).commit_index
        act()
        cluster.settle()
        return cluster.members[1].disk.hard_state.commit == before

    def write():
        cluster.propose(1, b"x")

    cluster.tick(1)
    assert [stored_after(write) for _ in range(3)] == [True, False, False]
    assert stored_after(lambda: cluster.change(1, 1, 2, 3, learners=(4,)))
    cluster.tick(1)
    assert stored_after(write)
