"""A revoked credential loses its connection, whatever the other side sends."""

import time

import pytest
import trio

import flowactor as fa
from flowactor.limits import LEVEL
from flowactor.protocol.workers import Take
from flowactor.security import Account, Role, Tokens
from flowactor.security.authority import Authority
from flowactor.transport.hello import Hello, with_facts
from flowactor.transport.link import dial_and_greet
from flowactor.transport.system import open_tls
from flowactor.transport.websocket import WebSocketTransport
from tests.features.workers.parcels import PARCEL
from tests.features.workers.remote import APP, JOIN_JSON, RawWorker, ship


@pytest.fixture
def config(tmp_path, monkeypatch):
    monkeypatch.setattr("flowactor.cluster.api.token_connection.TOKEN_LOOK_SECONDS", 0.02)
    (tmp_path / "tokens").write_text(Tokens.line_of("word", Account("ann", Role.ADMIN)))
    return fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, tokens=tmp_path / "tokens"
    )


async def connect(node, transport=None, **facts):
    hello = with_facts(Hello(), level=LEVEL, **facts)
    return (await dial_and_greet(transport or WebSocketTransport(), node.address, hello))[0]


async def test_a_worker_without_beats_gets_no_step(config, monkeypatch):
    """Each message is checked, so the worker cannot use the time until the next periodic check."""
    monkeypatch.setattr("flowactor.cluster.api.token_connection.TOKEN_LOOK_SECONDS", 100)
    async with fa.Node(APP, config) as node:
        raw = RawWorker(await connect(node, worker=1, token="word"))
        await raw.send(JOIN_JSON)
        await node.client.start(ship.run, PARCEL)
        offer = await raw.receive()
        await trio.Path(config.tokens).write_text("")
        await raw.send(Take(offer.number))
        with trio.fail_after(3), pytest.raises(fa.Unavailable, match="the token"):
            await raw.receive()
        await raw.connection.aclose()


@pytest.mark.long
async def test_silent_connections_are_closed(config):
    """A client, a worker and a waiting request all end although nothing is sent."""
    async with fa.Node(APP, config) as node, fa.connect(node.address, token="word") as client:
        silent = [await connect(node, token="word"), await connect(node, worker=1, token="word")]
        await RawWorker(silent[1]).send(JOIN_JSON)
        await node.client.start(ship.run, PARCEL, id="s")
        await silent[1].receive()

        async def revoke():
            await node.client.status()  # by then, the node is waiting for the next message
            await trio.Path(config.tokens).write_text("")

        with trio.fail_after(3):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(revoke)
                with pytest.raises(fa.Refused, match="the token"):
                    await client.get_handle("s").result()
            for connection in silent:
                with pytest.raises(fa.Unavailable, match="the token"):
                    await connection.receive()
                await connection.aclose()


@pytest.mark.long
async def test_a_silent_connection_ends_with_its_certificate(tmp_path, monkeypatch):
    """The node does not wait for its next message."""
    monkeypatch.setattr("flowactor.transport.tls.CERTIFICATE_LOOK_SECONDS", 0.02)
    authority = Authority.create(tmp_path / "ca", "test", 999, time.time_ns())
    for account in (Account("n1", Role.NODE), Account("ann", Role.READER)):
        authority.issue(tmp_path / account.name, account, days=99, now_ns=time.time_ns())
    config = fa.NodeConfig(
        data=tmp_path / "data", listen="127.0.0.1:0", bootstrap=True, tls=tmp_path / "n1"
    )
    async with fa.Node(APP, config) as node:
        tls = open_tls(tmp_path / "ann")
        connection = await connect(node, WebSocketTransport(tls=tls))
        await node.client.status()  # by then, the node is waiting for the next message
        await trio.Path(tmp_path, "n1", "revoked").write_text(tls.credentials.own.serial)
        with trio.fail_after(3), pytest.raises(fa.Unavailable):
            await connection.receive()
        await connection.aclose()
