"""The state shared by all roles, and the transitions that any role may cause."""

from collections.abc import Sequence
from random import Random

from attrs import Factory, define

from flowactor.identity import NodeId
from flowactor.limits import SLOW_VOTE_TICKS_MAX
from flowactor.raft.config import RaftConfig
from flowactor.raft.configuration import Snapshot
from flowactor.raft.durability import Durability
from flowactor.raft.effects import Effects, RefusalReason
from flowactor.raft.entries import Entry
from flowactor.raft.log import RaftLog
from flowactor.raft.membership import ConfigurationHistory
from flowactor.raft.messages import Message, Vote
from flowactor.raft.roles import Follower, Leader, RoleState

NOBODY = NodeId(0)


@define(eq=False)
class RaftState:
    """One member of one group.

    Attributes:
        emitted: the last index emitted in ``Effects.committed``.
        leader: the leader of the current term, if known.
        previous_leader: the last known leader before that.
        leader_ticks_silent: ticks since a message from ``leader`` or, without one, from
            ``previous_leader``. Not used while this node leads.
        ticks: ticks since this process started.
        election_elapsed: ticks since a message of the leader, a granted vote, or a campaign.
            It is negative while ``delay_next_campaign`` postpones a campaign.
        election_ticks: the value of ``election_elapsed`` at which this node campaigns.
        deleted: (term, index) of the last entry of a log that this node deleted.
        quiet: the group is idle, and this node ignores ticks (see ``quiescence``).
        restoring: a snapshot whose write is in flight. Nothing is emitted until it is durable.
        awaiting_sync: messages that depend on the current term and vote, which are not durable yet.
        effects: the effects of the current step.
    """

    config: RaftConfig
    membership: ConfigurationHistory
    random: Random
    log: RaftLog
    durable: Durability
    term: int
    vote: NodeId
    commit: int
    emitted: int
    deleted: tuple[int, int] = (0, 0)
    role: RoleState = Factory(Follower)
    leader: NodeId = NOBODY
    previous_leader: NodeId = NOBODY
    leader_ticks_silent: int = 0
    ticks: int = 0
    election_elapsed: int = 0
    election_ticks: int = 1
    quiet: bool = False
    restoring: Snapshot | None = None
    awaiting_sync: list[tuple[NodeId, Message]] = Factory(list)
    effects: Effects = Factory(Effects)

    def send(self, peer: NodeId, message: Message) -> None:
        """Send a message with the effects of this step."""
        self.effects.messages.append((peer, message))

    def send_when_durable(self, peer: NodeId, message: Message) -> None:
        """Send a message once the current term and vote are durable, and drop it if the term ends
        before (rules *vote_is_durable_before_reply*, *term_durable_before_its_entries*).
        """
        self.awaiting_sync.append((peer, message))

    @property
    def term_is_durable(self) -> bool:
        """True if a restart would restore the current term and vote."""
        return self.durable.term == self.term and self.durable.vote == self.vote

    @property
    def has_recovered(self) -> bool:
        """Whether this log is as up-to-date as the one that this node deleted, if it did."""
        return self.log.end >= self.deleted

    @property
    def disk_stalled(self) -> bool:
        """True if the oldest write takes longer than followers wait for a leader."""
        return self.durable.waiting_ticks(self.ticks) > self.config.election_ticks_min

    @property
    def in_lease(self) -> bool:
        """True while a leader is known to be alive: vote requests are ignored (thesis 4.2.3)."""
        if isinstance(self.role, Leader):
            return True
        return self.leader != NOBODY and self.election_elapsed < self.config.election_ticks_min

    def adopt(self, term: int) -> None:
        """Enter a later term as a follower, without a vote."""
        if term <= self.term:
            raise AssertionError(f"term {self.term} cannot become {term}")
        self.term = term
        self.vote = NOBODY
        self.follow(NOBODY)

    def follow(self, leader: NodeId) -> None:
        """Become a follower of ``leader`` in the current term, ``NOBODY`` if it is unknown.

        A former leader refuses its pending reads, and a former candidate drops vote requests that
        were not sent yet. The election clock of a follower keeps running, so a new term alone does
        not delay an election.
        """
        if isinstance(self.role, Leader):
            self.effects.refused.extend(
                (token, RefusalReason.LOST_LEADERSHIP) for token in self.role.reads.abandon()
            )
            if self.role.change is not None:
                request, _ = self.role.change
                self.effects.refused.append((request.token, RefusalReason.NOT_LEADER))
        if not isinstance(self.role, Follower):
            self.restart_election_clock()
            self.awaiting_sync = [
                (peer, message)
                for peer, message in self.awaiting_sync
                if not isinstance(message, Vote)
            ]
        self.role = Follower()
        self.quiet = False
        self.set_leader(leader)

    def set_leader(self, leader: NodeId) -> None:
        """Set the leader and remember the previous one."""
        if leader == self.leader:
            return
        if self.leader != NOBODY:
            self.previous_leader = self.leader
        if leader != NOBODY:
            self.leader_ticks_silent = 0
        self.leader = leader

    def delay_next_campaign(self, took_ticks: int) -> None:
        """Delay the next campaign if the vote took this long to become durable: the disks of others
        may be as slow.
        """
        if took_ticks > 1 and self.leader == NOBODY:
            self.election_elapsed = -min(2 * took_ticks, SLOW_VOTE_TICKS_MAX)

    def restart_election_clock(self) -> None:
        """Start a new random election timeout (paper 5.2). A sole voter needs no random one, and
        keeps its timeout, which is one tick after a start.
        """
        self.election_elapsed = 0
        if not self.membership.decides_alone:
            low = self.config.election_ticks_min
            high = self.config.election_ticks_max
            self.election_ticks = self.random.randint(low, high)

    def commit_to(self, index: int) -> None:
        """Advance the commit index."""
        if not self.commit < index <= self.log.last_index:
            raise AssertionError(f"commit {self.commit} to {index}")
        if isinstance(self.role, Leader):
            committed_bytes = self.log.bytes_between(self.commit + 1, index)
            self.role.uncommitted_bytes -= committed_bytes
        self.commit = index
        self.membership.committed(index)

    def append(self, entries: Sequence[Entry]) -> None:
        """Append to the log. A configuration among the entries takes effect at once."""
        self.log.append(entries)
        self.membership.append(entries)

    def cut_from(self, first: int) -> None:
        """Remove the entries from ``first`` on."""
        self.log.cut_from(first)
        self.membership.cut_from(first)
        self.durable.cut_from(first)

    def replace(self, snapshot: Snapshot) -> None:
        """Replace the whole log by a snapshot and its configuration (rule
        *snapshot_carries_config*). Entries above the commit index are dropped.
        """
        if snapshot.index <= self.commit:
            raise AssertionError("a snapshot of what is known here")
        self.durable.replace(snapshot, self.commit)
        self.log = RaftLog(snapshot.index, snapshot.term, ())
        self.membership = ConfigurationHistory(
            self.config.node, [(snapshot.configuration_index, snapshot.configuration)]
        )
        self.commit = snapshot.index
        self.restoring = snapshot
