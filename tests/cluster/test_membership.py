"""Identity of nodes: settings, data directories, and checks by their peers."""

import logging
import shutil

import pytest
import trio

import flowactor as fa
from flowactor.codec import records
from flowactor.errors import ConfigurationError, Refused, Unavailable
from flowactor.identity import NodeId
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, LEVEL
from flowactor.machine.operations import OpenSession
from flowactor.observability.events import ForeignFiles, JoinIgnored, LinkDown
from flowactor.placement.operations import AdmitNode
from flowactor.placement.replies import Admitted
from flowactor.protocol.requests import Request, Response, SessionOpened
from flowactor.protocol.views import ClusterView, NodeView
from flowactor.transport import message_batches as frames
from flowactor.transport.hello import PEER, Hello, greet, with_facts
from flowactor.transport.memory import MemoryNetwork, MemoryTransport
from tests.cluster.harness import cluster


@pytest.mark.long
async def test_voter_without_its_data_is_refused(tmp_path, autojump_clock):
    """A node with an empty directory has forgotten its votes. Its peers refuse it at its old
    address, and no acknowledged write is lost.
    """
    async with cluster(tmp_path, fa.App([])) as c:
        stays = c.leader()
        wiped, behind = (number for number in c.running if number != stays)
        money = c.client(stays).variable("money", int)
        await money.set(1)
        c.isolate(behind)
        assert await money.set(2) == 2
        c.kill(wiped, stays)
        await c.dead(wiped, stays)
        shutil.rmtree(c.members[wiped].data)
        c.heal()
        await c.start(wiped)
        with pytest.raises(Unavailable):
            await c.client(behind).variable("money", int).read()
        assert c.leader() == 0, "two voters, one of them without its data, elect no leader"
        assert any("different data directory" in event.reason for event in c.seen(LinkDown))
        await c.start(stays)
        assert await c.client(behind).variable("money", int).get() == 2


async def test_changed_peers_are_refused(tmp_path):
    """A directory keeps the peers it was founded with, so other peers on the command line would
    have no effect.
    """
    config = {"data": tmp_path, "listen": "memory:1", "insecure": True}

    def node(*peers):
        network = MemoryNetwork()
        world = fa.World(transport=MemoryTransport(network, "memory:1"))
        return fa.Node(fa.App([]), fa.NodeConfig(**config, peers=peers, bootstrap=True), world)

    async with node("memory:1", "memory:2"):
        pass
    async with node():
        pass
    async with node("memory:2", "memory:1"):
        pass
    with pytest.raises(ConfigurationError, match="founded with the peers memory:1, memory:2, not"):
        async with node("memory:1", "memory:3"):
            pass


async def test_node_joins_through_a_lagging_seed(tmp_path, autojump_clock):
    """One seed admits the node, and another one, which does not know that yet, describes the
    cluster. The node adds itself to the description, and stores it for later starts.
    """
    network = MemoryNetwork()

    async def seed(connection):
        hello = Hello(cluster="c", node=1, role=PEER, challenge="n")
        await greet(connection, with_facts(hello, level=LEVEL))
        while True:
            for request in frames.unpack(await connection.receive(), Request):
                match request.body:
                    case OpenSession():
                        answer = SessionOpened(1)
                    case AdmitNode():
                        answer = Admitted(NodeId(7), created=True)
                    case _:
                        view = NodeView(NodeId(1), "memory:1", True, (), 0, disk="d")
                        answer = ClusterView("c", NodeId(1), "1", (view,), (), 0)
                await connection.send(
                    frames.pack([records.encode(Response(request.number, answer))])[0]
                )

    def joiner():
        config = fa.NodeConfig(data=tmp_path, listen="memory:7", join=("memory:1",), insecure=True)
        return fa.Node(fa.App([]), config, fa.World(transport=MemoryTransport(network, "memory:7")))

    async with trio.open_nursery() as nursery:
        serve = MemoryTransport(network, "memory:1").serve
        await nursery.start(lambda task_status: serve("memory:1", seed, task_status=task_status))
        async with joiner() as node:
            assert node.membership.addresses == {1: "memory:1", 7: "memory:7"}
        nursery.cancel_scope.cancel()
    async with joiner() as node:
        assert node.node_id == 7


async def test_unreachable_node_is_not_admitted(tmp_path, autojump_clock):
    """The seed tries to connect for some seconds before it admits a node. So no node stays in the
    joining state for ever, and the error names the address that does not answer.
    """
    async with cluster(tmp_path, fa.App([]), 1) as c:

        def joiner(advertise):
            config = fa.NodeConfig(
                data=tmp_path / "joiner",
                listen="memory:7",
                advertise=advertise,
                join=("memory:1",),
                insecure=True,
            )
            world = fa.World(disk=c.disk, transport=c.wires.transport("memory:7"))
            return fa.Node(fa.App([]), config, world)

        before = trio.current_time()
        with pytest.raises(Refused, match=r"node 1 cannot connect to memory:8.*--advertise"):
            async with joiner("memory:8"):
                pass
        assert CONNECT_TIMEOUT_SECONDS <= trio.current_time() - before < 2 * CONNECT_TIMEOUT_SECONDS
        assert set(c.node(1).controller.topology.nodes) == {1}
        async with joiner(None) as node:
            assert node.node_id == 2


async def test_join_to_another_cluster_is_reported(tmp_path):
    """A directory stays in its cluster. If ``join`` names no member of it, this is reported once.
    If it names a member, nothing is reported.
    """
    events = []

    def node(**how):
        network = MemoryNetwork()
        world = fa.World(transport=MemoryTransport(network, "memory:1"))
        config = fa.NodeConfig(
            data=tmp_path, listen="memory:1", insecure=True, on_event=events.append, **how
        )
        return fa.Node(fa.App([]), config, world)

    async with node(bootstrap=True) as first:
        cluster = first.cluster_id
    for seeds in (("memory:1", "memory:9"), ("memory:8", "memory:9")):
        async with node(join=seeds):
            pass
    ignored = [event for event in events if isinstance(event, JoinIgnored)]
    assert ignored == [JoinIgnored(NodeId(1), cluster, ("memory:8", "memory:9"))]


@pytest.mark.parametrize("lease_seconds", [0, 0.9, -1, float("inf"), float("nan")])
def test_invalid_lease_is_refused(tmp_path, lease_seconds):
    """A lease shorter than an election would constantly take runs from healthy nodes."""
    with pytest.raises(ConfigurationError, match="owner_lease_seconds must be"):
        fa.Node(fa.App([]), fa.NodeConfig(data=tmp_path, owner_lease_seconds=lease_seconds))


@pytest.mark.long
async def test_error_in_on_event_does_not_stop_the_node(tmp_path, caplog):
    """An exception from the user's ``on_event`` is logged."""

    def broken(_):
        raise KeyError("bug of the observer")

    config = fa.NodeConfig(data=tmp_path, listen="127.0.0.1:0", bootstrap=True, on_event=broken)
    with caplog.at_level(logging.ERROR, "flowactor"):
        async with fa.Node(fa.App([]), config) as node:
            with trio.fail_after(20):
                await node.client.variable("x", int).set(1)
    assert "on_event failed on node started" in caplog.text


@pytest.mark.parametrize("foreign", [(), ("customers.db", "uploads/photo.jpg")])
async def test_foreign_files_in_a_new_directory_are_reported(tmp_path, foreign):
    """Only the first start warns. The files stay, and those of a fresh volume do not count."""
    events = []
    for name in (".gitkeep", "lost+found/inode", *foreign):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text("precious")
    config = fa.NodeConfig(
        data=tmp_path, listen="memory:1", insecure=True, bootstrap=True, on_event=events.append
    )
    for _ in range(2):
        world = fa.World(transport=MemoryTransport(MemoryNetwork(), "memory:1"))
        async with fa.Node(fa.App([]), config, world):
            pass
    reported = [event.names for event in events if isinstance(event, ForeignFiles)]
    assert reported == ([("customers.db", "uploads")] if foreign else [])
    assert all((tmp_path / name).read_text() == "precious" for name in foreign)


async def test_a_cluster_of_its_own_does_not_pretend_to_join(tmp_path, autojump_clock):
    """Its directory was first used with ``bootstrap``. It still starts without ``join``."""
    network = MemoryNetwork()

    def node(number, **how):
        address = f"memory:{number}"
        config = fa.NodeConfig(data=tmp_path / str(number), listen=address, insecure=True, **how)
        return fa.Node(fa.App([]), config, fa.World(transport=MemoryTransport(network, address)))

    async with node(2, bootstrap=True) as separate:
        own = separate.cluster_id
    async with node(1, bootstrap=True) as first:
        with pytest.raises(ConfigurationError, match=f"cannot join the cluster {first.cluster_id}"):
            async with node(2, join=("memory:1",)):
                pass
        async with node(2) as separate:
            assert separate.cluster_id == own
