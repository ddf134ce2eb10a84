"""The leader: appends, sends and commits entries (paper 5.3, 5.4; thesis 10.2).

``state.log`` has only the recent entries, which are in memory. Older ones are requested from the
driver, and if they are deleted, the follower gets a snapshot. ``reached`` returns the highest value
that a majority of the voters has reached.

No rule assumes that a write takes less than an election timeout: if all disks are slow, the group
commits at their speed. But a leader steps down if a quorum has entries on disk that it lacks, and
its oldest write has taken longer than both ``election_ticks_min`` and three times a recent commit.

A follower may have deleted its replica and become a member again. So the leader resets a follower's
progress when the follower rejects an entry that it had acknowledged.

**Rejected alternatives.**

- *A separate heartbeat message.* An empty ``Append`` also checks that the previous append arrived,
  so it detects losses for free.
- *A separate write for the commit index.* The index is only a hint and is not worth a sync. One
  write per tick includes it.
- *Counting any message for check-quorum.* A node that cannot hear the leader still sends it vote
  requests, so only answers count.
- *Stepping down after ``election_ticks_min``.* It would not help, because the followers must time
  out before they can hold an election.

**What a change must preserve.** Only durable entries count towards a commit, also on the leader,
and only an entry of the leader's own term is committed by counting. A read waits for a round that
began after it arrived. See ``tests/raft/test_replication.py`` and ``tests/raft/test_reads.py``.
"""

from collections.abc import Iterable

from flowactor.identity import NodeId
from flowactor.raft import handover, quiescence
from flowactor.raft.effects import LoadEntries, RefusalReason
from flowactor.raft.entries import Entry, EntryKind
from flowactor.raft.events import EntriesLoaded, Propose, ReadIndex, ShareCommit, SnapshotStaged
from flowactor.raft.log import ENTRY_OVERHEAD_BYTES
from flowactor.raft.messages import Append, AppendReply, InstallSnapshot
from flowactor.raft.progress import FollowerProgress, ReplicationMode
from flowactor.raft.quorum import VoteResult, reached, verdict
from flowactor.raft.roles import Leader
from flowactor.raft.state import NOBODY, RaftState

Batch = tuple[Append, int]
"""An append and the size of its entries. Followers that need the same entries share it."""


def lead(state: RaftState) -> None:
    """Become leader and append a blank entry. Its commit also commits all earlier entries (thesis
    6.4).

    Uncommitted entries of earlier terms count against ``uncommitted_bytes_max``. The previous
    leader's silence is carried over; the silence of other members is measured from now.
    """
    node = state.config.node
    log = state.log
    silent = {state.previous_leader: state.leader_ticks_silent}
    peers = {
        peer: FollowerProgress(log.last_index + 1, ticks_silent=silent.get(peer, 0))
        for peer in state.membership.peers
    }
    uncommitted_bytes = log.bytes_between(state.commit + 1, log.last_index)
    first = log.last_index + 1
    # With these samples, a learner needs at least the blank entry to count as caught up.
    role = Leader(peers, first, uncommitted_bytes, commit_samples=(first, first))
    state.role = role
    state.set_leader(node)
    append(state, role, [Entry(state.term, first, EntryKind.BLANK, b"")])


def append(state: RaftState, role: Leader, entries: list[Entry]) -> None:
    """Append entries of this term to the log."""
    before = state.log.bytes
    state.append(entries)
    role.uncommitted_bytes += state.log.bytes - before
    if role.timed is None:
        # ``_time_commits`` measures how long this entry takes to commit.
        role.timed = (state.log.last_index, role.ticks)


def propose(state: RaftState, event: Propose) -> None:
    """Append all payloads, or refuse all of them."""
    role = state.role
    if not isinstance(role, Leader):
        state.effects.refused.append((event.token, RefusalReason.NOT_LEADER))
        return
    if role.transfer is not None:
        state.effects.refused.append((event.token, RefusalReason.TRANSFERRING))
        return
    size = sum(map(len, event.payloads)) + ENTRY_OVERHEAD_BYTES * len(event.payloads)
    # With nothing uncommitted, any size is accepted. Otherwise a large proposal could never pass.
    if role.uncommitted_bytes and (
        role.uncommitted_bytes + size > state.config.uncommitted_bytes_max
    ):
        state.effects.refused.append((event.token, RefusalReason.OVERLOADED))
        return
    term = state.term
    first = state.log.last_index + 1
    entries = [
        Entry(term, index, EntryKind.PAYLOAD, payload)
        for index, payload in enumerate(event.payloads, first)
    ]
    append(state, role, entries)
    state.effects.accepted.append((event.token, term, first, state.log.last_index))


def tick(state: RaftState, role: Leader) -> None:
    """Count a tick on a leader: step down without a quorum or with a stalled disk, and begin a
    heartbeat round when due.

    Rules *check_quorum_steps_down* and *stalled_disk_loses_leadership*. Only answers to appends and
    heartbeats prove that a node follows. Other messages do not: a node that cannot hear the leader
    still sends it vote requests.
    """
    role.ticks += 1
    for progress in role.peers.values():
        progress.ticks_silent += 1
        progress.ticks_unanswered += 1
    patience = state.config.election_ticks_max
    follows = {
        peer: min(progress.ticks_unanswered, role.ticks) < patience
        for peer, progress in role.peers.items()
    }
    follows[state.config.node] = True
    _time_commits(state, role)
    if (
        _has_slowest_disk(state, role)
        or verdict(state.membership.current, follows) is not VoteResult.WON
    ):
        state.follow(NOBODY)
        return
    if role.ticks % state.config.election_ticks_min == 0:
        # ``changes.has_caught_up`` needs the commit index of an election timeout ago.
        _, newer_sample = role.commit_samples
        role.commit_samples = (newer_sample, max(role.first_index, state.commit))
    handover.tick(state, role)
    quiescence.tick(state, role)
    role.heartbeat_elapsed += 1
    if role.heartbeat_elapsed >= state.config.heartbeat_ticks:
        role.heartbeat_elapsed = 0
        role.round += 1


def _time_commits(state: RaftState, role: Leader) -> None:
    """Measure how long commits take, one entry at a time. ``commit_ticks`` is the longest recent
    time; it shrinks by a quarter with each faster commit.
    """
    if role.timed is None:
        return
    timed_index, appended_tick = role.timed
    if state.commit >= timed_index:
        role.commit_ticks = max(role.ticks - appended_tick, role.commit_ticks * 3 // 4)
        role.timed = None


def _has_slowest_disk(state: RaftState, role: Leader) -> bool:
    """True if a quorum commits without this node's disk, which is much slower than theirs.

    If all disks are slow, or the quorum needs this one, another leader would be no faster.
    """
    patience = max(state.config.election_ticks_min, 3 * role.commit_ticks)
    waiting = state.durable.waiting_ticks(state.ticks)
    return state.commit > state.durable.index and waiting > patience


def on_append_reply(state: RaftState, sender: NodeId, reply: AppendReply) -> None:
    """Record how far a follower's log matches, or probe for a matching index."""
    if reply.term > state.term:
        state.adopt(reply.term)
        return
    role = state.role
    if reply.term < state.term or not isinstance(role, Leader):
        return
    progress = role.peers.get(sender)
    if progress is None or reply.round < progress.first_round:
        return
    progress.ticks_unanswered = 0
    if reply.round > progress.round_acked:
        progress.round_acked = reply.round
    progress.quiet_round = reply.round if reply.quiet else 0
    if reply.success:
        if reply.index > state.log.last_index:
            raise AssertionError(f"{sender} acknowledges what was never sent")
        progress.accepted(reply.index, reply.round)
    elif progress.has_lost_entries(reply.rejected_index, reply.round):
        reset_progress(state, role, [sender])
    else:
        hint = reply.index
        if state.log.previous_index < hint:
            # Entries of later terms than the follower's entry at the hint cannot match.
            hint, _ = state.log.last_not_above(hint, reply.hint_term)
        progress.rejected(reply.rejected_index, hint)


def reset_progress(state: RaftState, role: Leader, peers: Iterable[NodeId]) -> None:
    """Treat these as new members with unknown logs. A former member may return with an empty log,
    so its earlier answers no longer count.
    """
    role.round += 1
    for peer in peers:
        # Begin by sending the last entry, as a probe for where the logs match.
        role.peers[peer] = FollowerProgress(state.log.last_index, first_round=role.round)


def ask_read(state: RaftState, event: ReadIndex) -> None:
    """Queue a read. ``settle`` assigns its round and index."""
    if isinstance(state.role, Leader):
        state.role.reads.asked.append(event.token)
    else:
        state.effects.refused.append((event.token, RefusalReason.NOT_LEADER))


def on_share_commit(state: RaftState, event: ShareCommit) -> None:
    """Mark followers that need the commit index in this step."""
    role = state.role
    if not isinstance(role, Leader):
        return
    for peer in event.peers:
        if peer in role.peers:
            role.peers[peer].commit_wanted = True


def inform_removed_node(state: RaftState, role: Leader, node: NodeId) -> None:
    """Replicate to a node that requests votes but is not a member. It was removed and does not know
    it yet; ``changes.settle`` drops it once it does. Callers must skip nodes in a later term: their
    answer would depose this leader.
    """
    if node not in role.peers:
        # Being one round behind makes ``send_appends`` send it a heartbeat in this step.
        role.peers[node] = FollowerProgress(state.log.last_index + 1, round_sent=role.round - 1)


def on_entries_loaded(state: RaftState, event: EntriesLoaded) -> None:
    """Send entries that were read from disk, if the follower still needs exactly these."""
    role = state.role
    progress = role.peers.get(event.peer) if isinstance(role, Leader) else None
    if progress is None or not progress.loading:
        return
    assert isinstance(role, Leader)
    progress.loading = False
    if not event.entries:
        # The entries are no longer on disk. A follower that still needs them gets a snapshot.
        if (
            progress.next_index < state.log.first_index
            and progress.mode is not ReplicationMode.SNAPSHOT
        ):
            _begin_snapshot(state, role, event.peer)
        return
    previous = event.entries[0].index - 1
    if previous + 1 != progress.next_index or not progress.room_bytes(state.config):
        return
    size = sum(len(entry.data) + ENTRY_OVERHEAD_BYTES for entry in event.entries)
    append = Append(
        state.term, previous, event.previous_term, state.commit, role.round, event.entries
    )
    _send(state, role, event.peer, (append, size))


def _begin_snapshot(state: RaftState, role: Leader, peer: NodeId) -> None:
    """Ask the driver to transfer a snapshot to a member. A removed node gets none."""
    if peer in state.membership.peers:
        role.peers[peer].await_snapshot()
        state.effects.snapshots.append(peer)
    else:
        del role.peers[peer]


def on_snapshot_staged(state: RaftState, event: SnapshotStaged) -> None:
    """Tell the follower to install the transferred snapshot, if it still waits for one.

    A snapshot without voters is useless. It was made by a new node before that had applied any
    configuration entry. Try again in a later round, when more entries are applied.
    """
    role = state.role
    progress = role.peers.get(event.peer) if isinstance(role, Leader) else None
    if progress is None or progress.mode is not ReplicationMode.SNAPSHOT:
        return
    assert isinstance(role, Leader)
    snapshot = event.snapshot
    if snapshot is None or not snapshot.configuration.voters:
        progress.snapshot_sent(None)
        progress.load_round = role.round + 1
    else:
        progress.snapshot_sent(snapshot)
        state.send(event.peer, InstallSnapshot(state.term, role.round, snapshot))


def settle(state: RaftState, role: Leader) -> None:
    """Commit entries that a quorum has durably, and serve reads that a quorum has confirmed."""
    node = state.config.node
    configuration = state.membership.current
    if state.commit < state.log.last_index:
        _advance_commit(state, role)
    reads = role.reads
    # The commit index is only known to be current once an entry of this term is committed. A new
    # round then proves that this node was still the leader after the reads arrived.
    if reads.asked and state.commit >= role.first_index:
        role.round += 1
        reads.begin(state.commit, role.round)
    if reads.waiting:
        rounds = {peer: progress.round_acked for peer, progress in role.peers.items()}
        rounds[node] = role.round
        state.effects.reads.extend(reads.confirm(reached(configuration, rounds)))


def _advance_commit(state: RaftState, role: Leader) -> None:
    match = {state.config.node: state.durable.index}
    for peer, progress in role.peers.items():
        match[peer] = progress.match_index
    if max(match.values()) <= state.commit:
        return  # the usual case when an entry has just been appended
    index = reached(state.membership.current, match)
    if index > state.commit and index >= role.first_index:  # rule commit_only_own_term
        if state.log.term_at(index) != state.term:
            raise AssertionError("the own term's entries come last")
        state.commit_to(index)


def send_appends(state: RaftState, role: Leader) -> None:
    """Send each follower as many entries as its window allows. Without entries, send a heartbeat if
    a new round has begun or clients there wait for the commit index.
    """
    built: dict[tuple[int, int], Batch] = {}  # by first index and size limit
    last = state.log.last_index
    for peer, progress in role.peers.items():
        replaces_heartbeat = False
        # The follower has already been sent a message of the current round.
        knows_round = progress.round_sent >= role.round
        while progress.next_index <= last and (room := progress.room_bytes(state.config)) > 0:
            if progress.next_index < state.log.first_index:
                _load(state, role, peer, progress)
                break
            key = (progress.next_index, room)
            batch = built.get(key)
            if batch is None:
                batch = built[key] = _build(state, role, *key)
            _, size = batch
            # An entry that exceeds the room is sent only when nothing else is in flight.
            if size > room and progress.inflight:
                break
            _send(state, role, peer, batch)
            # Entries replace the heartbeat only for a follower that has answered recently.
            replaces_heartbeat = progress.ticks_unanswered <= state.config.heartbeat_ticks
        if not replaces_heartbeat and (not knows_round or progress.commit_wanted):
            heartbeat = _heartbeat(state, role, progress)
            # A follower commits no further than the entry that the heartbeat asks about.
            has_news = min(state.commit, heartbeat.previous_index) > progress.commit_sent
            if not knows_round or has_news:
                _send(state, role, peer, (heartbeat, 0))
        progress.commit_wanted = progress.commit_wanted and progress.commit_sent < state.commit


def _build(state: RaftState, role: Leader, first: int, room_bytes: int) -> Batch:
    entries, size = state.log.batch(first, room_bytes)
    previous_term = state.log.term_at(first - 1)
    return Append(state.term, first - 1, previous_term, state.commit, role.round, entries), size


def _heartbeat(state: RaftState, role: Leader, progress: FollowerProgress) -> Append:
    """An append without entries. It asks for the entry before ``next_index``, so that a lost append
    is noticed. If the term of that entry is unknown, it asks for index 0, which always matches.
    """
    index = progress.next_index - 1
    log = state.log
    if index >= log.previous_index:
        term = log.term_at(index)
    # The entry has left memory, but the last append has noted its (index, term).
    elif index == progress.previous_entry[0]:
        term = progress.previous_entry[1]
    else:
        index = 0
        term = 0
    # An idle leader asks its followers to go quiet, which means to expect no more heartbeats.
    quiet = role.quiet_round > 0
    return Append(state.term, index, term, state.commit, role.round, (), quiet)


def _send(state: RaftState, role: Leader, peer: NodeId, batch: Batch) -> None:
    append, size = batch
    progress = role.peers[peer]
    if append.entries:
        progress.sent(append, size)
    progress.round_sent = role.round
    progress.commit_sent = min(state.commit, append.previous_index + len(append.entries))
    state.send(peer, append)


def _load(state: RaftState, role: Leader, peer: NodeId, progress: FollowerProgress) -> None:
    """Request entries that are no longer in memory from disk, one load at a time per follower."""
    if progress.loading or role.round < progress.load_round:
        return
    progress.loading = True
    state.effects.loads.append(
        LoadEntries(
            peer, progress.next_index, state.log.previous_index, state.config.append_bytes_max
        )
    )
