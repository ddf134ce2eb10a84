"""The consensus checker's view of node processes."""

from collections import deque

from attrs import Factory, define

from flowactor.identity import NodeId
from flowactor.limits import ELECTION_TICKS_MIN
from flowactor.raft import Configuration, Entry, LogWrite, Role
from flowactor.simulation.checks.consensus.group_members import Members


@define(eq=False)
class View:
    """One process of a node, as seen from the steps of its core.

    Attributes:
        log: the complete log from index 1: restored and written entries, and below a snapshot the
            committed ones.
        members: the configurations in the log.
        term, role: after the last step.
        commit: commit index.
        emitted: last index passed on to be applied.
        verified: the log was compared with the committed entries up to this index.
        writing: (write, tick) of writes not yet durable, oldest first.
        asked: read token -> (highest committed index, latest heartbeat round) when it was
            requested.
        round: latest heartbeat round of this leader.
        rounds: peer -> latest round that it answered.
        behind: candidate -> term in which it asked for a vote with an incomplete log.
        ticks: ticks counted by this process.
        gone_ticks: ticks it has led after its removal was committed.
        commits: a leader's commit index at each of its last ticks.
        counted: the configuration by which a leader counted in its last step.
        lost_before_change: nodes whose logs were lost before it began its last change of members.
    """

    log: list[Entry]
    members: Members
    term: int
    commit: int
    emitted: int
    role: Role = Role.FOLLOWER
    verified: int = 0
    writing: deque[tuple[LogWrite, int]] = Factory(deque)
    asked: dict[int, tuple[int, int]] = Factory(dict)
    round: int = 0
    rounds: dict[int, int] = Factory(dict)
    behind: dict[int, int] = Factory(dict)
    ticks: int = 0
    gone_ticks: int = 0
    commits: deque[int] = Factory(lambda: deque(maxlen=2 * ELECTION_TICKS_MIN + 1))
    counted: Configuration = Factory(Configuration)
    lost_before_change: frozenset[int] = frozenset()

    def may_lead(self, node: int) -> bool:
        """True if it has a vote in some configuration that may be in force."""
        return any(members.votes(NodeId(node)) for members in self.members.since(self.commit))
