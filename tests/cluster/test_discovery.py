"""Peer discovery: finds nodes that joined while this node was down."""

import trio

from flowactor.cluster.discovery import discover_peers
from flowactor.errors import Unavailable
from flowactor.identity import NodeId
from flowactor.protocol.requests import DescribeCluster
from flowactor.protocol.views import ClusterView, NodeView
from tests.cluster.harness import TrioClock


def node(number):
    return NodeView(NodeId(number), f"memory:{number}", True, (), 0)


class Peers:
    """Node 2 cannot be reached, node 3 breaks the connection, node 4 knows nodes 4 and 5."""

    def __init__(self):
        self.asked = []

    def connected(self, peer):
        return peer != 2

    async def relay(self, peer, request):
        self.asked.append(peer)
        assert isinstance(request.body, DescribeCluster)
        await trio.lowlevel.checkpoint()
        if peer == 3:
            raise Unavailable("it broke off")
        return ClusterView("c", NodeId(4), "1", (node(4), node(5)), (), 0)


async def looking(nursery, is_led):
    peers, found = Peers(), []
    nursery.start_soon(discover_peers, TrioClock(), peers, lambda: (2, 3, 4), is_led, found.append)
    await trio.sleep(1.5)
    return peers.asked, found


async def test_reachable_peers_are_asked(autojump_clock):
    """Peers that cannot be reached, or that break the connection, are skipped."""
    async with trio.open_nursery() as nursery:
        asked, found = await looking(nursery, lambda: False)
        assert asked == [3, 4]
        assert [[other.node for other in view.nodes] for view in found] == [[4, 5]]
        await trio.sleep(1.0)
        assert len(found) == 2
        nursery.cancel_scope.cancel()


async def test_no_peer_is_asked_while_there_is_a_leader(autojump_clock):
    """A node that follows a leader gets the list of nodes from the log."""
    async with trio.open_nursery() as nursery:
        assert await looking(nursery, lambda: True) == ([], [])
        nursery.cancel_scope.cancel()
