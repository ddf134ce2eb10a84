"""Random faults, with checks of all invariants, and proof that the checks catch known bugs."""

import pytest

from flowactor.identity import NodeId
from flowactor.raft import (
    AppendReply,
    Configuration,
    Propose,
    Raft,
    RefusalReason,
    Vote,
    changes,
    election,
    follower,
    handover,
    quiescence,
    replication,
)
from flowactor.raft.durability import Durability
from flowactor.raft.membership import ConfigurationHistory
from flowactor.raft.progress import FollowerProgress
from flowactor.raft.reads import ReadQueue
from flowactor.raft.state import RaftState
from flowactor.simulation.coverage import Coverage
from tests.raft.random_faults import RandomFaults

RUNS = 120
EVENTS = 1200
MUTANT_RUNS = 120

QUIET_RUNS = 30

COUNTERS = (
    "leader changed",
    "leader without a quorum",
    "leader over its disk",
    "follower truncated",
    "late write",
    "figure 8",
    "pre-vote refused with a higher term",
    "read before the first commit",
    "read abandoned",
    "entries read back",
    "uncommitted limit",
    "members changed",
    "leader changed inside a joint configuration",
    "snapshot installed",
    "log deleted",
)


QUIET_COUNTERS = ("quiet", "quiet without the dead", "leader changed", "members changed")


def run_faults(seed, *, quiet=False, large=False):
    """Run random faults, and let the cluster recover. Returns the situations that it reached."""
    faults = RandomFaults(seed, count=3 if seed % 2 else 5, quiet=quiet, large=large)
    try:
        faults.run(EVENTS)
        faults.recover()
        if quiet:
            faults.check_quiescence()
    except AssertionError as error:
        raise AssertionError(f"seed {seed}: {error}") from error
    return faults.cluster.coverage


def run_many(seeds, *, quiet=False):
    """Run random faults with many seeds. Returns the situations that they reached together."""
    coverage = Coverage()
    for seed in seeds:
        coverage.update(run_faults(seed, quiet=quiet))
    return coverage


@pytest.mark.long
@pytest.mark.parametrize("runs", [RUNS // 4, pytest.param(RUNS, marks=pytest.mark.long)])
def test_invariants_hold_under_random_faults(runs):
    """I1 to I8, I10 to I12 and I14 hold after each event of many runs with 3 and 5 nodes. Every
    run ends in agreement, and together they reach the rare situations.
    """
    coverage = run_many(range(runs))
    assert coverage.missing(COUNTERS) == []


@pytest.mark.long
@pytest.mark.parametrize(
    "runs", [QUIET_RUNS // 3, pytest.param(QUIET_RUNS, marks=pytest.mark.long)]
)
def test_quiet_groups_wake_after_random_faults(runs):
    """I16 and all other invariants hold when groups may go quiet. A quiet follower has the same log
    as its leader. An idle group goes quiet after the faults. It works again in bounded time after a
    request, the restart of a member, or the failure of the leader's node.
    """
    coverage = run_many(range(runs), quiet=True)
    assert coverage.missing(QUIET_COUNTERS) == []


@pytest.mark.long
def test_invariants_hold_while_large_messages_arrive():
    """Counting parts of messages as signs of life breaks no invariant, in quiet groups either."""
    coverage = Coverage()
    for seed in range(12):
        coverage.update(run_faults(seed, quiet=seed % 3 == 0, large=True))
    assert coverage.missing(("leader changed", "leader without a quorum")) == []


def test_run_is_repeatable():
    """The same seed results in the same trace."""
    stories = []
    for _ in range(2):
        faults = RandomFaults(seed=6, count=3)
        faults.run(EVENTS)
        stories.append((faults.cluster.checker.committed, faults.cluster.network))
    assert stories[0] == stories[1]
    assert len(stories[0][0]) > 20


# -- the bugs of raft_rules, one by one -----------------------------------------------------------


def acknowledge_before_durable(patch):
    def answer(state, role):
        index = role.matched
        if role.answer_due or index > role.acked:
            state.send(state.leader, AppendReply(state.term, True, index, role.round))
            role.answer_due, role.acked = False, index

    patch.setattr(follower, "answer", answer)


def leader_counts_itself_before_durable(patch):
    settle = replication.settle

    def early(state, role):
        kept, state.durable.index = state.durable.index, state.log.last_index
        settle(state, role)
        state.durable.index = kept

    patch.setattr(replication, "settle", early)


def commit_of_older_terms(patch):
    settle = replication.settle

    def eager(state, role):
        match = sorted([p.match_index for p in role.peers.values()] + [state.durable.index])
        index = match[(len(match) - 1) // 2]
        if index > state.commit:
            state.commit_to(index)
        settle(state, role)

    patch.setattr(replication, "settle", eager)


def vote_reply_before_durable(patch):
    patch.setattr(RaftState, "send_when_durable", RaftState.send)


def vote_apart_from_term(patch):
    patch.setattr(
        RaftState, "term_is_durable", property(lambda state: state.durable.term == state.term)
    )


def entries_before_their_term(patch):
    flush = Durability.flush

    def apart(self, term, vote, commit, log, tick):
        if log.last_index > self.submitted_index:
            return flush(
                self, self.submitted.term, self.submitted.vote, self.submitted.commit, log, tick
            )
        return flush(self, term, vote, commit, log, tick)

    patch.setattr(Durability, "flush", apart)


def late_write_acknowledges(patch):
    cut_from = Durability.cut_from

    def forgetful(self, first):
        pending = [(write, write.last_index) for write in self.pending]
        cut_from(self, first)
        for write, last_index in pending:
            write.last_index = last_index

    patch.setattr(Durability, "cut_from", forgetful)


def commit_beyond_the_match(patch):
    on_append = follower.on_append

    def trusting(state, sender, append):
        on_append(state, sender, append)
        index = min(append.commit, state.log.last_index)
        if append.term == state.term and index > state.commit:
            state.commit_to(index)

    patch.setattr(follower, "on_append", trusting)


def truncation_without_conflict(patch):
    def cutting(state, entries):
        log = state.log
        new = [entry for entry in entries if entry.index > state.commit]
        if not new:
            return False
        if new[0].index <= log.last_index:
            log.cut_from(new[0].index)
            state.durable.cut_from(new[0].index)
        log.append(new)
        return True

    patch.setattr(follower, "_append_new", cutting)


def any_log_may_lead(patch):
    patch.setattr(election, "_is_up_to_date", lambda state, vote: True)


def two_votes_in_a_term(patch):
    on_vote = election.on_vote

    def generous(state, sender, vote):
        if not vote.pre and vote.term == state.term and state.leader == 0:
            state.vote = NodeId(0)
        on_vote(state, sender, vote)

    patch.setattr(election, "on_vote", generous)


def read_without_a_quorum(patch):
    settle = replication.settle

    def hasty(state, role):
        for progress in role.peers.values():
            progress.round_acked = role.round + 1
        settle(state, role)

    patch.setattr(replication, "settle", hasty)


def read_before_own_term(patch):
    settle = replication.settle

    def unready(state, role):
        if role.reads.asked:
            role.round += 1
            role.reads.begin(state.commit, role.round)
        settle(state, role)

    patch.setattr(replication, "settle", unready)


def read_joins_an_older_round(patch):
    settle = replication.settle

    def late(state, role):
        if role.reads.asked and state.commit >= role.first_index:
            role.reads.begin(state.commit, role.round)
        settle(state, role)

    patch.setattr(replication, "settle", late)


def reads_dropped_in_silence(patch):
    patch.setattr(ReadQueue, "abandon", lambda queue: [])


def vote_forgotten_by_a_restart(patch):
    begin = Raft.__init__

    def forgetful(self, config, restored, seed):
        begin(self, config, restored, seed)
        self._state.vote = NodeId(0)

    patch.setattr(Raft, "__init__", forgetful)


def restart_emits_again(patch):
    begin = Raft.__init__

    def again(self, config, restored, seed):
        begin(self, config, restored, seed)
        self._state.emitted = restored.previous_index

    patch.setattr(Raft, "__init__", again)


def emit_before_durable(patch):
    emit = Raft._emit_committed

    def eager(self):
        durable = self._state.durable
        kept, durable.index = durable.index, self._state.log.last_index
        emit(self)
        durable.index = kept

    patch.setattr(Raft, "_emit_committed", eager)


def lost_append_is_never_missed(patch):
    sent = FollowerProgress.sent

    def unaware(self, append, size):
        sent(self, append, size)
        self.previous_entry = (0, 0)

    patch.setattr(FollowerProgress, "sent", unaware)


def change_before_own_term_commit(patch):
    """The bug of 2015: a new leader changes members before it knows of its predecessor's change."""
    objection = changes._objection

    def rash(state, wanted):
        reason = objection(state, wanted)
        under_way = state.membership.current.is_joint or any(
            index > state.commit and state.log.term_at(index) == state.term
            for index, _ in state.membership.history[1:]
        )
        if reason is RefusalReason.CHANGE_PENDING and not under_way:
            return None
        return reason

    patch.setattr(changes, "_objection", rash)


def joint_left_before_it_is_committed(patch):
    settle = changes.settle

    def hasty(state, role):
        present = state.membership.current
        if present.is_joint:
            changes._configure(state, role, Configuration(present.voters, present.learners))
        settle(state, role)

    patch.setattr(changes, "settle", hasty)


def joint_counts_the_new_voters_only(patch):
    patch.setattr(Configuration, "quorums", property(lambda members: (members.voters,)))


def any_change_in_one_step(patch):
    patch.setattr(changes, "next_configuration", lambda present, wanted: wanted)


def members_of_a_log_that_was_cut_off(patch):
    patch.setattr(ConfigurationHistory, "cut_from", lambda membership, first: None)


def snapshot_without_members(patch):
    replace = RaftState.replace

    def forgetful(state, snapshot):
        kept = state.membership
        replace(state, snapshot)
        state.membership = kept

    patch.setattr(RaftState, "replace", forgetful)


def snapshot_vouched_for_early(patch):
    replace = Durability.replace

    def early(self, snapshot, kept):
        replace(self, snapshot, kept)
        self.index = snapshot.index

    patch.setattr(Durability, "replace", early)


def snapshot_keeps_old_writes(patch):
    patch.setattr(Durability, "_vouch_up_to", lambda durability, index: None)


def removed_leader_stays(patch):
    patch.setattr(handover, "leave_if_removed", lambda state, role: None)


def gone_leader_never_campaigns(patch):
    patch.setattr(ConfigurationHistory, "may_campaign", ConfigurationHistory.is_voter)


def leader_is_quiet_before_the_others(patch):
    def hasty(state, role):
        state.quiet = state.quiet or role.quiet_round > 0

    patch.setattr(quiescence, "settle", hasty)


def quiet_whatever_is_missing(patch):
    def drowsy(state, append):
        state.quiet = append.quiet

    patch.setattr(quiescence, "go_quiet_if_asked", drowsy)


def votes_wake_no_group(patch):
    is_news = quiescence._is_relevant

    def deaf(state, sender, message):
        return not isinstance(message, Vote) and is_news(state, sender, message)

    patch.setattr(quiescence, "_is_relevant", deaf)


def proposals_wake_no_group(patch):
    rouses = quiescence._ends_quiescence

    def lazy(state, event):
        return not isinstance(event, Propose) and rouses(state, event)

    patch.setattr(quiescence, "_ends_quiescence", lazy)


QUIET_MUTANTS = (
    leader_is_quiet_before_the_others,
    quiet_whatever_is_missing,
    votes_wake_no_group,
    proposals_wake_no_group,
)

MUTANTS = (
    change_before_own_term_commit,
    joint_left_before_it_is_committed,
    joint_counts_the_new_voters_only,
    any_change_in_one_step,
    members_of_a_log_that_was_cut_off,
    snapshot_without_members,
    snapshot_vouched_for_early,
    snapshot_keeps_old_writes,
    removed_leader_stays,
    gone_leader_never_campaigns,
    acknowledge_before_durable,
    leader_counts_itself_before_durable,
    commit_of_older_terms,
    vote_reply_before_durable,
    vote_apart_from_term,
    entries_before_their_term,
    late_write_acknowledges,
    commit_beyond_the_match,
    truncation_without_conflict,
    any_log_may_lead,
    two_votes_in_a_term,
    read_without_a_quorum,
    read_before_own_term,
    read_joins_an_older_round,
    reads_dropped_in_silence,
    vote_forgotten_by_a_restart,
    restart_emits_again,
    emit_before_durable,
    lost_append_is_never_missed,
)


FIRST = {
    any_change_in_one_step: 8,
    gone_leader_never_campaigns: 79,
    joint_counts_the_new_voters_only: 8,
    late_write_acknowledges: 69,
    lost_append_is_never_missed: 7,
    quiet_whatever_is_missing: 16,
    removed_leader_stays: 19,
    snapshot_without_members: 16,
    vote_apart_from_term: 8,
}
"""Seeds that reveal bugs which most seeds miss. They run first."""


@pytest.mark.long
@pytest.mark.parametrize("mutate", MUTANTS, ids=lambda mutate: mutate.__name__)
def test_checker_catches(mutate, monkeypatch):
    """A core with this known bug fails within a limited number of runs."""
    mutate(monkeypatch)
    with pytest.raises(AssertionError, match="seed"):
        run_many((FIRST.get(mutate, 0), *range(MUTANT_RUNS)))


@pytest.mark.long
@pytest.mark.parametrize("mutate", QUIET_MUTANTS, ids=lambda mutate: mutate.__name__)
def test_random_faults_reveal_bugs_of_quiescence(mutate, monkeypatch):
    """They reveal a node that goes quiet with unfinished work, or does not wake when it must."""
    mutate(monkeypatch)
    with pytest.raises(AssertionError, match="seed"):
        run_many((FIRST.get(mutate, 0), *range(QUIET_RUNS)), quiet=True)
