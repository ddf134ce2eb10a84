"""Protocol scenarios as readable transcripts, which are stored in ``transcripts/``."""

from flowactor.raft import (
    Append,
    AppendReply,
    Propose,
    ReadIndex,
    RefusalReason,
    Role,
    ShareCommit,
    TransferLeadership,
    Vote,
    VoteReply,
    WakeGroup,
)
from tests.raft.cluster import restored_disk
from tests.raft.transcript import RecordedCluster


def test_election_with_pre_vote(transcript):
    """A node asks for pre-votes first. Votes are sent only when they are durable, and then the
    blank entry is committed (paper 5.2, thesis 9.6).
    """
    cluster = RecordedCluster()
    cluster.heading("the election timeout of 1 ends")
    cluster.elect(1)
    assert cluster.status(1).commit_index == 1
    cluster.heading("the next heartbeat has the commit index")
    cluster.tick(1, times=2)
    assert [cluster.status(node).commit_index for node in (1, 2, 3)] == [1, 1, 1]
    transcript("election", cluster.lines)


def test_read_path(transcript):
    """A read waits for a commit in the leader's own term, and for a round that began after the read
    (thesis 6.4).
    """
    cluster = RecordedCluster()
    cluster.recording = False
    cluster.lose = lambda packet: isinstance(packet.message, Append)
    cluster.elect(1)
    cluster.recording = True
    cluster.heading("no entry of this term is committed, so the read waits")
    early = cluster.read(1)
    assert early not in cluster.members[1].reads
    cluster.lose = lambda packet: False
    cluster.tick(1, times=2)
    cluster.settle()
    assert cluster.members[1].reads == {early: 1}
    cluster.heading("two reads and a proposal in one step share a round")
    cluster.step(1, ReadIndex(101), Propose(103, (b"x",)), ReadIndex(102))
    cluster.settle()
    assert cluster.members[1].reads == {early: 1, 101: 1, 102: 1}
    cluster.heading("a client of 3 waits for the commit index")
    cluster.step(1, ShareCommit((3,)))
    cluster.settle()
    assert cluster.status(3).commit_index == 2
    transcript("read_path", cluster.lines)


FIGURE_7 = {
    1: [1, 1, 1, 4, 4, 5, 5, 6, 6, 6],
    2: [1, 1, 1, 4, 4, 5, 5, 6, 6],
    3: [1, 1, 1, 4],
    4: [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 6],
    5: [1, 1, 1, 4, 4, 5, 5, 6, 6, 6, 7, 7],
    6: [1, 1, 1, 4, 4, 4, 4],
    7: [1, 1, 1, 2, 2, 2, 3, 3, 3, 3, 3],
}


def test_followers_converge_figure7(transcript):
    """The logs (a) to (f) in figure 7 of the paper become equal to the leader's, each after a few
    rejections.
    """
    disks = {node: restored_disk(terms, term=7) for node, terms in FIGURE_7.items()}
    cluster = RecordedCluster(7, disks=disks)
    cluster.heading("figure 7: 1 will lead term 8, followers (a) to (f) are 2 to 7")
    cluster.record_logs()
    cluster.recording = False
    cluster.lose = lambda packet: isinstance(packet.message, Append)
    cluster.elect(1)
    cluster.recording = True
    for node in range(2, 8):
        cluster.heading(f"1 and follower ({'abcdef'[node - 2]}), node {node}")
        cluster.lose = lambda packet, node=node: node not in {packet.sender, packet.receiver}
        cluster.between = {1, node}
        cluster.tick(1, times=2)
    cluster.recording = False
    cluster.lose = lambda packet: False
    cluster.tick(1, times=2)
    cluster.heading("all logs are equal")
    cluster.record_logs()
    for node in FIGURE_7:
        assert cluster.terms(node) == FIGURE_7[1] + [8]
        assert cluster.status(node).commit_index == 11
    transcript("figure_7", cluster.lines)


def figure_8():
    """Figure 8 up to (c): a majority has an entry of term 2, and its leader now leads term 4."""
    disks = {node: restored_disk([1], term=1) for node in range(1, 6)}
    cluster = RecordedCluster(5, disks=disks, append_bytes_max=1)
    cluster.message_types = (Append, AppendReply)
    cluster.heading("(a) 1 leads term 2, and only node 2 gets its entry 2")
    cluster.lose = lambda packet: isinstance(packet.message, Append) and packet.receiver > 2
    cluster.elect(1)
    cluster.record_logs()
    cluster.heading("(b) 1 stops; 5 leads term 3, and no node gets its entry 2")
    cluster.crash(1)
    cluster.lose = lambda packet: isinstance(packet.message, Append)
    cluster.elect(5, among=(3, 4))
    cluster.record_logs()
    cluster.heading("(c) 5 stops; 1 restarts, learns the term from refusals, and leads term 4")
    cluster.crash(5)
    cluster.start(1)
    cluster.lose = lambda packet: (
        isinstance(packet.message, Append)
        and (packet.receiver == 4 or any(entry.term == 4 for entry in packet.message.entries))
    )
    cluster.forget_leader(2, 3, 4)
    cluster.campaign(1)
    cluster.settle()
    cluster.elect(1)
    cluster.tick(1, times=2)
    cluster.record_logs()
    holding = [node for node in (1, 2, 3) if cluster.members[node].disk.contains(2, 2)]
    assert holding == [1, 2, 3], "entry 2 of term 2 is on a majority"
    assert cluster.status(1).commit_index == 0
    return cluster


def test_commit_only_own_term(transcript):
    """Figure 8 (d): an entry of an earlier term on a majority is not committed. That is correct,
    because the next leader overwrites it (paper 5.4.2).
    """
    cluster = figure_8()
    cluster.heading("(d) 1 stops; 5 restarts, leads term 5, and replaces entry 2 on all nodes")
    cluster.crash(1)
    cluster.start(5)
    cluster.lose = lambda packet: False
    cluster.forget_leader(2, 3, 4)
    cluster.campaign(5)
    cluster.settle()
    cluster.elect(5)
    cluster.tick(5, times=2)
    cluster.start(1)
    cluster.tick(5, times=2)
    cluster.record_logs()
    assert all(cluster.terms(node) == [1, 3, 5] for node in range(1, 6))
    transcript("figure_8_d", cluster.lines)


def test_commit_of_own_term_includes_earlier_entries(transcript):
    """Figure 8 (e): when a majority has an entry of term 4, entry 2 is committed with it, and S5
    can no longer be elected (paper 5.4.2).
    """
    cluster = figure_8()
    before = len(cluster.lines)
    cluster.heading("(e) 2 and 3 get the entry of term 4, which also commits entry 2")
    cluster.lose = lambda packet: isinstance(packet.message, Append) and packet.receiver == 4
    cluster.tick(1, times=2)
    assert cluster.status(1).commit_index == 3
    cluster.record_logs()
    cluster.message_types = (Vote, VoteReply)
    cluster.heading("1 stops; 5 restarts, and two elections fail")
    cluster.crash(1)
    cluster.start(5)
    cluster.lose = lambda packet: False
    cluster.forget_leader(2, 3, 4)
    for _ in range(2):
        cluster.campaign(5)
        cluster.settle()
    assert cluster.status(5).role is not Role.LEADER
    assert cluster.status(5).term == 4, "refused pre-votes change no term"
    transcript("figure_8_e", cluster.lines[before:])


def led(count, **settings):
    """A group led by node 1, with an empty transcript."""
    cluster = RecordedCluster(count, **settings)
    with cluster.unrecorded():
        cluster.elect(1)
        cluster.tick(times=3)
    return cluster


def wait(cluster):
    """Let enough time pass for a learner to catch up, without a transcript."""
    with cluster.unrecorded():
        cluster.tick(times=25)


def test_add_a_voter(transcript):
    """A new node is a learner until it has caught up. As a voter it counts as soon as the
    configuration is in the log (thesis 4.1, 4.2.1).
    """
    cluster = led(1)
    cluster.heading("2 is in no group yet; the leader adds it as a learner")
    cluster.join(2)
    cluster.change(1, 1, learners=(2,))
    cluster.sync(1)
    cluster.heading("it has no entries yet, so it cannot become a voter")
    early = cluster.change(1, 1, 2)
    assert cluster.members[1].refused[early] is RefusalReason.NOT_CAUGHT_UP
    cluster.settle()
    cluster.heading("it has caught up; the new configuration counts from its own entry on")
    cluster.change(1, 1, 2)
    cluster.settle()
    assert cluster.status(1).commit_index == cluster.status(1).configuration_index
    transcript("add_a_voter", cluster.lines)


def test_remove_a_voter(transcript):
    """The removed node is informed, and then dropped (thesis 4.1)."""
    cluster = led(3)
    cluster.heading("3 is removed; only 1 and 2 count from the new entry on")
    cluster.change(1, 1, 2)
    cluster.settle()
    assert cluster.status(1).commit_index == 2
    cluster.heading("the next heartbeat has the commit index; it is the last message to 3")
    cluster.tick(1, times=2)
    assert [peer for peer, _ in cluster.status(1).peers] == [2]
    transcript("remove_a_voter", cluster.lines)


def with_learner(cluster, node, *voters):
    """Add a learner that has caught up, without a transcript."""
    with cluster.unrecorded():
        cluster.join(node)
        cluster.change(1, *voters, learners=(node,))
        cluster.settle()
    wait(cluster)


def test_replace_a_voter(transcript):
    """Two voters change at once, through a joint configuration that needs a majority of both sets.
    The group leaves it as soon as it is committed (thesis 4.3).
    """
    cluster = led(2)
    with_learner(cluster, 3, 1, 2)
    cluster.heading("3 replaces 2; at first commits need majorities of {1,3} and {1,2}")
    cluster.change(1, 1, 3)
    cluster.settle()
    assert cluster.status(1).configuration.voters == (1, 3)
    assert cluster.status(1).commit_index == cluster.status(1).configuration_index
    transcript("replace_a_voter", cluster.lines)


def test_demote_the_leader(transcript):
    """A leader that becomes a learner leads until that is committed, without counting itself, and
    then transfers leadership (thesis 4.2.2).
    """
    cluster = led(2)
    cluster.heading("1 makes itself a learner; only 2 counts")
    cluster.change(1, 2, learners=(1,))
    cluster.settle()
    assert cluster.leader() == 2
    transcript("demote_the_leader", cluster.lines)


def test_leader_dies_during_a_joint_change(transcript):
    """One other node has the joint configuration, which is not committed. The next leader needs
    both majorities, and completes the change after a commit in its own term.
    """
    cluster = led(3)
    with_learner(cluster, 4, 1, 2, 3)
    cluster.lose = lambda packet: (
        packet.receiver in {3, 4} and getattr(packet.message, "entries", ())
    )
    cluster.heading("4 replaces 1; only 2 gets the leader's entry")
    cluster.change(1, 2, 3, 4)
    cluster.settle()
    cluster.heading("1 crashes; 2 starts an election with the configuration in its log")
    cluster.crash(1)
    cluster.lose = lambda packet: False
    with cluster.unrecorded():
        cluster.forget_leader(3, 4)
    cluster.campaign(2)
    cluster.settle()
    assert cluster.leader() == 2
    with cluster.unrecorded():
        cluster.tick(2, times=4)
    assert cluster.status(2).configuration.voters == (2, 3, 4)
    assert not cluster.status(2).configuration.is_joint
    cluster.record_logs()
    transcript("joint_change_leader_dies", cluster.lines)


def test_hand_over(transcript):
    """The leader takes no more proposals, waits until the target has the whole log, and tells it to
    campaign. The others vote although they have just heard a leader (thesis 3.10).
    """
    cluster = led(3)
    cluster.heading("3 does not have x yet")
    with cluster.unrecorded():
        cluster.propose(1, b"x")
    cluster.step(1, TransferLeadership(1, 3), Propose(2, (b"y",)))
    cluster.settle()
    assert cluster.leader() == 3
    transcript("hand_over", cluster.lines)


def test_snapshot_for_a_newcomer(transcript):
    """The entries for a new node are deleted. The driver transfers the state, a single write
    installs the snapshot, and entries follow (paper 7).
    """
    cluster = led(1)
    with cluster.unrecorded():
        for payload in (b"x", b"y", b"z"):
            cluster.propose(1, payload)
            cluster.settle()
        member = cluster.members[1]
        member.durable_applied = member.applied
        member.disk.purge_to(member.applied)
        cluster.restart(1)
        cluster.elect(1)
    cluster.heading("1 has compacted its log up to 4; 2 has no entries")
    cluster.join(2)
    cluster.change(1, 1, learners=(2,))
    cluster.settle()
    assert cluster.members[2].applied >= 4
    transcript("snapshot_for_a_newcomer", cluster.lines)


def test_quiet_and_awake(transcript):
    """An idle group goes quiet. When its leader's node has failed, the others wake each other."""
    cluster = led(3, quiet_ticks=4)
    cluster.heading("the group is idle")
    cluster.tick(1, times=6)
    assert all(cluster.status(node).quiet for node in (1, 2, 3))
    cluster.heading("1 crashes, and the driver of 2 reports it")
    cluster.crash(1)
    cluster.step(2, WakeGroup())
    cluster.heading("2 starts an election; 3 wakes, and still expects the leader to be alive")
    cluster.campaign(2)
    cluster.settle()
    assert not cluster.status(3).quiet
    cluster.heading("3 has not heard from the leader for long enough")
    cluster.message_types = (Vote, VoteReply)
    with cluster.unrecorded():
        cluster.forget_leader(3)
    cluster.campaign(2)
    cluster.settle()
    assert cluster.leader() == 2
    transcript("quiet_and_awake", cluster.lines)
