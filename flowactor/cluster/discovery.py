"""Lets a node find the current members of its cluster after a long absence. A node that hears no
leader asks its known peers for the nodes of the cluster.

A node that was down knows only the nodes of that time, and the current leader may have joined
later. The node with the lower id always connects. So a new node cannot connect to this one, and
this one does not know that it should connect.

The answers also help a founder. If it can no longer meet all other founders, it learns the ids of
their data directories from the answers.
"""

from collections.abc import Callable, Iterable

import trio

from flowactor.cluster.group.actor import ManagementGroup
from flowactor.errors import FlowactorError
from flowactor.identity import NodeId
from flowactor.limits import RESEND_SECONDS, TICK_SECONDS
from flowactor.ports import Clock
from flowactor.protocol.peers import Peers
from flowactor.protocol.requests import DescribeCluster, Request
from flowactor.protocol.views import ClusterView


def hears_leader(management: ManagementGroup, lease_seconds: float) -> bool:
    """True if a leader was heard recently. (A learner keeps its last leader forever.)"""
    status = management.progress()
    is_heard = status.leader_ticks_silent * TICK_SECONDS < lease_seconds
    return management.is_leader or bool(status.leader and is_heard)


async def discover_peers(
    clock: Clock,
    peers: Peers,
    known: Callable[[], Iterable[NodeId]],
    is_led: Callable[[], bool],
    on_view: Callable[[ClusterView], None],
) -> None:
    """Ask all reachable peers repeatedly while there is no leader. Never returns.

    Args:
        clock: the clock of this node.
        peers: the connections to peers.
        known: returns the nodes to ask.
        is_led: returns whether this node hears from a leader of the management group.
        on_view: called with each answer.
    """
    request = Request.without_session(DescribeCluster(), timeout_ms=int(RESEND_SECONDS * 1000))
    while True:
        await clock.sleep(RESEND_SECONDS)
        if is_led():
            continue
        for node in filter(peers.connected, list(known())):
            try:
                with trio.fail_after(RESEND_SECONDS):
                    view = await peers.relay(node, request)
            except (FlowactorError, trio.TooSlowError):
                continue
            if isinstance(view, ClusterView):
                on_view(view)
