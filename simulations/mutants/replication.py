"""Mutants of the replicated log: what is acknowledged, committed, read and sent."""

import sys

from flowactor.identity import NodeId
from flowactor.raft import follower, replication
from flowactor.raft.config import RaftConfig, Restored
from flowactor.raft.core import Raft
from flowactor.raft.durability import Durability
from flowactor.raft.events import ReadIndex
from flowactor.raft.messages import Append
from flowactor.raft.progress import FollowerProgress, ReplicationMode
from flowactor.raft.quorum import reached
from flowactor.raft.reads import ReadQueue
from flowactor.raft.roles import Follower, Leader
from flowactor.raft.state import RaftState
from simulations.mutants.mutant import Original, mutant

# -- commits --------------------------------------------------------------------------------------


@mutant(follower.answer, rule="ack_only_durable")
def acknowledged_before_sync(original: Original, state: RaftState, role: Follower) -> None:
    """A follower acknowledges entries that it has only in memory."""
    durable_index, state.durable.index = state.durable.index, state.log.last_index
    original(state, role)
    state.durable.index = durable_index


@mutant(replication._advance_commit, rule="commit_only_own_term")
def older_terms_counted(original: Original, state: RaftState, role: Leader) -> None:
    """Entries of earlier terms are committed by counting replicas (figure 8 of the paper)."""
    match = {peer: progress.match_index for peer, progress in role.peers.items()}
    match[state.config.node] = state.durable.index
    index = reached(state.membership.current, match)
    if index > state.commit:
        state.commit_to(index)


@mutant(follower.on_append, rule="commit_at_most_matched")
def commit_beyond_matched(
    original: Original, state: RaftState, sender: NodeId, append: Append
) -> None:
    """A follower applies the leader's commit index to entries that the append did not cover."""
    original(state, sender, append)
    index = min(append.commit, state.log.last_index)
    if append.term == state.term and index > state.commit:
        state.commit_to(index)


@mutant(replication._send, rule="commit_at_most_matched")
def shared_commit_forgotten(
    original: Original,
    state: RaftState,
    role: Leader,
    peer: NodeId,
    batch: replication.Batch,
) -> None:
    """A leader assumes that a follower knows a commit index which its append did not cover."""
    original(state, role, peer, batch)
    role.peers[peer].commit_sent = state.commit


@mutant(Durability._vouch_up_to, rule="async_append_aba", seeds=400)
def old_write_vouches(original: Original, durable: Durability, index: int) -> None:
    """A write that completes after the log was truncated acknowledges the entries that replaced its
    own.
    """
    durable.index = min(durable.index, index)


@mutant(Raft.__init__, rule="restart_emits_nothing_twice")
def restart_emits_again(
    original: Original, core: Raft, config: RaftConfig, restored: Restored, seed: int
) -> None:
    """A restarted node applies the log from its beginning, including what it had applied."""
    original(core, config, restored, seed)
    core._state.emitted = restored.previous_index


# -- reads ----------------------------------------------------------------------------------------


@mutant(replication.ask_read, rule="readindex_waits_for_own_term")
def read_before_own_commit(original: Original, state: RaftState, event: ReadIndex) -> None:
    """A new leader serves reads at a commit index that its predecessor had already passed."""
    original(state, event)
    role = state.role
    if isinstance(role, Leader):
        role.round += 1
        role.reads.begin(state.commit, role.round)


@mutant(ReadQueue.confirm, rule="readindex_waits_for_own_term")
def read_without_quorum(
    original: Original, reads: ReadQueue, round_number: int
) -> list[tuple[int, int]]:
    """A leader serves reads without confirming that it still leads."""
    return list(original(reads, sys.maxsize))


# -- flow control ---------------------------------------------------------------------------------


@mutant(FollowerProgress.rejected, rule="slow_follower_recovers")
def lost_append_not_noticed(
    original: Original, progress: FollowerProgress, at: int, hint: int
) -> None:
    """A leader ignores rejections of a follower that it believes to be in step."""
    if progress.mode is not ReplicationMode.REPLICATE:
        original(progress, at, hint)


@mutant(FollowerProgress._probe_from, rule="slow_follower_recovers")
def probe_not_repeated(original: Original, progress: FollowerProgress, index: int) -> None:
    """After a rejected probe the leader waits for an answer to a probe that it has not sent."""
    asked = progress.probe_sent
    original(progress, index)
    progress.probe_sent = asked


@mutant(FollowerProgress.room_bytes, rule="inflight_bounded_in_bytes")
def no_inflight_limit(original: Original, progress: FollowerProgress, config: RaftConfig) -> int:
    """A leader keeps sending entries to a follower that does not answer."""
    if progress.mode is ReplicationMode.REPLICATE:
        return config.append_bytes_max
    return int(original(progress, config))
