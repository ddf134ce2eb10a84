"""How nodes identify themselves in a cluster that has tokens, but no certificates."""

from contextlib import suppress

import pytest
import trio

import flowactor as fa
from flowactor.client.connection.options import checked_options
from flowactor.codec import records
from flowactor.levels import CONFIRMED_PEERS
from flowactor.limits import LEVEL
from flowactor.observability.events import AccountRefused
from flowactor.protocol.peer_messages import PeerMessage, Relay, Relayed
from flowactor.protocol.requests import DescribeCluster, Request
from flowactor.transport import message_batches as frames
from flowactor.transport.link import dial_and_greet
from tests.cluster.harness import cluster
from tests.security.token_files import token_file


@fa.workflow
async def greet() -> str:
    return "hello"


APP = fa.App([greet])


async def connect_as_peer(group, hello):
    """Connect to node 3 from another address, with a copy of a member's hello."""
    transport = group.wires.transport("memory:99")
    connection, _ = await dial_and_greet(transport, "memory:3", hello)
    return connection


async def is_served(connection):
    """True if the node answers a relayed request before it closes the connection."""
    request = Request.without_session(DescribeCluster(), timeout_ms=1000)
    with suppress(fa.Unavailable):
        await connection.send(records.join([records.encode(Relay(request))]))
        while True:
            messages = frames.unpack(await connection.receive(), PeerMessage)
            if any(isinstance(each, Relayed) for each in messages):
                return True
    return False


def hello_of(group, number):
    return group.node(number)._parts.membership.hello()


async def test_members_need_no_token(tmp_path, autojump_clock):
    """They found a cluster, and find each other again after a restart."""
    async with cluster(tmp_path, APP, tokens=token_file(tmp_path)) as group:
        for number in group.members:
            await group.stop(number)
            await group.start(number)
            await group.settle()
            assert await group.client(number).execute(greet) == "hello"
        assert not group.seen(AccountRefused)


@pytest.mark.parametrize("is_member_running", [True, False])
async def test_a_copy_of_a_hello_is_not_a_member(tmp_path, autojump_clock, is_member_running):
    """Every client learns a node's hello. The node that is called back does not confirm it."""
    async with cluster(tmp_path, APP, tokens=token_file(tmp_path)) as group:
        hello = hello_of(group, 1)
        if not is_member_running:
            await group.stop(1)
        assert not await is_served(await connect_as_peer(group, hello))
        [refusal] = group.seen(AccountRefused, 3)
        assert "node 1 has not confirmed this connection" in refusal.reason
        assert await group.client(3).execute(greet) == "hello"


@pytest.mark.long
async def test_peers_are_confirmed_once_the_level_rises(tmp_path, autojump_clock):
    """Until then nodes accept each other as before, and an open connection is checked later."""
    tokens = token_file(tmp_path)
    async with cluster(tmp_path, APP, 4, tokens=tokens, level=CONFIRMED_PEERS - 1) as group:
        for number in (1, 2, 3):
            await group.stop(number)
            group.members[number].level = LEVEL
            await group.start(number)
            await group.settle()
        hello = hello_of(group, 1)
        group.wires.cut(["memory:1"], ["memory:3"], silent=False)  # or it would reconnect
        connection = await connect_as_peer(group, hello)
        assert await is_served(connection)

        await group.stop(4)
        group.members[4].level = LEVEL
        await group.start(4)
        await group.until(lambda: group.seen(AccountRefused, 3))
        await trio.sleep(1)
        assert not await is_served(connection)
        group.heal()
        await group.settle()
        assert await group.client(3).execute(greet) == "hello"


@pytest.mark.long
@pytest.mark.parametrize("token", ["", "operator", "worker", "admin"])
async def test_a_new_node_needs_an_admins_token(tmp_path, autojump_clock, token):
    """A refused node is told what it needs. An admitted node restarts without the token."""
    async with cluster(tmp_path, APP, 1, tokens=token_file(tmp_path)) as group:
        member = group.members[await group.join(APP, token)]
        if token != "admin":
            assert "--join-token" in str(member.failure)
            assert len(group.node(1).controller.topology.nodes) == 1
            return
        await group.stop(2)
        member.join_token = ""
        await group.start(2)
        assert await group.client(2).execute(greet) == "hello"


@pytest.mark.long
async def test_below_the_level_a_node_joins_without_a_token(tmp_path, autojump_clock):
    """Nodes of the previous release have none. Other clients without a token are refused."""
    tokens = token_file(tmp_path)
    async with cluster(tmp_path, APP, 1, tokens=tokens, level=CONFIRMED_PEERS - 1) as group:
        assert await group.client(await group.join(APP)).execute(greet) == "hello"
        async with fa.connect("memory:1", transport=group.wires.transport("memory:99")) as client:
            for attempt in (lambda: client.start(greet), client.list):
                with pytest.raises(fa.Forbidden, match="requires a token"):
                    await attempt()


def test_a_token_crosses_an_unencrypted_network_only_on_request():
    """The clients of a node with ``--insecure`` and ``--tokens`` have no other way in."""
    with pytest.raises(fa.ConfigurationError, match="insecure:TOKEN"):
        checked_options("node.example:7400", 1, 1, None, "word")
    assert checked_options("node.example:7400", 1, 1, None, "insecure:word\n").token == "word"
