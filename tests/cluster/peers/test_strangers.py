"""Nodes that do not belong to the cluster: those removed while they were down, and those of another
cluster at the address of a member.
"""

import shutil
from random import Random

import pytest
import trio

import flowactor as fa
from flowactor.cluster.peers.connections import PeerConnections
from flowactor.cluster.peers.failure_detector import FailureDetector
from flowactor.cluster.peers.wall_clocks import WallClocks
from flowactor.errors import Refused
from flowactor.identity import NodeId
from flowactor.limits import KNOCK_SECONDS
from flowactor.observability.events import ForeignCluster, LinkDown
from flowactor.transport.hello import PEER, Hello, greet
from flowactor.transport.memory import MemoryNetwork, MemoryTransport
from tests.cluster.harness import TrioClock, cluster

SUSPICION_SECONDS = 5.0
"""For the others to take a silent node for lost, so that its removal is done at once."""


async def remove_dead(c, *numbers):
    """Remove these nodes while they are down. Return once that is done."""
    by = next(number for number in c.running if number not in numbers)
    for number in numbers:
        await c.client(by).cluster.remove(number)
        nodes = c.node(by).controller.topology.nodes
        await c.until(lambda number=number, nodes=nodes: nodes[number].state.value == "removed")


@pytest.mark.long
@pytest.mark.parametrize("gone", [(1,), (3,), (4, 5)])
async def test_node_removed_while_down_stops(tmp_path, autojump_clock, gone):
    """It stops with the reason, whether it connects to the others or they connect to it, and also
    if two such nodes would accept each other. Later starts are refused at once.
    """
    async with cluster(tmp_path, fa.App([]), max(3, *gone)) as c:
        c.kill(*gone)
        await c.dead(*gone)
        await trio.sleep(SUSPICION_SECONDS)
        await remove_dead(c, *gone)
        await c.start(*gone)
        for number in gone:
            await c.until(lambda number=number: c.members[number].node is None, "it ends")
            failure = c.members[number].failure
            assert isinstance(failure, Refused)
            assert f"node {number} was taken out of the cluster: it is removed" in str(failure)
        await c.start(*gone)
        for number in gone:
            assert "permanently removed from the cluster" in str(c.members[number].failure)


@pytest.mark.long
async def test_founder_without_its_directory_is_reported(tmp_path, autojump_clock):
    """With an empty directory the founder creates another cluster. Both sides report this once: the
    nodes that had joined it, and the founder, which knows no other node.
    """
    async with cluster(tmp_path, fa.App([]), 1) as c:
        before = c.node(1).cluster_id
        for _ in range(2):
            await c.join(fa.App([]))
        await trio.sleep(SUSPICION_SECONDS)
        c.kill(1)
        await c.dead(1)
        shutil.rmtree(c.members[1].data)
        await c.start(1)
        twin = c.node(1).cluster_id
        assert twin != before
        await trio.sleep(10 * KNOCK_SECONDS)
        for number in (2, 3):
            [event] = c.seen(ForeignCluster, number)
            assert (event.address, event.cluster) == ("memory:1", twin)
            assert f"it should be node 1 of cluster {before}" in event.reason
            assert "which of the two nodes has your runs, and keep that one running" in event.reason
        [event] = c.seen(ForeignCluster, 1)
        assert event.cluster == before
        assert f"takes this node, which is in cluster {twin}, for a member" in event.reason


def make_links(network, node, events):
    return PeerConnections(
        node=NodeId(node),
        hello=lambda: Hello(cluster="c", node=node, role=PEER),
        transport=MemoryTransport(network),
        random=Random(1),
        receive=lambda _, __: None,
        failure_detector=FailureDetector(TrioClock(), tuple, lambda _, __: None),
        clocks=WallClocks(NodeId(node), TrioClock(), events.append),
        refusal=lambda _: None,
        on_greeted=lambda _: None,
        on_removed=lambda _: None,
        on_versions=lambda _: None,
        observer=events.append,
    )


async def serve_peer(nursery, network, node, then):
    async def peer(connection):
        await greet(connection, Hello(cluster="c", node=node, role=PEER))
        await then()

    serve = MemoryTransport(network, "a:1").serve
    await nursery.start(lambda task_status: serve("a:1", peer, task_status=task_status))


async def test_missing_incoming_connection_is_reported(autojump_clock):
    """A node that can reach a peer, which should connect to it but does not, reports the likely
    cause once.
    """
    network, events = MemoryNetwork(), []
    links = make_links(network, 2, events)
    async with trio.open_nursery() as nursery:
        await serve_peer(nursery, network, 1, trio.lowlevel.checkpoint)
        links.set_members({NodeId(1): "a:1"})
        links.open(nursery, lambda _: None)
        await trio.sleep(10 * KNOCK_SECONDS)
        nursery.cancel_scope.cancel()
    [down] = events
    assert isinstance(down, LinkDown)
    assert down.reason == (
        "node 1 answers, but cannot connect to this node: check --advertise on both, and firewalls"
    )


async def test_connection_to_a_removed_node_ends(autojump_clock):
    """The node may learn of its removal over the connection. Otherwise the connection ends, and the
    node learns of it at its next hello.
    """
    network, peer = MemoryNetwork(), NodeId(2)
    links = make_links(network, 1, [])
    async with trio.open_nursery() as nursery:
        await serve_peer(nursery, network, 2, trio.sleep_forever)
        links.set_members({peer: "a:1"})
        links.open(nursery, lambda _: None)
        await trio.sleep(1)
        links.set_members({})
        await trio.sleep(KNOCK_SECONDS / 2)
        assert links.connected(peer)
        await trio.sleep(KNOCK_SECONDS)
        for _ in range(10):
            assert not links.connected(peer)
            await trio.sleep(1)
        nursery.cancel_scope.cancel()
