"""Checks that a leader does not send too much before it is acknowledged.

Counts independently, from each core's events and messages, what the rule
*inflight_bounded_in_bytes* limits. A violation has no visible effect until memory is full.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from attrs import Factory, define, frozen

from flowactor import limits
from flowactor.codec.records import decode
from flowactor.raft import Append, AppendReply, Effects, RaftEvent, Receive
from flowactor.raft.log import size_bytes
from flowactor.simulation.checks.consensus.group_members import CONFIGURATION
from flowactor.simulation.failure import CheckFailed


@frozen(kw_only=True)
class Windows:
    """Flow-control limits of all Raft cores in a run; see ``RaftConfig``."""

    append_bytes_max: int = limits.APPEND_BYTES_MAX
    inflight_appends_max: int = limits.INFLIGHT_APPENDS_MAX
    inflight_bytes_max: int = limits.INFLIGHT_BYTES_MAX
    uncommitted_bytes_max: int = limits.UNCOMMITTED_BYTES_MAX
    cache_bytes_max: int = limits.LOG_CACHE_BYTES_MAX


USUAL: Final = Windows()
"""The limits used in production."""


@define(eq=False)
class _Sent:
    """Appends that a leader sent to one peer and that were not acknowledged: (last index, bytes),
    oldest first.
    """

    appends: deque[tuple[int, int]] = Factory(deque)
    bytes: int = 0

    def heard(self, index: int) -> None:
        """The peer has acknowledged everything up to ``index``."""
        while self.appends and self.appends[0][0] <= index:
            self.bytes -= self.appends.popleft()[1]

    def goes_back_to(self, index: int) -> None:
        """Entries after ``index`` are being sent again, so earlier appends with them no longer
        count.
        """
        while self.appends and self.appends[-1][0] > index:
            self.bytes -= self.appends.pop()[1]


class WindowChecker:
    """Counts unacknowledged appends from each leader to each peer.

    Args:
        windows: the limits of all cores.
    """

    def __init__(self, windows: Windows) -> None:
        self._windows: Final = windows
        # (leader, term) -> peer -> the appends that the peer has not acknowledged.
        self._sent: Final[dict[tuple[int, int], dict[int, _Sent]]] = {}
        # Node -> the members in the last configuration that it was seen to write.
        self._members: Final[dict[int, tuple[int, ...]]] = {}

    def recovered(self, node: int) -> None:
        """Forget what a node has sent, because it has restarted or leads a new term."""
        for leader, term in list(self._sent):
            if leader == node:
                del self._sent[leader, term]
        self._members.pop(node, None)

    def stepped(self, node: int, events: Sequence[RaftEvent], effects: Effects) -> None:
        """Check one step of a core before its effects are carried out.

        Raises:
            CheckFailed: a message exceeds the window.
        """
        for event in events:
            if type(event) is Receive and isinstance(event.message, AppendReply):
                reply = event.message
                peers = self._sent.get((node, reply.term))
                if peers is not None and reply.success and event.sender in peers:
                    peers[event.sender].heard(reply.index)
        for entry in () if effects.write is None else effects.write.entries:
            if entry.kind is CONFIGURATION:
                self._members[node] = decode(entry.data).members
        if node in self._members:
            self._forget_strangers(node, set(self._members[node]))
        for peer, message in effects.messages:
            if isinstance(message, Append) and message.entries:
                self._send(node, peer, message)

    def _forget_strangers(self, node: int, members: set[int]) -> None:
        """Forget removed members. They may return with an empty log, and the leader starts anew
        with them.
        """
        for (leader, _), peers in self._sent.items():
            if leader == node:
                for peer in peers.keys() - members:
                    del peers[peer]

    def _send(self, node: int, peer: int, append: Append) -> None:
        peers = self._sent.get((node, append.term))
        if peers is None:
            self.recovered(node)  # appends of earlier terms no longer count
            peers = self._sent[node, append.term] = {}
        sent = peers.get(peer) or peers.setdefault(peer, _Sent())
        sent.goes_back_to(append.previous_index)
        windows = self._windows
        size = sum(map(size_bytes, append.entries))
        if len(append.entries) > 1 and size > windows.append_bytes_max:
            raise CheckFailed("windows", f"node {node} sends an append of {size} bytes to {peer}")
        # An append that probes for the matching index may exceed the window by one.
        if len(sent.appends) > windows.inflight_appends_max:
            raise CheckFailed(
                "windows",
                f"node {node} sends more to node {peer}, with {len(sent.appends)} appends"
                " unacknowledged",
            )
        # The limit on bytes also allows for one extra append.
        _, newest_bytes = sent.appends[-1] if sent.appends else (0, 0)
        if sent.bytes - newest_bytes >= windows.inflight_bytes_max:
            raise CheckFailed(
                "windows",
                f"node {node} sends more to node {peer}, with {sent.bytes} bytes unacknowledged",
            )
        sent.appends.append((append.entries[-1].index, size))
        sent.bytes += size
