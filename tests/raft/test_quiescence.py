"""Quiescence: a test for each part of the rule *quiet_group_wakes*."""

import pytest

from flowactor.raft import (
    Append,
    AppendReply,
    Configuration,
    EntriesLoaded,
    Propose,
    ReadIndex,
    Receive,
    RefusalReason,
    Role,
    SnapshotStaged,
    Tick,
    TimeoutNow,
    TransferLeadership,
    Vote,
    WakeGroup,
    WritePersisted,
)
from flowactor.raft.membership import configuration_entry
from tests.raft.cluster import Cluster

QUIET = 10
PATIENCE = 20
"""The longest election time-out of these tests."""


def quiet(cluster):
    """The quiet nodes."""
    up = [node for node, member in cluster.members.items() if member.raft is not None]
    return [node for node in up if cluster.status(node).quiet]


def lull(cluster):
    """Let time pass until the cluster does nothing more."""
    cluster.tick(times=QUIET + 5)


@pytest.fixture
def cluster():
    """Three voters, led by node 1, with quiescence enabled."""
    cluster = Cluster(3, quiet_ticks=QUIET)
    cluster.elect(1)
    return cluster


@pytest.fixture
def asleep(cluster):
    """The same cluster with all nodes quiet."""
    cluster.propose(1, b"x")
    cluster.settle()
    lull(cluster)
    assert quiet(cluster) == [1, 2, 3]
    return cluster


def test_idle_group_goes_quiet(cluster):
    """Leader, followers and learners with equal logs and commit indexes go quiet. From then on,
    ticks cause no message, write or other change.
    """
    cluster.join(4)
    cluster.change(1, 1, 2, 3, learners=(4,))
    cluster.propose(1, b"x")
    cluster.settle()
    lull(cluster)
    assert quiet(cluster) == [1, 2, 3, 4]
    places = {(cluster.status(n).last_index, cluster.status(n).commit_index) for n in (1, 2, 3, 4)}
    assert places == {(3, 3)}
    for node, member in cluster.members.items():
        before = cluster.status(node)
        effects = member.raft.step([Tick()] * 1000)
        assert (effects.messages, effects.write, effects.status_changed) == ([], None, False)
        assert cluster.status(node) == before


@pytest.mark.long
def test_quiescence_is_off_by_default():
    """Without ``quiet_ticks`` heartbeats never stop."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.tick(times=500)
    assert quiet(cluster) == []


def test_busy_group_stays_awake(cluster):
    """Proposals and reads keep a group awake, even with long pauses."""
    for _ in range(10):
        cluster.propose(1, b"x")
        cluster.tick(times=QUIET - 2)
        cluster.read(1)
        cluster.tick(times=QUIET - 2)
        assert quiet(cluster) == []


def test_leader_goes_quiet_last(cluster):
    """The leader repeats its request until all members have answered, so a lost request or answer
    does no harm.
    """
    cluster.cut = {(1, 3)}
    cluster.tick(times=QUIET + 3)
    assert quiet(cluster) == [2]
    cluster.cut = {(3, 1)}
    cluster.tick(times=3)
    assert quiet(cluster) == [2, 3]
    cluster.heal()
    cluster.tick(times=3)
    assert quiet(cluster) == [1, 2, 3]


def test_sole_voter_goes_quiet():
    """A sole voter goes quiet without answers, and wakes for requests."""
    cluster = Cluster(1, quiet_ticks=QUIET)
    cluster.elect(1)
    cluster.tick(times=QUIET + 2)
    assert quiet(cluster) == [1]
    token = cluster.propose(1, b"x")
    cluster.settle()
    assert token in cluster.members[1].accepted
    assert cluster.members[1].applied == 2


@pytest.mark.parametrize("role", ["voter", "learner"])
def test_dead_members_do_not_prevent_quiescence(cluster, role):
    """The others go quiet without a member that is silent for longer than an election takes. When
    its node returns, the leader is woken and sends it the missing entries.
    """
    cluster.join(4)
    cluster.change(1, 1, 2, 3, learners=(4,))
    cluster.settle()
    lost = 3 if role == "voter" else 4
    others = [node for node in (1, 2, 3, 4) if node != lost]
    cluster.crash(lost)
    cluster.propose(1, b"x")
    cluster.tick(times=PATIENCE + 2 * QUIET)
    assert quiet(cluster) == others
    cluster.start(lost)
    for node in others:
        cluster.step(node, WakeGroup())
    cluster.tick(times=5)
    assert cluster.members[lost].applied == cluster.members[1].applied == 3
    lull(cluster)
    assert quiet(cluster) == [1, 2, 3, 4]


def test_returning_voter_wakes_the_group(asleep):
    """A node that restarts among quiet ones hears no leader and requests votes. It is refused, and
    then hears the leader.
    """
    term = asleep.status(1).term
    asleep.restart(3)
    asleep.tick(times=PATIENCE + 3)
    assert (asleep.leader(), asleep.status(1).term, asleep.status(3).leader) == (1, term, 1)
    lull(asleep)
    assert quiet(asleep) == [1, 2, 3]


@pytest.mark.parametrize(
    "event", [Propose(7, (b"y",)), ReadIndex(7), TransferLeadership(7, 3), WakeGroup()]
)
def test_requests_to_the_leader_wake_the_group(asleep, event):
    """The leader serves the request, and wakes the others in the same step."""
    asleep.step(1, event)
    asleep.settle()
    assert quiet(asleep) == []
    assert asleep.leader() == (3 if isinstance(event, TransferLeadership) else 1)
    assert (7 in asleep.members[1].reads) == isinstance(event, ReadIndex)
    asleep.tick(times=3)
    assert len({member.applied for member in asleep.members.values()}) == 1
    lull(asleep)
    assert quiet(asleep) == [1, 2, 3]


def test_request_to_a_quiet_follower_wakes_the_group(asleep):
    """The follower refuses the request and wakes. If it does not hear the leader within an election
    time-out, it wakes the others. The leader is not deposed.
    """
    term = asleep.status(1).term
    asleep.step(2, Propose(7, (b"y",)))
    assert asleep.members[2].refused[7] is RefusalReason.NOT_LEADER
    assert quiet(asleep) == [1, 3]
    asleep.tick(times=PATIENCE)
    assert quiet(asleep) == []
    assert (asleep.leader(), asleep.status(1).term) == (1, term)


@pytest.mark.parametrize("woken", [2, 3])
def test_quiet_group_replaces_a_dead_leader(asleep, woken):
    """One follower is told that the leader's node has failed. Within three election time-outs there
    is another leader, which commits entries.
    """
    asleep.crash(1)
    asleep.tick(times=5 * PATIENCE)
    assert quiet(asleep) == [2, 3]
    asleep.step(woken, WakeGroup())
    asleep.tick(times=3 * PATIENCE)
    leader = asleep.leader()
    assert leader in (2, 3)
    token = asleep.propose(leader, b"y")
    asleep.settle()
    assert token in asleep.members[leader].accepted
    assert asleep.members[leader].applied == asleep.status(leader).last_index


def test_quiet_follower_grants_a_repeated_vote_request(asleep):
    """It wakes and refuses at first, because the leader may be alive. After an election time-out it
    grants the vote.
    """
    asleep.crash(1)
    asleep.status(2)
    last = asleep.status(2)
    ask = Receive(3, Vote(last.term + 1, last.last_index, last.term, pre=True))
    asleep.step(2, ask)
    assert not asleep.status(2).quiet
    (refusal,) = asleep.network
    assert not refusal.message.granted
    asleep.network.clear()
    for _ in range(asleep.members[2].config.election_ticks_min):
        asleep.step(2, Tick())
    asleep.network.clear()
    asleep.step(2, ask)
    assert [packet.message.granted for packet in asleep.network] == [True]


def test_isolated_quiet_leader_serves_nothing(asleep):
    """Another leader was elected while this one was quiet. It notices at the next request, because
    it has no quorum.
    """
    asleep.isolate(1)
    for node in (2, 3):
        asleep.step(node, WakeGroup())
    asleep.tick(times=3 * PATIENCE)
    assert asleep.status(1).quiet
    assert asleep.leader() in (2, 3)
    asleep.propose(asleep.leader(), b"new")
    asleep.settle()
    read, token = asleep.read(1), asleep.propose(1, b"old")
    asleep.tick(times=PATIENCE + 1)
    assert read not in asleep.members[1].reads
    assert asleep.members[1].refused[read] is RefusalReason.LOST_LEADERSHIP
    assert asleep.status(1).commit_index < asleep.members[1].accepted[token][1]
    assert asleep.status(1).role is not Role.LEADER


def test_old_quiet_leader_is_woken_when_its_node_returns(asleep):
    """The others have another leader, and are quiet again without the old one. When the connection
    is back, the new leader is woken, and the old one learns of it.
    """
    asleep.isolate(1)
    for node in (2, 3):
        asleep.step(node, WakeGroup())
    asleep.tick(times=6 * PATIENCE)
    assert quiet(asleep) == [1, 2, 3]
    leader = asleep.leader()
    assert leader in (2, 3)
    asleep.heal()
    asleep.step(leader, WakeGroup())
    lull(asleep)
    assert asleep.status(1).leader == leader
    assert quiet(asleep) == [1, 2, 3]


@pytest.mark.parametrize("lacks", ["entry", "commit", "write"])
def test_follower_that_lags_stays_awake(cluster, lacks):
    """A follower answers that it is awake if it lacks an entry, does not know that all are
    committed, or has not written them yet.
    """
    cluster.propose(1, b"x")
    append = next(packet.message for packet in cluster.network if packet.receiver == 2)
    cluster.network = [packet for packet in cluster.network if packet.receiver == 3]
    while cluster.network or cluster.members[3].queue:
        if cluster.network:
            cluster.deliver(cluster.network.pop(0))
        cluster.sync(1)
        cluster.sync(3)
    assert cluster.status(1).commit_index == 2
    if lacks != "entry":
        cluster.step(2, Receive(1, append))
    if lacks != "write":
        cluster.sync(2)
    commit = 1 if lacks == "commit" else 2
    cluster.network.clear()
    cluster.step(2, Receive(1, Append(1, 2, 1, commit, 99, (), quiet=True)))
    assert not cluster.status(2).quiet
    assert [packet.message.quiet for packet in cluster.network] == [False]


def test_quiet_follower_wakes_if_the_leader_has_another_log(asleep):
    """A request for quiescence with another log position shows that the logs differ."""
    status = asleep.status(2)
    asleep.step(2, Receive(1, Append(status.term, 9, 1, 9, 99, (), quiet=True)))
    assert not asleep.status(2).quiet


def test_removed_node_does_not_wake_the_group(asleep):
    """Vote requests of an unknown node are ignored, unless its log is ahead. Then this node may
    have missed a change of members.
    """
    status = asleep.status(2)
    for pre in (True, False):
        asleep.step(2, Receive(9, Vote(status.term + 5, status.last_index, status.term, pre=pre)))
    assert quiet(asleep) == [1, 2, 3]
    asleep.step(2, Receive(9, Vote(status.term + 5, 99, status.term + 4, pre=True)))
    assert quiet(asleep) == [1, 3]


def test_late_answers_do_not_wake_a_leader(asleep):
    """Repeated answers of quiet members, and results from the disk, do not wake the leader. An
    answer from a member that is awake does.
    """
    status = asleep.status(1)
    late = AppendReply(status.term, True, status.last_index, 1, quiet=True)
    asleep.step(1, Receive(2, late), WritePersisted(1), Tick())
    asleep.step(1, EntriesLoaded(2, 0, ()), SnapshotStaged(2, None))
    assert (quiet(asleep), asleep.network) == ([1, 2, 3], [])
    asleep.step(1, Receive(2, AppendReply(status.term, True, status.last_index, 1)))
    assert quiet(asleep) == [2, 3]
    asleep.settle()
    assert quiet(asleep) == []


@pytest.mark.parametrize("message", [TimeoutNow(0), AppendReply(9, False, 0, 0)])
def test_any_other_message_wakes(asleep, message):
    """A quiet node wakes even if the message is stale, because it may have missed something."""
    asleep.step(1, Receive(2, message))
    assert not asleep.status(1).quiet


def test_member_that_lags_keeps_the_group_awake(cluster):
    """A member that answers and lacks entries gets them before the group goes quiet, even if it was
    dead when the leader first asked for quiescence.
    """
    cluster.crash(3)
    cluster.propose(1, b"x")
    cluster.tick(times=PATIENCE + QUIET - 3)
    assert quiet(cluster) == []
    cluster.start(3)
    cluster.tick(times=3)
    assert cluster.members[3].applied == 2
    lull(cluster)
    assert quiet(cluster) == [1, 2, 3]


def test_change_of_members_ends_before_quiescence(cluster):
    """The group leaves the joint configuration first, and new members go quiet with the others."""
    cluster.add_learners(1, 4, 5)
    cluster.change(1, 1, 4, 5)
    cluster.settle()
    cluster.tick(times=3)
    lull(cluster)
    assert {1, 4, 5} <= set(quiet(cluster))
    assert not any(cluster.status(node).configuration.is_joint for node in (1, 4, 5))


def test_entries_wake_a_follower(asleep):
    """An append with entries ends quiescence on the receiver."""
    status = asleep.status(2)
    entry = configuration_entry(status.term, status.last_index + 1, Configuration((1, 2, 3)))
    place = (status.last_index, status.term, status.commit_index)
    asleep.step(2, Receive(1, Append(status.term, *place, 99, (entry,))))
    assert not asleep.status(2).quiet
