"""Leadership transfer: on request (thesis 3.10), or because the leader was removed (4.2.2).

The leader refuses proposals until the target has the whole log, and then sends it ``TimeoutNow``.
The target's vote requests are marked as a transfer, so voters grant them even if they have just
heard from the old leader. The leader gives up after an election timeout, or after three times the
duration of a recent commit if that is longer. Reads continue during a transfer.

A leader whose own removal is committed stops accepting proposals. It hands over to the first voter
that has its whole log, and steps down after an election timeout in any case.
"""

from flowactor.identity import NodeId
from flowactor.raft.effects import RefusalReason
from flowactor.raft.events import TransferLeadership
from flowactor.raft.messages import TimeoutNow
from flowactor.raft.roles import Leader, Transfer
from flowactor.raft.state import NOBODY, RaftState


def transfer(state: RaftState, event: TransferLeadership) -> None:
    """Begin a transfer, or refuse it. A new target replaces the earlier one. Repeating a request
    has no effect, and does not extend the deadline.
    """
    role = state.role
    if not isinstance(role, Leader):
        state.effects.refused.append((event.token, RefusalReason.NOT_LEADER))
        return
    if _is_retiring(role):
        return
    target = event.target or _best_target(state, role)
    if target not in role.peers or not state.membership.current.votes(target):
        state.effects.refused.append((event.token, RefusalReason.NO_VOTER))
        return
    if role.transfer is None or role.transfer.target != target:
        role.transfer = Transfer(target)
        state.effects.status_changed = True


def _best_target(state: RaftState, role: Leader) -> NodeId:
    """The best target: among recently heard voters, the one with the longest log. Ties go to the
    lowest id. If none was heard recently, all other voters count; without any, ``NOBODY``.
    """
    ranks = [
        (progress.ticks_silent >= state.config.election_ticks_min, -progress.match_index, peer)
        for peer, progress in role.peers.items()
        if state.membership.current.votes(peer)
    ]
    if not ranks:
        return NOBODY
    _, _, best = min(ranks)
    return best


def tick(state: RaftState, role: Leader) -> None:
    """Abandon a transfer that takes longer than an election (rule *transfer_times_out*). The target
    may still campaign later, which is harmless. Slow disks get more time, because the target must
    write its missing entries and then its vote.
    """
    if role.transfer is None:
        return
    role.transfer.ticks += 1
    patience = max(state.config.election_ticks_max, 3 * role.commit_ticks)
    if role.transfer.ticks >= patience and not _is_retiring(role):
        _abandon(state, role)


def _abandon(state: RaftState, role: Leader) -> None:
    role.transfer = None
    state.effects.status_changed = True


def settle(state: RaftState, role: Leader) -> None:
    """Tell the target to campaign once it has the whole log, which does not grow meanwhile. Abandon
    the transfer if a change of members took the target's vote.

    A leader whose removal is committed begins a transfer to any voter, and sends the commit index
    to all followers in this step.
    """
    if _is_removed(state):
        if not _is_retiring(role):
            # ``NOBODY`` means any voter. A new round sends a heartbeat to every follower.
            role.transfer = Transfer(NOBODY)
            role.round += 1
        return
    transfer = role.transfer
    if transfer is None:
        return
    if not state.membership.current.votes(transfer.target):
        _abandon(state, role)
    elif (
        not transfer.is_timeout_sent
        and role.peers[transfer.target].match_index == state.log.last_index
    ):
        state.send(transfer.target, TimeoutNow(state.term))
        transfer.is_timeout_sent = True


def leave_if_removed(state: RaftState, role: Leader) -> None:
    """A removed leader steps down once a voter has its whole log, and tells that voter to campaign
    (rule *self_removed_leader*). After an election timeout it steps down in any case.
    """
    if not _is_retiring(role):
        return
    assert role.transfer is not None
    successor = _best_target(state, role)
    if successor and role.peers[successor].match_index == state.log.last_index:
        state.send(successor, TimeoutNow(state.term))
    elif successor and role.transfer.ticks < state.config.election_ticks_max:
        return
    state.follow(NOBODY)


def _is_retiring(role: Leader) -> bool:
    """Whether this leader was removed, and transfers leadership to any voter with its whole log."""
    return role.transfer is not None and role.transfer.target == NOBODY


def _is_removed(state: RaftState) -> bool:
    membership = state.membership
    return not membership.is_voter and membership.index <= state.commit
