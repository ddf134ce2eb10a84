"""Elections: a test for each rule."""

import pytest

from flowactor.limits import RECEIVING_TICKS_MAX
from flowactor.raft import (
    Append,
    AppendReply,
    HardState,
    Propose,
    ReadIndex,
    Receive,
    Receiving,
    RefusalReason,
    Restored,
    Role,
    Tick,
    Vote,
    VoteReply,
    WritePersisted,
)
from tests.raft.cluster import Cluster, lone, restored_disk

HEARTBEAT_1 = Append(1, 0, 0, 0, 1, ())


def core(term=0, vote=0, **settings):
    """A node that starts with this term and vote."""
    return lone(Restored(hard_state=HardState(term, vote, 0)), **settings)


def messages(effects, kind):
    return [(peer, message) for peer, message in effects.messages if isinstance(message, kind)]


def test_vote_is_durable_before_reply():
    """A vote is sent only in the step that reports term and vote, which are one record, as durable.
    After a restart the node still knows its vote (paper 5.2).
    """
    voter = core(term=1)
    effects = voter.step([Receive(2, Vote(2, 0, 0, pre=False))])
    assert effects.messages == []
    assert effects.write.hard_state == HardState(2, 2, 0)
    effects = voter.step([WritePersisted(effects.write.number)])
    assert effects.messages == [(2, VoteReply(2, True, pre=False))]
    again = core(term=2, vote=2)
    effects = again.step(
        [Receive(3, Vote(2, 9, 2, pre=False)), Receive(2, Vote(2, 0, 0, pre=False))]
    )
    assert effects.messages == [
        (3, VoteReply(2, False, pre=False)),
        (2, VoteReply(2, True, pre=False)),
    ]


def test_own_vote_is_durable_before_requests():
    """A candidate requests votes, and counts its own, only when its own vote is durable."""
    cluster = Cluster(3)
    cluster.forget_leader(2, 3)
    cluster.campaign(1)
    while cluster.network:
        cluster.deliver(cluster.network.pop(0))
    assert cluster.status(1).term == 1
    assert cluster.network == []
    cluster.sync(1)
    assert [packet.receiver for packet in cluster.network] == [2, 3]


def test_vote_of_a_past_term_is_never_sent():
    """A vote is dropped if the node enters a later term before the vote is durable."""
    voter = core()
    first = voter.step([Receive(2, Vote(1, 0, 0, pre=False))]).write
    second = voter.step([Receive(3, Vote(2, 0, 0, pre=False))]).write
    assert voter.step([WritePersisted(first.number)]).messages == []
    sent = voter.step([WritePersisted(second.number)]).messages
    assert sent == [(3, VoteReply(2, True, pre=False))]


def test_candidate_that_finds_a_leader_requests_no_votes():
    """The leader of the term is heard before the candidate's own vote is durable."""
    candidate = core()
    candidate.step([Tick()] * 20)
    asking = candidate.step([Receive(2, VoteReply(1, True, pre=True))])
    assert (candidate.status().role, candidate.status().term) == (Role.CANDIDATE, 1)
    heard = candidate.step([Receive(3, HEARTBEAT_1)])
    assert (candidate.status().role, candidate.status().leader) == (Role.FOLLOWER, 3)
    durable = candidate.step([WritePersisted(asking.write.number)])
    assert [messages(effects, Vote) for effects in (asking, heard, durable)] == [[], [], []]


def test_one_vote_per_term():
    """A node refuses a second candidate in the same term, but answers the first one again (paper
    5.2).
    """
    voter = core()
    asked = [Receive(2, Vote(1, 0, 0, pre=False)), Receive(3, Vote(1, 5, 0, pre=False))]
    write = voter.step([*asked, asked[0]]).write
    replies = messages(voter.step([WritePersisted(write.number)]), VoteReply)
    assert [(peer, reply.granted) for peer, reply in replies] == [(2, True), (3, False), (2, True)]


@pytest.mark.parametrize(
    ("last_index", "last_term", "granted"),
    [(3, 2, True), (2, 2, False), (4, 1, False), (1, 3, True), (4, 2, True)],
)
def test_vote_requires_an_up_to_date_log(last_index, last_term, granted):
    """The log with the later last term is more up-to-date; with equal terms, the longer log (paper
    5.4.1).
    """
    disk = restored_disk([1, 1, 2], term=2)
    restored = Restored(hard_state=disk.hard_state, entries=tuple(disk.entries))
    for pre in (True, False):
        voter = lone(restored)
        effects = voter.step([Receive(2, Vote(4, last_index, last_term, pre))])
        if effects.write:
            effects = voter.step([WritePersisted(effects.write.number)])
        assert [reply.granted for _, reply in effects.messages] == [granted]


def test_prevote_carries_term():
    """A refused pre-vote has the term of the refusing node, which the sender adopts without a vote.
    The request changes no term, clock or vote on other nodes (thesis 9.6).
    """
    refuser = core(term=5, vote=3)
    before = (refuser._state.election_elapsed, refuser._state.vote)
    effects = refuser.step([Receive(1, Vote(2, 9, 9, pre=True))])
    assert effects.messages == [(1, VoteReply(5, False, pre=True))]
    assert effects.write is None
    assert (refuser._state.election_elapsed, refuser._state.vote) == before

    asker = core(term=1)
    while not messages(effects, Vote):
        effects = asker.step([Tick()])
    assert effects.write is None
    assert asker.status().term == 1
    effects = asker.step([Receive(2, VoteReply(5, False, pre=True))])
    assert effects.write.hard_state == HardState(5, 0, 0)
    assert asker.status().role is Role.FOLLOWER


def test_granted_pre_vote_changes_nothing_on_the_voter():
    """The voter keeps its term, its vote and its election clock (thesis 9.6)."""
    voter = core(term=1)
    voter.step([Tick(), Tick()])
    effects = voter.step([Receive(2, Vote(2, 0, 0, pre=True))])
    assert effects.messages == [(2, VoteReply(2, True, pre=True))]
    assert effects.write is None
    assert voter._state.election_elapsed == 2
    assert (voter.status().term, voter._state.vote) == (1, 0)


def test_refused_candidate_waits():
    """When a quorum refuses, the candidate becomes a follower again, in its own term."""
    asker = core(term=1)
    while not messages(asker.step([Tick()]), Vote):
        pass
    assert asker.status().role is Role.CANDIDATE
    asker.step(
        [Receive(2, VoteReply(1, False, pre=True)), Receive(3, VoteReply(0, False, pre=True))]
    )
    assert (asker.status().role, asker.status().term) == (Role.FOLLOWER, 1)


def test_answers_to_earlier_requests_do_not_count():
    """Replies from another campaign, of another term or of the other kind are no votes."""
    asker = core(term=3)
    while not messages(asker.step([Tick()]), Vote):
        pass
    stale = [VoteReply(3, True, pre=True), VoteReply(2, True, pre=False), VoteReply(3, True, False)]
    asker.step([Receive(2, reply) for reply in stale])
    assert (asker.status().role, asker.status().term) == (Role.CANDIDATE, 3)


def test_disruptive_server_ignored():
    """A leader, and a node that heard one within the minimum election time-out, ignore vote
    requests of any term: they send no answer and adopt no term (thesis 4.2.3).
    """
    follower = core()
    write = follower.step([Receive(2, HEARTBEAT_1)]).write
    follower.step([WritePersisted(write.number), *[Tick()] * 9])
    effects = follower.step([Receive(3, Vote(9, 99, 9, pre=False))])
    assert (effects.messages, effects.write) == ([], None)
    assert follower.status().term == 1
    effects = follower.step([Receive(3, Vote(9, 99, 9, pre=True))])
    assert effects.messages == [(3, VoteReply(1, False, pre=True))]

    cluster = Cluster(3)
    cluster.elect(1)
    cluster.step(1, Receive(3, Vote(9, 99, 9, pre=False)))
    assert (cluster.status(1).role, cluster.status(1).term) == (Role.LEADER, 1)

    follower._state.election_ticks = 99
    follower.step([Tick()])
    assert follower.step([Receive(3, Vote(9, 99, 9, pre=False))]).write.hard_state.term == 9


def test_transfer_ignores_the_lease():
    """Nodes answer vote requests that the leader itself has caused, in spite of its lease (thesis
    3.10).
    """
    follower = core()
    follower.step([Receive(2, HEARTBEAT_1)])
    effects = follower.step([Receive(3, Vote(2, 0, 0, pre=False, transfer=True))])
    assert effects.write.hard_state == HardState(2, 3, 0)


def test_check_quorum_steps_down():
    """A leader that hears no quorum for an election time-out steps down. It refuses its pending
    reads and all later requests (thesis 6.2).
    """
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(1)
    token = cluster.read(1)
    cluster.tick(1, times=19)
    assert cluster.status(1).role is Role.LEADER
    assert token not in cluster.members[1].refused
    cluster.tick(1)
    assert (cluster.status(1).role, cluster.status(1).leader) == (Role.FOLLOWER, 0)
    assert cluster.members[1].refused[token] is RefusalReason.LOST_LEADERSHIP
    late = [cluster.propose(1, b"x"), cluster.read(1)]
    assert {cluster.members[1].refused[token] for token in late} == {RefusalReason.NOT_LEADER}


def test_vote_requests_do_not_count_for_check_quorum():
    """Node 2 does not hear the leader and sends it vote requests. Node 3 hears it, but its answers
    are lost. The leader steps down, and another one commits entries (I38).
    """
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {(1, 2), (3, 1)}
    cluster.propose(1, b"x")
    cluster.tick(times=100)
    leader = cluster.leader()
    assert leader in (2, 3)
    cluster.propose(leader, b"y")
    cluster.settle()
    assert cluster.status(leader).commit_index == cluster.status(leader).last_index


def tick_while_receiving(cluster, links, times):
    """Tick all nodes while a large frame arrives on each link from a sender to a receiver."""
    for _ in range(times):
        for sender, receiver in links:
            cluster.step(receiver, Receiving(sender))
        cluster.tick()


def test_a_large_message_stands_in_for_heartbeats_for_a_while():
    """The leader stays while its heartbeats are held up, but not forever, and commits nothing."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {(1, 2), (1, 3)}
    committed = cluster.status(1).commit_index
    cluster.propose(1, b"x")
    tick_while_receiving(cluster, cluster.cut, RECEIVING_TICKS_MAX)
    assert (cluster.leader(), cluster.status(1).commit_index) == (1, committed)
    tick_while_receiving(cluster, cluster.cut, 60)
    assert cluster.leader() in (2, 3)


def test_large_messages_of_a_former_leader_do_not_prevent_an_election():
    """A restarted leader sends large messages for another group, and vote requests for this one."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.restart(1)
    tick_while_receiving(cluster, [(1, 2), (1, 3)], RECEIVING_TICKS_MAX + 60)
    assert cluster.leader() is not None


def test_large_messages_and_vote_requests_do_not_count_for_check_quorum():
    """A leader that no follower hears steps down, whatever else the followers send it."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.cut = {(1, 2), (1, 3), (2, 3), (3, 2)}
    tick_while_receiving(cluster, [(2, 1), (3, 1)], RECEIVING_TICKS_MAX + 60)
    assert cluster.status(1).role is not Role.LEADER


def test_a_quorum_keeps_its_leader():
    """One silent follower of two does not depose the leader, however long it is silent."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.isolate(3)
    cluster.tick(1, 2, times=60)
    assert cluster.status(1).role is Role.LEADER


def test_stalled_disk_loses_leadership():
    """A leader whose oldest write does not finish steps down, although it hears all members. It
    does not campaign until its disk works again.
    """
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, b"x")
    for _ in range(11):
        cluster.step(1, Tick())
        cluster.settle(1)
    assert cluster.status(1).role is Role.FOLLOWER
    for _ in range(60):
        cluster.step(1, Tick())
    assert cluster.network == []
    cluster.sync(1)
    cluster.step(1, Tick())
    assert [packet.message.pre for packet in cluster.network] == [True, True]


def test_stalled_disk_does_not_block_the_group():
    """Another leader commits entries while the old leader's disk still hangs (I38)."""
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.propose(1, b"x")
    for _ in range(80):
        for node in (1, 2, 3):
            cluster.step(node, Tick())
        cluster.settle(1)
    leader = cluster.leader()
    assert leader in (2, 3)
    token = cluster.propose(leader, b"y")
    cluster.settle(1)
    _, first, _ = cluster.members[leader].accepted[token]
    assert cluster.status(leader).commit_index == first


def test_a_stuck_later_term_is_resolved():
    """A node in a later term that cannot win makes the leader step down by its refusal. The group
    continues in a term that includes the node (thesis 4.2.3, 9.6).
    """
    disks = {node: restored_disk([1, 1], term=1) for node in (1, 2)}
    cluster = Cluster(3, disks={**disks, 3: restored_disk([1], term=7)})
    cluster.isolate(3)
    cluster.elect(1)
    cluster.heal()
    cluster.tick(times=80)
    assert cluster.status(cluster.leader()).term > 7
    assert len({cluster.status(node).commit_index for node in (1, 2, 3)}) == 1


def test_sole_voter_leads_at_once():
    """A sole voter campaigns at its first tick, and leads when its vote is durable."""
    node = core(voters=(1,))
    write = node.step([Tick()]).write
    assert node.status().role is Role.CANDIDATE
    node.step([WritePersisted(write.number)])
    assert node.status().role is Role.LEADER


def test_slow_disk_only_delays_a_sole_voter():
    """A node does not campaign again before its vote is durable. Otherwise each campaign would
    queue another write, and with a disk slower than a tick the election would never end.
    """
    node = core(voters=(1,))
    write = node.step([Tick()]).write
    for _ in range(5):
        assert node.step([Tick()]).write is None
    assert node.status().term == 1
    node.step([WritePersisted(write.number)])
    assert node.status().role is Role.LEADER


def test_election_time_outs_differ():
    """Time-outs are within their limits, vary, and depend only on the seed (paper 5.2)."""

    def waits(seed):
        node = lone(seed=seed)
        found, ticks = [], 0
        while len(found) < 50:
            ticks += 1
            if messages(node.step([Tick()]), Vote):
                found.append(ticks)
                ticks = 0
        return found

    first = waits(1)
    assert set(first) == set(range(10, 21))
    assert first == waits(1) != waits(2)


def test_new_leader_knows_how_long_the_old_one_was_silent():
    """A new leader measures the old leader's silence from its last message, and the others' from
    now. A message from the old leader ends its silence.
    """
    cluster = Cluster(3)
    cluster.elect(1)
    cluster.tick(1, times=2)
    cluster.crash(1)
    cluster.tick(2, times=5)
    assert cluster.status(2).leader_ticks_silent == 5
    cluster.elect(2)
    status = cluster.status(2)
    silent = {peer: known.ticks_silent for peer, known in status.peers}
    assert status.previous_leader == 1
    assert silent == {1: 6, 3: 0}
    cluster.tick(2)
    assert dict(cluster.status(2).peers)[1].ticks_silent == 7
    assert dict(cluster.status(2).peers)[3].ticks_silent == 1
    cluster.step(2, Receive(1, AppendReply(1, True, 0, 0)))
    assert dict(cluster.status(2).peers)[1].ticks_silent == 0


def test_unknown_nodes_are_answered_but_their_votes_do_not_count():
    """A node that is missing in this configuration may be a member of a later one. So it gets
    answers and can lead, but its own votes do not count here (thesis 4.1).
    """
    node = core()
    effects = node.step([Receive(9, HEARTBEAT_1)])
    assert (node.status().leader, effects.write.hard_state.term) == (9, 1)
    candidate = core()
    while candidate.status().role is not Role.CANDIDATE:
        candidate.step([Tick()])
    candidate.step([Receive(9, VoteReply(1, granted=True, pre=True))])
    assert candidate.status().term == 0


def test_only_a_leader_accepts_requests():
    """Other nodes refuse proposals and reads, and their status names the leader."""
    node = core()
    node.step([Receive(2, HEARTBEAT_1)])
    effects = node.step([Propose(1, (b"x",)), ReadIndex(2)])
    assert effects.refused == [(1, RefusalReason.NOT_LEADER), (2, RefusalReason.NOT_LEADER)]
    assert node.status().leader == 2
