"""Lets a leader change the members of its group safely (thesis 4.1, 4.2.1, 4.3).

``ChangeConfiguration`` names the complete target. The leader refuses it while another change or a
transfer is in progress, and before an entry of its own term is committed. Without that entry, two
leaders could have disjoint majorities; ``tests/raft/membership_search.py`` finds that bug when the
condition is removed.

New nodes begin as learners, and become voters once they have caught up and confirmed their log in a
fresh round. A learner has caught up when it has the entries that were committed an election timeout
ago. The leader's own log would be an unreachable target, because it is ahead of every disk.

A removed node receives entries until it knows of its removal or falls silent.
"""

from attrs import evolve

from flowactor.identity import NodeId
from flowactor.raft.configuration import Configuration
from flowactor.raft.effects import RefusalReason
from flowactor.raft.events import ChangeConfiguration
from flowactor.raft.membership import configuration_entry, next_configuration
from flowactor.raft.progress import ReplicationMode
from flowactor.raft.replication import append, reset_progress
from flowactor.raft.roles import Leader
from flowactor.raft.state import RaftState


def change(state: RaftState, event: ChangeConfiguration) -> None:
    """Begin a change, or refuse it.

    New voters must first confirm their logs in a new heartbeat round. A learner may have deleted
    its log since its last answer, which in a quiet group can be long ago.
    """
    role = state.role
    if isinstance(role, Leader) and role.change is not None:
        state.effects.refused.append((event.token, RefusalReason.CHANGE_PENDING))
    elif not _is_refused(state, event):
        assert isinstance(role, Leader)
        if _promoted(state, event.wanted):
            role.round += 1
        # ``settle`` begins the change once the new voters have confirmed their logs in this round.
        role.change = event, role.round


def _is_refused(state: RaftState, event: ChangeConfiguration) -> bool:
    """Emit a refusal and return True if the change may not begin now."""
    reason = _objection(state, event.wanted)
    if reason is not None:
        state.effects.refused.append((event.token, reason))
    return reason is not None


def _begin_when_confirmed(state: RaftState, role: Leader) -> None:
    """Append the first configuration of a change, once all new voters have confirmed their logs."""
    assert role.change is not None
    event, asked_round = role.change
    if _is_refused(state, event):
        role.change = None
        return
    promoted = _promoted(state, event.wanted)
    if all(role.peers[voter].round_matched >= asked_round for voter in promoted):
        role.change = None
        _configure(state, role, next_configuration(state.membership.current, event.wanted))
        index = state.membership.index
        # An acceptance names the first and the last index, which are the same here.
        state.effects.accepted.append((event.token, state.term, index, index))


def _promoted(state: RaftState, wanted: Configuration) -> list[NodeId]:
    """The nodes that would gain a vote, without the leader itself."""
    known = state.membership.current
    return [
        voter for voter in wanted.voters if not known.votes(voter) and voter != state.config.node
    ]


def _objection(state: RaftState, wanted: Configuration) -> RefusalReason | None:
    """The reason why this change may not begin now, or None.

    The majorities of two concurrent changes may not overlap. The other change may be one of an
    earlier leader. This leader can rule that out only once an entry of its own term is committed
    (rule *config_needs_own_term_commit*; Raft's single-server changes lacked it until 2015).
    """
    role = state.role
    membership = state.membership
    if not isinstance(role, Leader):
        return RefusalReason.NOT_LEADER
    if role.transfer is not None:
        return RefusalReason.TRANSFERRING
    in_progress = membership.index > state.commit or membership.current.is_joint
    if in_progress or state.commit < role.first_index:
        return RefusalReason.CHANGE_PENDING
    if not all(has_caught_up(state, role, voter) for voter in _promoted(state, wanted)):
        return RefusalReason.NOT_CAUGHT_UP
    return None


def has_caught_up(state: RaftState, role: Leader, node: NodeId) -> bool:
    """Whether a member has all entries that were committed an election timeout ago. As a voter it
    then delays commits for no longer than an election would (thesis 4.2.1).
    """
    if node == state.config.node:
        return True
    progress = role.peers.get(node)
    return (
        progress is not None
        and progress.mode is ReplicationMode.REPLICATE
        # The older of two samples of the commit index, which are an election timeout apart.
        and progress.match_index >= role.commit_samples[0]
        and progress.ticks_unanswered < state.config.election_ticks_min
    )


def _configure(state: RaftState, role: Leader, configuration: Configuration) -> None:
    """Append a configuration, which takes effect at once, and start replicating to new members."""
    entry = configuration_entry(state.term, state.log.last_index + 1, configuration)
    before = state.membership.peers
    append(state, role, [entry])
    state.effects.status_changed = True
    if newcomers := [peer for peer in state.membership.peers if peer not in before]:
        reset_progress(state, role, newcomers)


def settle(state: RaftState, role: Leader) -> None:
    """Continue a pending change, and leave a joint configuration once it is committed (rule
    *joint_left_only_when_committed*). Drop removed nodes that know of their removal or are silent.
    """
    if role.change is not None:
        _begin_when_confirmed(state, role)
    membership = state.membership
    if membership.index > state.commit or state.commit < role.first_index:
        return
    if membership.current.is_joint:
        _configure(state, role, evolve(membership.current, outgoing=()))
    elif len(role.peers) > len(membership.peers):
        for peer in [peer for peer in role.peers if peer not in membership.peers]:
            progress = role.peers[peer]
            # It has the entry that removes it, and was sent a commit index that covers that entry.
            is_informed = min(progress.match_index, progress.commit_sent) >= membership.index
            if is_informed or progress.ticks_silent >= state.config.election_ticks_max:
                del role.peers[peer]
