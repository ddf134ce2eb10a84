"""The entry point of the Raft core: ``Raft.step`` takes a batch of events and returns their
effects.

The rules that docstrings name are in ``docs/internals/rules.md``.

A proposal passes through these stages:

1. ``Propose`` appends an entry to the log in memory. It is refused if this node is not the leader,
   if leadership is being transferred, or if too many bytes are uncommitted.
2. The step ends with one ``LogWrite``, and one ``Append`` for each follower whose window has room.
   They leave together, so the leader's and the followers' disks work in parallel.
3. A follower answers when its write completes, with the highest matching index that is durable at
   that moment. A write that completes after its entries were replaced therefore acknowledges
   nothing.
4. When a majority has an entry of the leader's own term on disk, that entry and all earlier ones
   are committed.
5. ``Effects.committed`` contains only entries that are also **durable on this node**. The applied
   state is therefore never ahead of the local log. The price is that a slow disk delays its own
   node.
6. Followers learn the commit index from the next append or heartbeat, or immediately after
   ``ShareCommit``.

**Why a pure function.** The important bugs need rare interleavings, which tests cannot control if
the protocol uses sockets and timers. A core that called storage interfaces would hide the order of
its effects, and need complex fakes. This core releases a reply only after the write behind it is
durable, so a driver cannot send it too early.

**Costs.** No type checker verifies the order of the driver's duties, which the docstring of
``flowactor.raft`` lists. Write acknowledgements must carry a term and an index, because an old
write may complete after the log was truncated.

The path of a request, 8 of 20. Next: ``storage.writer``.
"""

from collections.abc import Iterable
from random import Random
from typing import assert_never

from flowactor.identity import NodeId
from flowactor.limits import LOG_CACHE_ALONE_BYTES_MAX, RECEIVING_TICKS_MAX
from flowactor.raft import changes, election, follower, handover, quiescence, replication
from flowactor.raft.config import RaftConfig, Restored
from flowactor.raft.durability import Durability
from flowactor.raft.effects import Effects, PeerStatus, Role, Status
from flowactor.raft.events import (
    ChangeConfiguration,
    EntriesLoaded,
    Propose,
    RaftEvent,
    ReadIndex,
    Receive,
    Receiving,
    ShareCommit,
    SnapshotStaged,
    Tick,
    TransferLeadership,
    WakeGroup,
    WritePersisted,
)
from flowactor.raft.log import RaftLog
from flowactor.raft.membership import ConfigurationHistory
from flowactor.raft.messages import (
    Append,
    AppendReply,
    InstallSnapshot,
    TimeoutNow,
    Vote,
    VoteReply,
)
from flowactor.raft.progress import FollowerProgress
from flowactor.raft.roles import Candidate, Follower, Leader, PreCandidate
from flowactor.raft.state import NOBODY, RaftState


class Raft:
    """One member of one consensus group, without a clock, a disk or a network.

    Args:
        config: settings.
        restored: the state on this node's disk, with at least a founding configuration. A node
            that this configuration does not name waits for a leader to add it as a member.
        seed: the seed for random election timeouts. Members need different seeds.
    """

    def __init__(self, config: RaftConfig, restored: Restored, seed: int) -> None:
        hard = restored.hard_state
        log = RaftLog(restored.previous_index, restored.previous_term, restored.entries)
        last = log.last_index
        founding = (restored.configuration_index, restored.configuration)
        membership = ConfigurationHistory(config.node, [founding])
        membership.append(restored.entries)
        self._state = RaftState(
            config=config,
            membership=membership,
            random=Random(seed),
            log=log,
            durable=Durability(last, hard.term, hard.vote, submitted=hard, submitted_index=last),
            term=hard.term,
            vote=hard.vote,
            commit=max(hard.commit, restored.applied),
            emitted=restored.applied,
            deleted=restored.deleted,
        )
        membership.committed(self._state.commit)
        self._state.restart_election_clock()
        self._status: Status | None = None  # caches ``status()`` until the next step
        self._landmarks = self._find_landmarks()  # as of the end of the last step
        # For each peer, how many ``Receiving`` events came since its last append or append reply.
        self._excused: dict[NodeId, int] = {}

    def step(self, events: Iterable[RaftEvent]) -> Effects:
        """Handle all events since the last step, in order, and return the resulting effects.

        One step makes at most one write, one answer to the leader, and one append per follower and
        window. So pass events in batches.
        """
        state = self._state
        # No write yet, and an empty list for each other kind of effect.
        state.effects = effects = Effects([], None, [], [], [], [], [], [])  # faster than factories
        self._status = None
        # An idle group is "quiet" and ignores ticks. If it ignores all events, nothing has changed.
        ignored_all = state.quiet
        for event in events:
            # This call also wakes the node if the event requires it.
            if not quiescence.ignores(state, event):
                ignored_all = False
                self._handle(event)
        if ignored_all:
            return effects
        self._finish()
        before = self._landmarks
        self._landmarks = self._find_landmarks()
        effects.status_changed = effects.status_changed or before != self._landmarks
        return effects

    def _find_landmarks(self) -> tuple[object, ...]:
        """Return the values whose change sets ``Effects.status_changed``."""
        state = self._state
        newest = state.membership.history[-1]
        return type(state.role), state.term, state.leader, state.quiet, newest

    def _handle(self, event: RaftEvent) -> None:
        state = self._state
        if isinstance(event, Receive):
            self._receive(event)
        elif isinstance(event, Propose):
            replication.propose(state, event)
        elif isinstance(event, WritePersisted):
            # If this write makes a new term or vote durable, measure how slow the disk was.
            had_term = state.term_is_durable
            took_ticks = 0 if had_term else state.durable.waiting_ticks(state.ticks)
            state.durable.persisted(event.number)
            if not had_term and state.term_is_durable:
                state.delay_next_campaign(took_ticks)
            if isinstance(state.role, Follower):
                state.role.synced = True
        elif isinstance(event, Tick):
            state.ticks += 1
            if isinstance(state.role, Leader):
                replication.tick(state, state.role)
            else:
                election.tick(state)
        elif isinstance(event, ReadIndex):
            replication.ask_read(state, event)
        elif isinstance(event, ShareCommit):
            replication.on_share_commit(state, event)
        elif isinstance(event, EntriesLoaded):
            replication.on_entries_loaded(state, event)
        elif isinstance(event, SnapshotStaged):
            replication.on_snapshot_staged(state, event)
        elif isinstance(event, ChangeConfiguration):
            changes.change(state, event)
        elif isinstance(event, TransferLeadership):
            handover.transfer(state, event)
        elif isinstance(event, WakeGroup):
            quiescence.on_wake(state, event)  # the node is awake by now
        elif isinstance(event, Receiving):
            self._receiving(event.peer)
        else:
            assert_never(event)

    def _receiving(self, peer: NodeId) -> None:
        """A large message from the peer is still arriving, so restart its timeouts, for a limited
        time. That confirms no entry and no read (rule *large_message_delays_timeouts*).
        """
        state = self._state
        role = self._state.role
        self._excused[peer] = self._excused.get(peer, 0) + 1
        if self._excused[peer] > RECEIVING_TICKS_MAX:
            return
        if isinstance(role, Leader) and peer in role.peers:
            role.peers[peer].ticks_silent = role.peers[peer].ticks_unanswered = 0
        elif isinstance(role, Follower) and peer == state.leader:
            state.election_elapsed = state.leader_ticks_silent = 0
            role.answer_due = True  # the leader waits for answers to its heartbeats

    def _receive(self, event: Receive) -> None:
        """Dispatch a message. Unknown senders are heard too: they may be members of a later
        configuration (thesis 4.1).
        """
        state = self._state
        sender = event.sender
        message = event.message
        if self._excused and isinstance(message, Append | AppendReply):
            # Not for a vote request: its sender neither leads nor follows this node.
            self._excused.pop(sender, None)
        if isinstance(state.role, Leader):
            if sender in state.role.peers:
                state.role.peers[sender].ticks_silent = 0
        elif sender == (state.leader or state.previous_leader):
            state.leader_ticks_silent = 0
        if isinstance(message, Append):
            follower.on_append(state, sender, message)
        elif isinstance(message, AppendReply):
            replication.on_append_reply(state, sender, message)
        elif isinstance(message, Vote):
            election.on_vote(state, sender, message)
        elif isinstance(message, VoteReply):
            election.on_vote_reply(state, sender, message)
        elif isinstance(message, InstallSnapshot):
            follower.on_install(state, sender, message)
        elif isinstance(message, TimeoutNow):
            election.on_timeout_now(state, sender, message)
        else:
            assert_never(message)

    def _finish(self) -> None:
        """The part of a step that is done once for all its events.

        The order matters. Counting the vote can make this node the leader, and both that and
        ``_settle`` can append entries, so they precede the write. The cache shrinks last, because
        sending and emitting read from it. ``tests/raft/test_transcripts.py`` checks the effects.
        """
        state = self._state
        if type(state.role) is Candidate:
            election.count_own_vote(state, state.role)
        if type(state.role) is Leader:
            self._settle(state.role)
        log = state.log
        durable = state.durable
        state.effects.write = durable.flush(state.term, state.vote, state.commit, log, state.ticks)
        # These messages, such as votes, wait until this node's term and vote are on disk.
        if state.awaiting_sync:
            self._send_synced()
        role = state.role
        if isinstance(role, Follower):
            follower.answer(state, role)
        elif isinstance(role, Leader):
            replication.send_appends(state, role)
            if role.transfer is not None:
                handover.leave_if_removed(state, role)
        self._emit_committed()
        # Drop emitted entries from memory. Without peers, no follower will ask for them.
        if log.bytes > state.config.cache_bytes_max:
            log.shrink(state.config.cache_bytes_max * 3 // 4, state.emitted)
        elif log.bytes > LOG_CACHE_ALONE_BYTES_MAX and not state.membership.peers:
            log.shrink(0, state.emitted)

    def _settle(self, role: Leader) -> None:
        """Act on what the leader has learned in this step."""
        state = self._state
        replication.settle(state, role)
        changes.settle(state, role)
        # A leader without a vote is being removed, and hands over once that is committed.
        if role.transfer is not None or not state.membership.is_voter:
            handover.settle(state, role)
        # Nonzero once the leader has asked its idle followers to go quiet.
        if role.quiet_round:
            quiescence.settle(state, role)

    def _send_synced(self) -> None:
        """Send the held messages if term and vote are durable. Drop messages from earlier terms."""
        state = self._state
        current = [
            (peer, message) for peer, message in state.awaiting_sync if message.term == state.term
        ]
        if state.term_is_durable:
            state.effects.messages.extend(current)
            state.awaiting_sync.clear()
        else:
            state.awaiting_sync = current

    def _emit_committed(self) -> None:
        """Emit entries that are committed and durable here (rule *restart_emits_nothing_twice*)."""
        state = self._state
        last = state.commit if state.commit < state.durable.index else state.durable.index
        # ``emitted`` is the last index handed to the driver to apply. ``restoring`` is a received
        # snapshot, which must be durable and handed over before any later entry.
        if state.restoring is not None:
            if last < state.restoring.index:
                return
            state.effects.restored = state.restoring
            state.restoring = None
            state.emitted = state.effects.restored.index
        if last > state.emitted:
            state.effects.committed.extend(state.log.between(state.emitted + 1, last))
            state.emitted = last
        if not state.emitted <= state.commit <= state.log.last_index:
            raise AssertionError(f"commit {state.commit} is outside the log, or has gone back")

    @property
    def commit_index(self) -> int:
        """As in ``status()``, but cheap enough for every step."""
        return self._state.commit

    @property
    def write_ticks(self) -> int:
        """The age of the oldest write that is not durable yet, 0 without one."""
        return self._state.durable.waiting_ticks(self._state.ticks)

    def status(self) -> Status:
        """The state of this node after the last step."""
        if self._status is None:
            self._status = self._describe()
        return self._status

    def _describe(self) -> Status:
        state = self._state
        peers: tuple[tuple[NodeId, PeerStatus], ...] = ()
        transferring = NOBODY
        leads_from = 0
        match state.role:
            case Leader() as leader:
                role = Role.LEADER
                leads_from = leader.first_index
                peers = tuple(
                    (peer, self._peer_status(leader, peer, progress))
                    for peer, progress in leader.peers.items()
                )
                if leader.transfer is not None:
                    transferring = leader.transfer.target
            case Follower():
                role = Role.FOLLOWER if state.membership.is_voter else Role.LEARNER
            case PreCandidate() | Candidate():
                role = Role.CANDIDATE
            case _:
                assert_never(state.role)
        return Status(
            role=role,
            term=state.term,
            leader=state.leader,
            previous_leader=state.previous_leader,
            leader_ticks_silent=state.leader_ticks_silent,
            last_index=state.log.last_index,
            commit_index=state.commit,
            configuration=state.membership.current,
            configuration_index=state.membership.index,
            configuration_term=state.log.term_at(
                max(state.membership.index, state.log.previous_index)
            ),
            transferring=transferring,
            leads_from=leads_from,
            peers=peers,
            quiet=state.quiet,
        )

    def _peer_status(self, leader: Leader, peer: NodeId, progress: FollowerProgress) -> PeerStatus:
        return PeerStatus(
            progress.match_index,
            progress.next_index,
            progress.ticks_silent,
            caught_up=changes.has_caught_up(self._state, leader, peer),
            heard=progress.round_acked > 0,
        )
