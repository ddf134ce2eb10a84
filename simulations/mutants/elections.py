"""Mutants of elections and leadership."""

from attrs import evolve

from flowactor.cluster.peers import directory_versions
from flowactor.identity import NodeId
from flowactor.raft import Entry, election, follower, handover, quorum, replication
from flowactor.raft.core import Raft
from flowactor.raft.durability import Durability
from flowactor.raft.effects import LogWrite
from flowactor.raft.events import Receive
from flowactor.raft.log import RaftLog
from flowactor.raft.messages import Append, Message, Vote, VoteReply
from flowactor.raft.roles import Follower, Leader
from flowactor.raft.state import RaftState
from flowactor.storage import DirectoryVersion
from simulations.mutants.mutant import Original, mutant
from simulations.mutants.workload import scripted
from simulations.scenarios import an_old_copy, half_heard_leader, hanging_disk

SLOW_DISKS = "tests/raft/test_slow_disks.py"
ELECTIONS = "tests/raft/test_elections.py"

# -- votes ----------------------------------------------------------------------------------------


@mutant(RaftState.send_when_durable, rule="vote_is_durable_before_reply")
def vote_before_sync(original: Original, state: RaftState, peer: NodeId, message: Message) -> None:
    """A vote is sent before it is durable; after a crash the node votes again."""
    if isinstance(message, VoteReply):
        state.send(peer, message)
    else:
        original(state, peer, message)


@mutant(
    directory_versions.is_behind,
    rule="vote_is_durable_before_reply",
    workload=scripted(an_old_copy.STORY),
)
def old_copy_let_in(
    original: Original, version: DirectoryVersion | None, known: DirectoryVersion | None
) -> bool:
    """A node with an old copy of its data directory is accepted, and votes again."""
    return False


@mutant(election._start_pre_vote, rule="vote_is_durable_before_reply", seeds=100)
def late_votes_do_not_count(original: Original, state: RaftState) -> None:
    """A candidate that asks for pre-votes again drops the votes that it has already."""
    state.role = Follower()
    original(state)


@mutant(election._on_pre_vote, rule="vote_is_durable_before_reply", seeds=100)
def promised_while_voting(original: Original, state: RaftState, sender: NodeId, vote: Vote) -> None:
    """A node whose vote is not durable yet grants the next pre-vote, which ends that election."""
    if vote.term > state.term and not state.in_lease and election._is_up_to_date(state, vote):
        state.send(sender, VoteReply(vote.term, granted=True, pre=True))
    else:
        original(state, sender, vote)


@mutant(
    RaftState.delay_next_campaign,
    rule="vote_is_durable_before_reply",
    test=f"{SLOW_DISKS}::test_elections_end_while_votes_take_long_to_become_durable",
)
def no_time_for_slow_votes(original: Original, state: RaftState, took_ticks: int) -> None:
    """Candidates give up before the votes of others can be durable."""


@mutant(Durability.flush, rule="term_durable_before_its_entries")
def entries_before_their_term(
    original: Original,
    durable: Durability,
    term: int,
    vote: NodeId,
    commit: int,
    log: RaftLog,
    tick: int,
) -> LogWrite | None:
    """A write with entries leaves the new term to the next write."""
    if log.last_index > durable.submitted_index:
        term, vote = durable.submitted.term, durable.submitted.vote
    write: LogWrite | None = original(durable, term, vote, commit, log, tick)
    return write


@mutant(election._is_up_to_date, rule="followers_converge_figure7")
def longer_log_wins(original: Original, state: RaftState, vote: Vote) -> bool:
    """Votes go to the longer log, not to the one with the later last term."""
    return vote.last_index >= state.log.last_index


@mutant(quorum.majority, rule="quorum_arithmetic")
def half_is_a_majority(original: Original, voters: int) -> int:
    """Half of an even number of voters counts as a majority."""
    return (voters + 1) // 2


@mutant(election._on_pre_vote, rule="prevote_carries_term")
def pre_vote_raises_the_term(
    original: Original, state: RaftState, sender: NodeId, vote: Vote
) -> None:
    """A node that grants a pre-vote enters the term that it was asked about."""
    if vote.term > state.term and not state.in_lease:
        state.adopt(vote.term)
    original(state, sender, vote)


@mutant(election.on_vote_reply, rule="prevote_carries_term")
def refusal_not_adopted(
    original: Original, state: RaftState, sender: NodeId, reply: VoteReply
) -> None:
    """A candidate ignores the higher term in a refused pre-vote, and never wins."""
    if reply.granted or not reply.pre or reply.term <= state.term:
        original(state, sender, reply)


@mutant(election.on_vote, rule="disruptive_server_ignored")
def leader_disturbed(original: Original, state: RaftState, sender: NodeId, vote: Vote) -> None:
    """A vote request with a higher term deposes a leader that is alive."""
    original(state, sender, evolve(vote, transfer=True))


# -- the right to lead ----------------------------------------------------------------------------


@mutant(replication.tick, rule="check_quorum_steps_down")
def no_check_quorum(original: Original, state: RaftState, role: Leader) -> None:
    """A leader that nobody answers stays leader."""
    for progress in role.peers.values():
        progress.ticks_unanswered = 0
    original(state, role)


@mutant(
    Raft._receive,
    rule="check_quorum_steps_down",
    workload=scripted(half_heard_leader.STORY),
)
def vote_requests_count_as_answers(original: Original, core: Raft, event: Receive) -> None:
    """Vote requests of nodes that cannot hear the leader keep it in office."""
    original(core, event)
    role = core._state.role
    if isinstance(role, Leader) and event.sender in role.peers:
        role.peers[event.sender].ticks_unanswered = 0


@mutant(
    Raft._receiving,
    rule="large_message_delays_timeouts",
    test=f"{ELECTIONS}::test_a_large_message_stands_in_for_heartbeats_for_a_while",
)
def endless_large_message(original: Original, core: Raft, peer: NodeId) -> None:
    """A peer whose large message never ends counts as the leader forever."""
    core._excused.clear()
    original(core, peer)


@mutant(
    Raft._receive,
    rule="large_message_delays_timeouts",
    test=f"{ELECTIONS}::test_large_messages_of_a_former_leader_do_not_prevent_an_election",
)
def former_leader_stays_excused(original: Original, core: Raft, event: Receive) -> None:
    """The vote requests of a former leader renew the time for which its large messages count."""
    core._excused.pop(event.sender, None)
    original(core, event)


@mutant(
    replication.send_appends,
    rule="check_quorum_steps_down",
    test=f"{SLOW_DISKS}::test_slow_follower_answers_heartbeats",
)
def heartbeats_behind_writes(original: Original, state: RaftState, role: Leader) -> None:
    """A follower that constantly receives entries gets no heartbeats, and answers only after it has
    written the entries.
    """
    unanswered = {peer: progress.ticks_unanswered for peer, progress in role.peers.items()}
    for progress in role.peers.values():
        progress.ticks_unanswered = 0
    original(state, role)
    for peer, ticks in unanswered.items():
        role.peers[peer].ticks_unanswered = ticks


@mutant(
    replication._has_slowest_disk,
    rule="stalled_disk_loses_leadership",
    workload=scripted(hanging_disk.STORY),
)
def stalled_disk_leads(original: Original, state: RaftState, role: Leader) -> bool:
    """A leader whose disk hangs keeps sending heartbeats."""
    return False


@mutant(replication._has_slowest_disk, rule="stalled_disk_loses_leadership")
def slow_disk_loses_leadership(original: Original, state: RaftState, role: Leader) -> bool:
    """A leader steps down as soon as its disk is slow, even if no other disk is faster."""
    return state.durable.waiting_ticks(state.ticks) > state.config.election_ticks_min


@mutant(
    replication._time_commits,
    rule="stalled_disk_loses_leadership",
    test=f"{SLOW_DISKS}::test_leader_stays_if_all_disks_are_slow",
)
def commits_not_timed(original: Original, state: RaftState, role: Leader) -> None:
    """A leader steps down over a write of 0.5 s, although the disks of a quorum take seconds."""


@mutant(
    handover.tick,
    rule="transfer_times_out",
    test="tests/raft/test_handover.py::test_transfer_times_out",
)
def transfer_never_ends(original: Original, state: RaftState, role: Leader) -> None:
    """A leader waits for the target of a transfer for ever, and refuses proposals meanwhile."""


# -- the log of a follower ------------------------------------------------------------------------


@mutant(follower._matches, rule="followers_converge_figure7")
def previous_entry_not_checked(original: Original, state: RaftState, append: Append) -> bool:
    """A follower appends entries after an entry of another term."""
    return append.previous_index <= state.log.last_index


@mutant(follower._append_new, rule="truncate_only_on_conflict")
def old_append_truncates(original: Original, state: RaftState, entries: tuple[Entry, ...]) -> bool:
    """An append that is delivered late removes the entries that came after it."""
    if entries and state.commit < entries[0].index <= state.log.last_index:
        state.cut_from(entries[0].index)
    return bool(original(state, entries))
