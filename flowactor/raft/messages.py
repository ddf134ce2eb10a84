"""The messages between Raft nodes, and the records that they store."""

from flowactor._support.fast_frozen import fast_frozen
from flowactor._support.lazy_classes import frozen
from flowactor.codec.record_layouts import record
from flowactor.identity import NodeId
from flowactor.raft.configuration import Snapshot
from flowactor.raft.entries import Entry


@fast_frozen
class HardState:
    """Must be durable before any message that depends on it is sent.

    Term and vote are one record (rule *vote_is_durable_before_reply*). ``commit`` is a hint that
    saves work after a restart, and may lag behind.
    """

    term: int = 0
    vote: NodeId = NodeId(0)
    commit: int = 0


@record(101)
@frozen
class Vote:
    """RequestVote (paper, figure 2). ``pre`` marks a pre-vote (thesis 9.6); ``term`` is then the
    term in which the sender would campaign.
    """

    term: int
    last_index: int
    last_term: int
    pre: bool
    # The leader has asked for this election, so voters answer even if they have just heard from it.
    transfer: bool = False


@record(102)
@frozen
class VoteReply:
    """``term`` is the requested one in a granted pre-vote, and the sender's own in a refusal."""

    term: int
    granted: bool
    pre: bool


@record(103)
@fast_frozen
class Append:
    """AppendEntries (paper, figure 2). Without entries it is a heartbeat.

    ``round`` numbers the leader's heartbeat rounds. A reply confirms the leader for reads that were
    requested before that round began. ``quiet``: the group has been idle for long, and a follower
    with the same log may go quiet.
    """

    term: int
    previous_index: int
    previous_term: int
    commit: int
    round: int
    entries: tuple[Entry, ...]
    quiet: bool = False


@record(104)
@fast_frozen
class AppendReply:
    """``index``: on success, the last matching index that is durable. On refusal, a hint where to
    try next, with its term in ``hint_term``. ``quiet``: the sender is quiet from now on.
    """

    term: int
    success: bool
    index: int
    round: int
    # In a refusal, the ``previous_index`` of the append that did not match.
    rejected_index: int = 0
    hint_term: int = 0
    quiet: bool = False


@record(107)
@frozen
class InstallSnapshot:
    """The receiver's driver holds the leader's complete state as of ``snapshot``: install it. The
    answer is the same as to an append (paper, figure 13).
    """

    term: int
    round: int
    snapshot: Snapshot


@record(108)
@frozen
class TimeoutNow:
    """The leader of ``term`` transfers leadership to the receiver, which campaigns at once (thesis
    3.10).
    """

    term: int


Message = Vote | VoteReply | Append | AppendReply | InstallSnapshot | TimeoutNow
