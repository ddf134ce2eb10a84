"""Detects failed nodes, so that idle groups need no heartbeats of their own. Each pair of nodes
exchanges one heartbeat, however many groups they share.

A quiet group sends nothing. So nodes monitor nodes: leaders monitor the members of their groups,
and followers monitor the leaders. A node requests heartbeats from the nodes it monitors, and sends
them to those that request them. Any other message counts as a heartbeat too.

When a node falls silent, loses its connection or comes back, the affected groups wake up and decide
for themselves. The detector decides nothing: a false alarm only costs some wake-ups.

**Timing.**

- An owner's lease counts from its last message, so runs fail over as fast as in a busy group.
- Election timeouts start when the group wakes up, so a slow leader is not deposed.
- Monitoring begins before a group goes quiet. Every change in who monitors whom counts as work, and
  a group stays awake for longer than a lease after any work.
- A leader stays awake while a member is silent although its node is alive. That member's replica
  may still start, which the detector would not report.

**Why.** Most groups are idle, and their ticks would be the main cost of an idle node. Merging their
heartbeats into one message would not save the ticks. Waiting for the next request would reveal a
dead leader, but not a dead owner. Replicated node leases would make every group depend on one
group.

**Costs.**

- Replacing a leader that goes silent without closing its connection takes up to 1.75 s, instead of
  1 s in an awake group.
- Going quiet and waking up take two rounds of messages. On an overloaded machine, false alarms keep
  groups awake.
- A hung node is not noticed while no group depends on it.
- If the detector misses a failure, nothing else finds a dead owner. The simulator therefore checks
  quiet groups independently (``checks/consensus/quiescence.py``).

**Reconsider if** clusters grow beyond a few hundred nodes.
"""

import math
from collections.abc import Callable, Collection
from typing import Final, NoReturn

from flowactor.identity import NodeId
from flowactor.limits import (
    BEAT_SECONDS,
    ELECTION_TICKS_MAX,
    NANOSECONDS,
    QUIET_TICKS,
    SILENCE_SECONDS,
    TICK_SECONDS,
)
from flowactor.ports import Clock
from flowactor.protocol.peer_messages import Heartbeat
from flowactor.raft import Role, Status

_BEAT_NS: Final = int(BEAT_SECONDS * NANOSECONDS)
_SILENCE_NS: Final = int(SILENCE_SECONDS * NANOSECONDS)
_WANTED_NS: Final = 2 * _SILENCE_NS
"""How long a request for heartbeats is valid. Longer than the silence that counts as a failure, so
a late request causes no gap.
"""
_TICK_NS: Final = int(TICK_SECONDS * NANOSECONDS)
_REQUESTING: Final = Heartbeat(asks=True)
_ANSWERING: Final = Heartbeat(asks=False)


class FailureDetector:
    """The failure detector of one node.

    Args:
        clock: the clock of this node.
        monitored_nodes: returns the nodes whose failure would now affect a group here.
        changed: called with a node that failed or came back, and the ticks it was silent; must not
            block.
    """

    def __init__(
        self,
        clock: Clock,
        monitored_nodes: Callable[[], Collection[NodeId]],
        changed: Callable[[NodeId, int], None],
    ) -> None:
        self._clock: Final = clock
        self._monitored_now: Final = monitored_nodes
        self._changed: Final = changed
        self._last_heard_ns: Final[dict[NodeId, int]] = {}  # in terms of ``_awake_time_ns``
        self._last_asked_ns: Final[dict[NodeId, int]] = {}  # likewise
        self._monitored: Collection[NodeId] = ()
        # The nodes that were reported as failed, and have not been heard from since.
        self._lost: Final[set[NodeId]] = set()
        self._checked_ns = clock.monotonic_ns()
        self._awake_ns = 0  # at the last check

    def is_alive(self, node: NodeId) -> bool:
        """Whether the node was heard from recently. For a node that is not monitored: whether it
        had a connection when it was last monitored, or has had one since.
        """
        return node in self._last_heard_ns and node not in self._lost

    def silent_seconds(self, node: NodeId) -> float:
        """The time since the latest message from a node, or infinity if there was none."""
        return (self._awake_time_ns() - self._last_heard_ns.get(node, -math.inf)) / NANOSECONDS

    def on_message(self, node: NodeId) -> None:
        """Record any message from a node."""
        self._last_heard_ns[node] = self._awake_time_ns()
        if node in self._lost:
            self._lost.remove(node)
            self._changed(node, 0)

    def on_heartbeat_request(self, node: NodeId) -> None:
        """Record that a node requests heartbeats from this one."""
        self._last_asked_ns[node] = self._awake_time_ns()

    def on_connected(self, node: NodeId) -> None:
        """Record a new connection. The peer may have restarted, so groups are told it is back."""
        self._lost.add(node)
        self.on_message(node)

    def on_disconnected(self, node: NodeId) -> None:
        """Record the end of a connection."""
        if self.is_alive(node):
            self._report_lost(node)

    def known_nodes(self) -> set[NodeId]:
        """The nodes that were ever heard from, and have not been forgotten."""
        return set(self._last_heard_ns)

    def forget(self, node: NodeId) -> None:
        """Forget a node that has left the cluster."""
        self._last_heard_ns.pop(node, None)
        self._last_asked_ns.pop(node, None)
        self._lost.discard(node)

    async def run(self, beat: Callable[[], None]) -> NoReturn:
        """Check for silent nodes and send heartbeats, every ``BEAT_SECONDS``."""
        while True:
            await self._clock.sleep(BEAT_SECONDS)
            self.check()
            beat()

    def check(self) -> None:
        """Find the nodes that have fallen silent. Must be called every ``BEAT_SECONDS``."""
        self._awake_ns, self._checked_ns = self._awake_time_ns(), self._clock.monotonic_ns()
        monitored_before = self._monitored
        self._monitored = self._monitored_now()
        for node, heard_ns in list(self._last_heard_ns.items()):
            if node not in self._monitored or node in self._lost:
                continue
            if node not in monitored_before:  # it had no reason to send anything until now
                self._last_heard_ns[node] = self._awake_ns
            elif self._awake_ns - heard_ns >= _SILENCE_NS:
                self._report_lost(node)

    def heartbeat_for(self, node: NodeId) -> Heartbeat | None:
        """The heartbeat to send to a node after this check, if any. Two nodes exchange heartbeats
        if either monitors the other. A node that is believed dead is asked until it answers, even
        if it is no longer monitored.
        """
        if node in self._monitored or node in self._lost:
            return _REQUESTING
        asked_ns = self._last_asked_ns.get(node)
        wants = asked_ns is not None and self._awake_ns - asked_ns < _WANTED_NS
        return _ANSWERING if wants else None

    def _report_lost(self, node: NodeId) -> None:
        self._lost.add(node)
        # A node that is not monitored need not send anything, so its silence does not count.
        silent_ns = (
            self._awake_time_ns() - self._last_heard_ns[node] if node in self._monitored else 0
        )
        self._changed(node, silent_ns // _TICK_NS)

    def _awake_time_ns(self) -> int:
        """The time in which this node could receive messages. Time in which the process was
        suspended does not count, because the silence of others then means nothing.
        """
        since_ns = self._clock.monotonic_ns() - self._checked_ns
        return self._awake_ns + (since_ns if since_ns < _BEAT_NS else _BEAT_NS)


def monitored_nodes(status: Status) -> Collection[NodeId]:
    """The nodes this replica must monitor: a leader monitors all members; a follower monitors the
    leader, or all voters while there is none.
    """
    if status.role is Role.LEADER:
        return status.configuration.members
    configuration = status.configuration
    return (status.leader,) if status.leader else (*configuration.voters, *configuration.outgoing)


def quiet_ticks(lease_seconds: float) -> int:
    """The idle ticks before a group stops its heartbeats. Longer than a lease plus an election, so
    a dead owner loses its runs before anyone stops counting its silence.
    """
    return max(QUIET_TICKS, math.ceil(lease_seconds / TICK_SECONDS) + ELECTION_TICKS_MAX)
