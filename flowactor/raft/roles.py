"""The roles of a node, each with its own data. The package's docstring has a diagram.

One class with a ``state`` field would let a candidate have a stale ``match_index``.
"""

from attrs import Factory, define

from flowactor.identity import NodeId
from flowactor.raft.events import ChangeConfiguration
from flowactor.raft.messages import AppendReply
from flowactor.raft.progress import FollowerProgress
from flowactor.raft.reads import ReadQueue


@define(eq=False)
class Follower:
    """Follows the leader of the current term, if there is one.

    Attributes:
        matched: the log matches the leader's up to here, in memory.
        acked: the highest index acknowledged to the leader.
        round: the latest heartbeat round received.
        answer_due: the leader needs an answer now, not after a write.
        synced: a write has completed since the last answer.
        refusal: the pending refusal of the latest append that did not match.
    """

    matched: int = 0
    acked: int = 0
    round: int = 0
    answer_due: bool = False
    synced: bool = False
    refusal: AppendReply | None = None


@define(eq=False)
class Candidate:
    """Requests votes. Its own vote counts once it is durable."""

    votes: dict[NodeId, bool] = Factory(dict)


@define(eq=False)
class PreCandidate:
    """Asks whether it would win an election, without disturbing anybody (thesis 9.6).

    Attributes:
        votes: the answers.
        candidacy: the candidacy in the current term, if there was one. Its votes still count.
    """

    votes: dict[NodeId, bool] = Factory(dict)
    candidacy: Candidate | None = None


@define(eq=False)
class Transfer:
    """A leadership transfer in progress.

    Attributes:
        target: the new leader; 0 if this leader was removed, and any voter will do.
        ticks: the age of the transfer.
        is_timeout_sent: the target has all entries, and was told to campaign.
    """

    target: NodeId
    ticks: int = 0
    is_timeout_sent: bool = False


@define(eq=False)
class Leader:
    """Replicates the log.

    Attributes:
        peers: the progress of every other member, and of removed ones until they know it.
        first_index: the blank entry that began this term. Only entries from here on are committed
            by counting (paper 5.4.2).
        uncommitted_bytes: the size of all entries above the commit index, of any term.
        commit_samples: the commit index at two moments within the last two election timeouts. The
            older one is from at least one timeout ago: a member that has reached it has caught up
            (thesis 4.2.1).
        timed: the entry whose commit is being timed, and the tick at which it was appended.
        commit_ticks: how long recent commits took.
        round: the current heartbeat round. A read waits for a round that began after it.
        ticks: the age of this leadership.
        heartbeat_elapsed: ticks since the last regular heartbeats.
        change: a change of members that waits for new voters to confirm their logs in this round.
        transfer: the leadership transfer in progress.
        idle_ticks: ticks without any work.
        quiet_round: the first round of heartbeats that ask for quiescence; 0 if they do not.
    """

    peers: dict[NodeId, FollowerProgress]
    first_index: int
    uncommitted_bytes: int
    commit_samples: tuple[int, int]
    timed: tuple[int, int] | None = None
    commit_ticks: int = 0
    round: int = 0
    reads: ReadQueue = Factory(ReadQueue)
    ticks: int = 0
    heartbeat_elapsed: int = 0
    change: tuple[ChangeConfiguration, int] | None = None
    transfer: Transfer | None = None
    idle_ticks: int = 0
    quiet_round: int = 0


RoleState = Follower | PreCandidate | Candidate | Leader
