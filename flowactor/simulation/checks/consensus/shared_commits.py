"""Checks that a follower with waiting clients learns of commits as soon as possible.

The driver asks the leader to share its commit index with followers on which somebody waits. A
follower commits only entries that an append covers, so the leader may first have to wait for an
acknowledgement. If it forgets the request meanwhile, every answer takes until the next heartbeat.

For example, the leader is asked to share commit index 7 with a follower whose log ends at 6.
The checker records that 7 is *owed*. Once the follower has acknowledged entry 7, the leader
must have sent it an append that commits 7.
"""

from collections.abc import Sequence
from typing import Final

from attrs import Factory, define

from flowactor.raft import (
    Append,
    AppendReply,
    Effects,
    EntriesLoaded,
    Raft,
    RaftEvent,
    Receive,
    Role,
    ShareCommit,
)
from flowactor.simulation.failure import CheckFailed


@define(eq=False)
class _Shared:
    """The commits that a leader shares in one term, by peer.

    Attributes:
        term: the leader's term.
        owed: commit index that the peer must be told.
        announced: highest commit index that an append has covered.
        acked: index that is durable on the peer.
        loading: peers whose next entries are being read from disk, which have priority.
        compacted: index at which the peer needed a snapshot. No append can cover that entry.
    """

    term: int
    owed: dict[int, int] = Factory(dict)
    announced: dict[int, int] = Factory(dict)
    acked: dict[int, int] = Factory(dict)
    loading: set[int] = Factory(set)
    compacted: dict[int, int] = Factory(dict)


class SharedCommitChecker:
    """Follows the requests to share commits, for each leader of a group."""

    def __init__(self) -> None:
        self._leaders: Final[dict[int, _Shared]] = {}

    def recovered(self, node: int) -> None:
        """A node has restarted. Earlier requests no longer count."""
        self._leaders.pop(node, None)

    def stepped(self, node: int, core: Raft, events: Sequence[RaftEvent], effects: Effects) -> None:
        """Check one step of a core before its effects are carried out.

        Raises:
            CheckFailed: a peer has an entry, but was not told that it is committed.
        """
        shared = self._leaders.get(node)
        for peer, message in effects.messages:
            if isinstance(message, Append):
                if shared is None or shared.term != message.term:
                    shared = self._leaders[node] = _Shared(message.term)
                covered = min(message.commit, message.previous_index + len(message.entries))
                if covered >= shared.announced.get(peer, 0):
                    shared.announced[peer] = covered
        if shared is None:
            return
        for event in events:
            if type(event) is Receive:
                reply = event.message
                if isinstance(reply, AppendReply) and reply.success and reply.term == shared.term:
                    shared.acked[event.sender] = reply.index
            elif type(event) is ShareCommit:
                shared.owed.update(dict.fromkeys(event.peers, core.commit_index))
            elif type(event) is EntriesLoaded:
                shared.loading.discard(event.peer)
        for request in effects.loads:
            shared.loading.add(request.peer)
        for peer in effects.snapshots:
            shared.compacted[peer] = shared.acked.get(peer, 0)
        if shared.owed:
            self._look(node, core, shared)

    @staticmethod
    def _look(node: int, core: Raft, shared: _Shared) -> None:
        """Fail if the leader still owes a commit index that it could have sent by now."""
        for peer, commit in list(shared.owed.items()):
            # The index that the peer must have acknowledged before the leader can be blamed.
            needed = max(commit, shared.compacted.get(peer, 0) + 1)
            if shared.announced.get(peer, 0) >= commit:
                del shared.owed[peer]
            elif shared.acked.get(peer, 0) >= needed and peer not in shared.loading:
                status = core.status()
                leads = status.role is Role.LEADER and status.term == shared.term
                if leads and peer in dict(status.peers):
                    raise CheckFailed(
                        "shared commits",
                        f"node {node} does not tell node {peer} of commit {commit}",
                    )
                del shared.owed[peer]
