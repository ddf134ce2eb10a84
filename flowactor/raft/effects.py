"""The output of the Raft core. The package's docstring lists the driver's duties in order."""

import enum

from attrs import Factory, define

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.identity import NodeId
from flowactor.raft.configuration import Configuration, Snapshot
from flowactor.raft.entries import Entry
from flowactor.raft.messages import HardState, Message


class Role(enum.Enum):
    FOLLOWER = "follower"
    CANDIDATE = "candidate"
    LEADER = "leader"
    LEARNER = "learner"


class RefusalReason(enum.Enum):
    NOT_LEADER = "not leader"
    LOST_LEADERSHIP = "lost leadership"
    OVERLOADED = "too many uncommitted entries"
    TRANSFERRING = "leadership is being transferred"
    CHANGE_PENDING = "the last change of members is not committed, or nothing of this term is"
    NOT_CAUGHT_UP = "a new voter has not caught up as a learner"
    NO_VOTER = "the target is not another voter"


@fast_frozen
class LogWrite:
    """One atomic write, to be made durable in this order: replace the whole log and the old state
    by ``snapshot`` and the state staged with it, if there is one; truncate the log from
    ``truncate_from`` on, unless it is 0; append ``entries``; store the hard state, if given. Then
    report ``number`` with ``WritePersisted``.
    """

    number: int
    hard_state: HardState | None
    truncate_from: int
    entries: tuple[Entry, ...]
    snapshot: Snapshot | None = None


@frozen
class LoadEntries:
    """``peer`` needs entries from ``first`` to at most ``last``, which are no longer in memory."""

    peer: NodeId
    first: int
    last: int
    bytes_max: int


@define
class Effects:
    """The result of a step. Tokens are those that the caller chose.

    Attributes:
        messages: send them at once, in order per peer. Messages that depend on a write appear only
            when it is durable.
        write: make it durable, then step ``WritePersisted``.
        committed: apply these entries in order. Each is emitted once per process.
        accepted: (token, term, first index, last index) of proposals appended to the local log.
        refused: (token, reason) of proposals and reads. ``Status.leader`` may know whom to ask.
        reads: (token, index): serve the read once everything up to the index is applied.
        loads: read these entries from the log.
        snapshots: these peers need entries that are deleted: transfer a snapshot to them.
        restored: this snapshot has replaced the applied state. Comes before ``committed``.
        status_changed: the term, role, leader, configuration, transfer target or quiescence
            changed: look at ``Raft.status()``.
    """

    messages: list[tuple[NodeId, Message]] = Factory(list)
    write: LogWrite | None = None
    committed: list[Entry] = Factory(list)
    accepted: list[tuple[int, int, int, int]] = Factory(list)
    refused: list[tuple[int, RefusalReason]] = Factory(list)
    reads: list[tuple[int, int]] = Factory(list)
    loads: list[LoadEntries] = Factory(list)
    snapshots: list[NodeId] = Factory(list)
    restored: Snapshot | None = None
    status_changed: bool = False


@fast_frozen
class PeerStatus:
    """A leader's view of one peer.

    Attributes:
        match_index: the last entry that the peer is known to have durably.
        next_index: the next entry to send.
        ticks_silent: ticks since anything was heard from it.
        caught_up: it has all entries that were committed an election timeout ago, and so may
            become a voter.
        heard: it has answered this leader. Before that only ``ticks_silent`` is meaningful.
    """

    match_index: int
    next_index: int
    ticks_silent: int
    caught_up: bool
    heard: bool = True


@fast_frozen
class Status:
    """The state of a core.

    Attributes:
        leader: the current leader, 0 if unknown.
        previous_leader: the last known leader before that.
        leader_ticks_silent: on a follower, ticks since it heard from ``leader`` or, without one,
            from ``previous_leader``.
        configuration: the latest in the log, committed or not.
        configuration_index, configuration_term: the index and term of its entry; the term of a
            later entry if that one is compacted.
        transferring: the target of a leadership transfer, or 0.
        leads_from: the first entry of a leader's own term, 0 on others. Once it is applied, the
            state includes everything that was committed before.
        quiet: the group is quiet: ticks are not needed, and silence is not measured.
    """

    role: Role
    term: int
    leader: NodeId
    previous_leader: NodeId
    leader_ticks_silent: int
    last_index: int
    commit_index: int
    configuration: Configuration
    configuration_index: int
    configuration_term: int
    transferring: NodeId
    leads_from: int
    peers: tuple[tuple[NodeId, PeerStatus], ...]
    quiet: bool = False
