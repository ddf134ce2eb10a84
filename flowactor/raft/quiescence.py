"""Quiescence: an idle group stops its heartbeats, and wakes when needed (rule *quiet_group_wakes*).

After ``RaftConfig.quiet_ticks`` without work, the leader's heartbeats ask the followers to go
quiet. The leader goes quiet only after every member has answered that it is quiet, so no member is
left waiting for heartbeats. Members that have been silent for longer than an election takes are
considered dead and not waited for; when their node comes back, the driver steps ``WakeGroup``.

Ticks do not wake a quiet node, nor do messages that only confirm the current state. Everything else
does. A node that wakes restarts its clocks, and a leader tells the others at once. A follower that
is awake among quiet ones hears no leader, and wakes them by requesting votes.

Even a quiet leader serves reads and commits entries only with answers of a quorum. So a leader that
was isolated while quiet notices that at the next request.
"""

from flowactor.identity import NodeId
from flowactor.raft.events import (
    EntriesLoaded,
    RaftEvent,
    Receive,
    SnapshotStaged,
    Tick,
    WakeGroup,
    WritePersisted,
)
from flowactor.raft.messages import Append, AppendReply, Message, Vote
from flowactor.raft.progress import FollowerProgress
from flowactor.raft.roles import Leader
from flowactor.raft.state import RaftState


def ignores(state: RaftState, event: RaftEvent) -> bool:
    """True for a tick on a quiet node, which is the only event that is ever ignored.

    As a side effect, an event that means work wakes a quiet node, and restarts a leader's count of
    idle ticks. So call this before handling each event.
    """
    if isinstance(event, Tick):
        return state.quiet
    if (state.quiet or isinstance(state.role, Leader)) and _ends_quiescence(state, event):
        _wake(state)
    return False


def _ends_quiescence(state: RaftState, event: RaftEvent) -> bool:
    """Whether an event ends quiescence. Completions of disk operations and transfers do not: they
    concern a member that lags far behind. If it is alive, the group is not idle anyway; if it is
    dead, there is no reason to wake.
    """
    if isinstance(event, Receive):
        return _is_relevant(state, event.sender, event.message)
    return not isinstance(event, (WritePersisted, EntriesLoaded, SnapshotStaged))


def _is_relevant(state: RaftState, sender: NodeId, message: Message) -> bool:
    """Whether a message changes anything. Vote requests of a removed node do not, however often it
    repeats them. But if its log is ahead of this one, this node may be the one that does not know
    the current members.
    """
    if isinstance(message, AppendReply):
        # A leader that is awake expects answers to its heartbeats, so they do not count as work.
        sender_is_quiet = message.quiet and message.term == state.term
        return state.quiet and not sender_is_quiet and sender in state.membership.peers
    if isinstance(message, Append):
        current = message.term == state.term and sender == state.leader
        return not (message.quiet and current)
    if isinstance(message, Vote):
        ahead = (message.last_term, message.last_index) > state.log.end
        return ahead or sender in state.membership.peers
    return True


def _wake(state: RaftState) -> None:
    """Restart a leader's count of idle ticks. If the node is quiet, also wake it."""
    role = state.role
    if isinstance(role, Leader):
        role.idle_ticks = role.quiet_round = 0
    if not state.quiet:
        return
    state.quiet = False
    if not isinstance(role, Leader):
        state.restart_election_clock()
        return
    role.round += 1
    for progress in role.peers.values():
        if not _is_dead(state, progress):
            progress.ticks_silent = progress.ticks_unanswered = 0


def on_wake(state: RaftState, wake: WakeGroup) -> None:
    """Correct the measured silence of a node by the time in which this core was quiet."""
    role = state.role
    if isinstance(role, Leader):
        progress = role.peers.get(wake.node)
        if progress is not None:
            progress.ticks_silent = max(progress.ticks_silent, wake.silent_ticks)
            progress.ticks_unanswered = max(progress.ticks_unanswered, wake.silent_ticks)
    elif wake.node == (state.leader or state.previous_leader):
        state.leader_ticks_silent = max(state.leader_ticks_silent, wake.silent_ticks)


def _is_dead(state: RaftState, progress: FollowerProgress) -> bool:
    """Whether a member is considered dead, and not waited for."""
    return progress.ticks_silent >= state.config.election_ticks_max


def _is_settled(state: RaftState) -> bool:
    """Whether the whole log is committed and durable here, and no write is in flight."""
    durable = state.durable
    last = state.log.last_index
    done = state.commit == durable.index == last and not durable.pending
    return done and state.term_is_durable and state.restoring is None


def _is_idle(state: RaftState, role: Leader) -> bool:
    reads = role.reads
    if role.change is not None or role.transfer is not None:
        return False
    if reads.asked or reads.waiting or not _is_settled(state):
        return False
    members = [role.peers[peer] for peer in state.membership.peers]
    last = state.log.last_index
    return all(member.match_index == last or _is_dead(state, member) for member in members)


def tick(state: RaftState, role: Leader) -> None:
    """Count idle ticks of a leader that is awake, and ask for quiescence after enough of them."""
    if not state.config.quiet_ticks:
        return
    if not _is_idle(state, role):
        role.idle_ticks = role.quiet_round = 0
        return
    role.idle_ticks += 1
    if role.idle_ticks >= state.config.quiet_ticks and not role.quiet_round:
        role.round += 1
        role.quiet_round = role.round


def settle(state: RaftState, role: Leader) -> None:
    """Go quiet once all live members are. The leader must have begun a quiet round."""
    if not state.quiet and _is_idle(state, role):
        members = [role.peers[peer] for peer in state.membership.peers]
        state.quiet = all(
            member.quiet_round >= role.quiet_round or _is_dead(state, member) for member in members
        )


def go_quiet_if_asked(state: RaftState, append: Append) -> None:
    """Go quiet if the leader asks for it and this node has the same log, all committed. Otherwise
    stay awake, which the answer tells the leader.
    """
    last = state.log.last_index
    has_same_log = append.previous_index == append.commit == last and not append.entries
    state.quiet = append.quiet and has_same_log and _is_settled(state)
