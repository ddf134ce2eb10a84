"""The receiving side of AppendEntries and InstallSnapshot (paper 5.3, figures 2 and 13).

The answer to the leader is computed from the durable state. Storing one acknowledgement for each
append would need rules for terms, order and merging. A follower with a slow write also gets empty
heartbeats, which it answers immediately.

A follower whose log already contains the snapshot's last entry keeps its log. Otherwise it replaces
its log and configuration in one write, and acknowledges nothing until that write is durable.

The handlers only update the ``Follower`` role, and ``answer`` replies at the end of the step.

A change must never acknowledge an entry that is not durable, or truncate without a conflict: a
delayed append may be shorter than the log. See ``tests/raft/test_replication.py``.
"""

from flowactor.identity import NodeId
from flowactor.raft import quiescence
from flowactor.raft.entries import Entry
from flowactor.raft.messages import Append, AppendReply, InstallSnapshot
from flowactor.raft.roles import Follower, Leader
from flowactor.raft.state import RaftState


def on_append(state: RaftState, sender: NodeId, append: Append) -> None:
    """Handle an append. A leader of an earlier term gets a refusal with the current term."""
    if append.term < state.term:
        state.send_when_durable(sender, _refusal(state, append))
        return
    role = _follow_sender(state, sender, append)
    if not _matches(state, append):
        state.quiet = False
        role.refusal = _refusal(state, append)
        return
    will_write = _append_new(state, append.entries)
    if not will_write:
        role.answer_due = True  # otherwise the completed write triggers the answer
    matched = append.previous_index + len(append.entries)
    if matched > role.matched:
        role.matched = matched
    safe_commit = min(append.commit, matched)  # rule commit_at_most_matched: by this message alone
    if safe_commit > state.commit:
        state.commit_to(safe_commit)
    quiescence.go_quiet_if_asked(state, append)


def on_install(state: RaftState, sender: NodeId, install: InstallSnapshot) -> None:
    """Replace the log by a snapshot, unless the log already includes it (paper, figure 13).

    It does if the snapshot's last entry is committed here or in the log. Then nothing is installed,
    and no later entry is lost.
    """
    if install.term < state.term:
        state.send_when_durable(
            sender,
            AppendReply(state.term, success=False, index=state.log.last_index, round=install.round),
        )
        return
    role = _follow_sender(state, sender, install)
    snapshot = install.snapshot
    log = state.log
    if snapshot.index > role.matched:
        role.matched = snapshot.index
    in_log = log.previous_index <= snapshot.index <= log.last_index
    if snapshot.index <= state.commit:
        role.answer_due = True
    elif in_log and log.term_at(snapshot.index) == snapshot.term:
        state.commit_to(snapshot.index)
        role.answer_due = True
    else:
        state.replace(snapshot)


def _follow_sender(state: RaftState, sender: NodeId, message: Append | InstallSnapshot) -> Follower:
    """Follow the sender, which leads the current or a later term."""
    if message.term > state.term:
        state.adopt(message.term)
    role = state.role
    if isinstance(role, Leader):
        raise AssertionError(f"{sender} and this node both lead term {state.term}")  # noqa: TRY004
    if not isinstance(role, Follower) or state.leader != sender:
        state.follow(sender)
        assert isinstance(state.role, Follower)
        role = state.role
    state.election_elapsed = 0
    if message.round > role.round:
        role.round = message.round
    return role


def _matches(state: RaftState, append: Append) -> bool:
    """True if the log has the entry before the new ones. Entries that are no longer in memory are
    committed, and so part of every later leader's log (rule *truncate_only_on_conflict*).
    """
    index = append.previous_index
    log = state.log
    if index > log.last_index:
        return False
    matches = index < log.previous_index or log.term_at(index) == append.previous_term
    if not matches and index <= state.commit:
        raise AssertionError(f"the leader of term {append.term} lacks entry {index}")
    return matches


def _append_new(state: RaftState, entries: tuple[Entry, ...]) -> bool:
    """Append new entries and truncate conflicting ones. Returns whether a write will follow."""
    log = state.log
    if not entries:
        return False
    if entries[0].index == log.last_index + 1:
        state.append(entries)
        return True
    for position, entry in enumerate(entries):
        if entry.index > log.last_index:
            state.append(entries[position:])
            return True
        if entry.index > log.previous_index and log.term_at(entry.index) != entry.term:
            if entry.index <= state.commit:
                raise AssertionError(f"committed entry {entry.index} contradicted")
            state.cut_from(entry.index)
            state.append(entries[position:])
            return True
    return False


def _refusal(state: RaftState, append: Append) -> AppendReply:
    """A refusal with a hint, the highest index at which the logs may still match. The hint skips
    all terms that the leader's log cannot contain there (paper 5.3).
    """
    log = state.log
    hint, term = log.last_not_above(append.previous_index, append.previous_term)
    return AppendReply(
        state.term,
        success=False,
        index=hint,
        round=append.round,
        rejected_index=append.previous_index,
        hint_term=term,
    )


def answer(state: RaftState, role: Follower) -> None:
    """Send the leader at most one answer: how far the matching log is durable here.

    The index is computed from what is durable now (rule *ack_only_durable*). So a late write
    acknowledges nothing new, and many appends or writes cost one answer. While entries are being
    written there is none, because the answer after the write says more.
    """
    if not state.term_is_durable:
        return
    if role.refusal is not None:
        state.send(state.leader, role.refusal)
        role.refusal = None
    index = role.matched if role.matched < state.durable.index else state.durable.index
    # ``synced`` means that a write has completed, and ``acked`` is the index of the last answer.
    if role.answer_due or (role.synced and index > role.acked):
        state.send(
            state.leader,
            AppendReply(state.term, success=True, index=index, round=role.round, quiet=state.quiet),
        )
        role.acked = index
    role.answer_due = role.synced = False
