"""Elects a leader, without disturbing one that is alive (paper 5.2, 5.4.1; thesis 4.2.3, 9.6).

An election has two stages. After a timeout in term 4, a node becomes a ``PreCandidate`` and asks
whether the voters would elect it in term 5. Only if a majority agrees does it enter term 5 as a
``Candidate`` and request real votes. If those are slow, it times out again and begins a pre-vote
for term 6, but keeps its ``Candidate`` in ``PreCandidate.candidacy``. Two *ballots* are then open
at once, and late votes can still make the node the leader of term 5.

Real vote requests and their replies must use ``send_when_durable``, or a node could vote twice in a
term after a crash.

A node may campaign if it is a voter in any configuration that could still prevail. It does not
request votes from learners: if one of them has since become a voter, a majority has a longer log
anyway.

A voter whose vote was slow to sync waits twice that long before it campaigns:
``RaftState.delay_next_campaign`` makes ``election_elapsed`` negative. The first release does not
wait, so with slow disks, elections are only guaranteed to finish once all members are upgraded.

**A deleted log still counts.** When a node leaves a group and deletes its log, it keeps its term,
its vote, and the term and index of its last entry (``Restored.deleted``). If it returns, it votes
as if it still had that log, and starts no election until it has caught up to that point.

Otherwise a committed entry can be lost (``tests/raft/test_comebacks.py``):

1. The voters are 1, 2 and 3. Node 3 is cut off, node 4 joins, and node 2 is removed.
2. Nodes 1 and 4 commit an entry.
3. Node 2 returns with an empty log, and elects node 3, which still has the old configuration.

A new replica id for each membership would also work, but would complicate every message. Keeping
the log until all members know of the removal could mean keeping it forever.
"""

from flowactor.identity import NodeId
from flowactor.raft import replication
from flowactor.raft.messages import TimeoutNow, Vote, VoteReply
from flowactor.raft.quorum import VoteResult, verdict
from flowactor.raft.roles import Candidate, Leader, PreCandidate
from flowactor.raft.state import NOBODY, RaftState


def tick(state: RaftState) -> None:
    """Count a tick on a node that does not lead, and campaign after an election timeout.

    A node with a stalled disk does not campaign, because its own vote would not become durable. Nor
    does it campaign before its last vote is durable: each attempt would queue another write. A node
    that deleted its log must first recover the entries it had acknowledged.
    """
    state.leader_ticks_silent += 1
    state.election_elapsed += 1
    if state.election_elapsed >= state.election_ticks and _may_campaign(state):
        _start_pre_vote(state)


def _may_campaign(state: RaftState) -> bool:
    is_disk_ready = state.term_is_durable and not state.disk_stalled
    return is_disk_ready and state.membership.may_campaign and state.has_recovered


def _start_pre_vote(state: RaftState) -> None:
    """Start a pre-vote. It changes no term, uses no vote, and restarts only this node's clock.

    Learners are not asked. If one has since become a voter, a majority has a longer log anyway.
    """
    # Keep the candidacy of the current term, if there is one: its votes may still arrive.
    match state.role:
        case Candidate() as candidacy:
            pass
        case PreCandidate(candidacy=candidacy):
            pass
        case _:
            candidacy = None
    state.set_leader(NOBODY)
    state.restart_election_clock()
    state.role = PreCandidate({state.config.node: True}, candidacy)
    log = state.log
    for peer in state.membership.electors:
        state.send(peer, Vote(state.term + 1, log.last_index, log.last_term, pre=True))
    _count(state, state.role)


def _campaign(state: RaftState, *, transfer: bool = False) -> None:
    """Enter the next term and request votes as soon as this node's own vote is durable."""
    state.term += 1
    state.vote = state.config.node
    state.set_leader(NOBODY)
    state.restart_election_clock()
    state.role = Candidate()
    log = state.log
    for peer in state.membership.electors:
        state.send_when_durable(
            peer, Vote(state.term, log.last_index, log.last_term, pre=False, transfer=transfer)
        )


def on_timeout_now(state: RaftState, sender: NodeId, message: TimeoutNow) -> None:
    """Campaign at once: the leader transfers leadership to this node. A stale message has no
    effect, because the term or the leader is another by then.
    """
    if message.term == state.term and state.leader == sender and _may_campaign(state):
        _campaign(state, transfer=True)


def count_own_vote(state: RaftState, role: Candidate) -> None:
    """A candidate's vote for itself counts once it is durable."""
    if state.term_is_durable and state.config.node not in role.votes:
        role.votes[state.config.node] = True
        _count(state, role)


def _count(state: RaftState, ballot: PreCandidate | Candidate) -> None:
    """Act on a ballot once a majority has decided it."""
    match verdict(state.membership.current, ballot.votes):
        case VoteResult.WON if isinstance(ballot, PreCandidate):
            _campaign(state)
        case VoteResult.WON:
            replication.lead(state)
        case VoteResult.LOST:
            _end_lost_vote(state, ballot)
        case VoteResult.PENDING:
            pass


def _end_lost_vote(state: RaftState, ballot: PreCandidate | Candidate) -> None:
    """Close a lost ballot. The node becomes a follower unless its other ballot is still open."""
    role = state.role
    if not isinstance(role, PreCandidate) or role.candidacy is None:
        state.follow(NOBODY)
    elif ballot is role:
        # The pre-vote is lost, but the real vote can still be won.
        state.role = role.candidacy
    else:
        # The real vote is lost, but the pre-vote for the next term continues.
        role.candidacy = None


def on_vote(state: RaftState, sender: NodeId, vote: Vote) -> None:
    """Answer a vote request. A node grants at most one vote per term (paper 5.2)."""
    if vote.pre:
        _on_pre_vote(state, sender, vote)
        return
    if vote.term > state.term:
        if state.in_lease and not vote.transfer:
            return  # rule disruptive_server_ignored: no answer, no new term
        state.adopt(vote.term)
    # A repeated request may get the vote again. A new vote is pointless once the term has a leader.
    may_vote = state.vote == sender or (state.vote == NOBODY and state.leader == NOBODY)
    granted = vote.term == state.term and may_vote and _is_up_to_date(state, vote)
    if granted:
        state.vote = sender
        state.restart_election_clock()
    state.send_when_durable(sender, VoteReply(state.term, granted, pre=False))


def _on_pre_vote(state: RaftState, sender: NodeId, vote: Vote) -> None:
    """Answer how this node would vote, without any change here (rule *prevote_carries_term*)."""
    may_vote = state.term_is_durable and not state.in_lease
    if vote.term > state.term and may_vote and _is_up_to_date(state, vote):
        state.send(sender, VoteReply(vote.term, granted=True, pre=True))
        return
    state.send(sender, VoteReply(state.term, granted=False, pre=True))
    # A pre-vote proposes its sender's term plus one. A sender in a later term than this leader must
    # get no appends, because its answer would depose the leader.
    if isinstance(state.role, Leader) and vote.term <= state.term + 1:
        replication.inform_removed_node(state, state.role, sender)


def _is_up_to_date(state: RaftState, vote: Vote) -> bool:
    """True if the candidate's log has all entries that this node may have helped to commit (5.4.1).
    That includes entries of a log that it deleted: members that lag behind may still count it as a
    voter of that time.
    """
    return (vote.last_term, vote.last_index) >= max(state.log.end, state.deleted)


def on_vote_reply(state: RaftState, sender: NodeId, reply: VoteReply) -> None:
    """Count a vote, if it answers the current request."""
    asked_term = state.term + 1 if reply.pre else state.term
    # A granted pre-vote repeats the proposed term. Every other reply has its sender's own term.
    if reply.term > state.term and not (reply.pre and reply.granted):
        state.adopt(reply.term)
        return
    match state.role:
        case PreCandidate() as role if reply.pre:
            is_current = not reply.granted or reply.term == asked_term
        case PreCandidate(candidacy=Candidate() as role) if not reply.pre:
            is_current = reply.term == asked_term
        case Candidate() as role if not reply.pre:
            is_current = reply.term == asked_term
        case _:
            return
    # The patterns above have bound ``role`` to the open ballot that this reply is about.
    if is_current:
        role.votes[sender] = reply.granted
        _count(state, role)
