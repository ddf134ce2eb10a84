"""A node with TLS, as clients, browsers and strangers find it."""

import shutil
import socket
import ssl
import time
from pathlib import Path

import pytest
import trio
from trio.testing import memory_stream_pair

import flowactor as fa
from flowactor.errors import MalformedDataError
from flowactor.limits import CONNECT_TIMEOUT_SECONDS, HANDSHAKES_MAX
from flowactor.observability.events import AccountActed, AccountRefused
from flowactor.placement.operations import AdmitNode
from flowactor.security import Account, Role, Tokens, new_token
from flowactor.security.authority import Authority
from flowactor.transport.hello import PEER, Hello
from flowactor.transport.link import dial_and_greet
from flowactor.transport.system import open_tls
from flowactor.transport.websocket import WebSocketConnection, WebSocketTransport
from tests.security.handshakes import shake_hands

ACCOUNTS = [
    Account("n1", Role.NODE),
    Account("n2", Role.NODE),
    Account("admin", Role.ADMIN),
    Account("clerk", Role.OPERATOR, ("Order",)),
    Account("reader", Role.READER),
]
TOKEN = new_token("ab" * 32)
DAY = 86_400_000_000_000


@fa.workflow
class Order:
    def __init__(self) -> None:
        self.note = ""

    async def run(self) -> str:
        await fa.wait_condition(lambda: self.note != "")
        return self.note

    @fa.signal
    def add_note(self, note: str) -> None:
        self.note = note


@fa.workflow
class Payroll:
    async def run(self) -> str:
        return "secret"


@pytest.fixture(scope="module")
def certs(tmp_path_factory):
    """Certificates of all accounts, an expired one, and one of another authority."""
    folder, now = tmp_path_factory.mktemp("certs"), time.time_ns()
    authority = Authority.create(folder / "ca", "test", 365, now - 100 * DAY)
    for account in ACCOUNTS:
        authority.issue(folder / account.name, account, days=365, now_ns=now)
    Authority.create(folder / "ca2", "test", 365, now).issue(
        folder / "stranger", Account("stranger", Role.ADMIN), days=365, now_ns=now
    )
    (folder / "tokens").write_text(Tokens.line_of(TOKEN, Account("token", Role.READER)))
    return folder


@pytest.fixture(scope="module")
def expired(certs):
    """A context with an expired certificate, which a well-behaved client would refuse to load."""
    authority = Authority.open(certs / "ca")
    account = Account("late", Role.ADMIN)
    authority.issue(certs / "late", account, days=1, now_ns=time.time_ns() - 50 * DAY)
    return context(certs / "late")


def context(folder: Path | None) -> ssl.SSLContext:
    """That of a browser, which may have a certificate."""
    made = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    made.check_hostname, made.verify_mode = False, ssl.CERT_NONE
    if folder is not None:
        made.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    return made


@pytest.fixture(scope="module")
def node(certs, tmp_path_factory):
    """A node that requires certificates, and the events that it reports."""
    events = []
    config = fa.NodeConfig(
        data=tmp_path_factory.mktemp("node"),
        listen="127.0.0.1:0",
        bootstrap=True,
        tls=certs / "n1",
        tokens=certs / "tokens",
        on_event=events.append,
    )
    with fa.sync.Node(fa.App([Order, Payroll]), config) as node:
        node.events = events
        yield node


def client(node, certs, name, **options):
    return fa.sync.connect(node.address, tls=certs / name, connect_timeout=3, **options)


def get(node, tls: ssl.SSLContext | None) -> bytes:
    """All that a browser gets for a request."""
    host, port = node.address.split(":")
    plain = socket.create_connection((host, int(port)), timeout=5)
    with plain if tls is None else tls.wrap_socket(plain, server_hostname=host) as stream:
        stream.sendall(b"GET / HTTP/1.1\r\nHost: node\r\n\r\n")
        return stream.recv(1000)


@pytest.mark.long
def test_a_browser_without_a_valid_certificate_gets_nothing(node, certs, expired):
    """Neither plain HTTP, nor TLS with no, an expired or a stranger's certificate, gets a byte of
    an answer. A valid one gets HTTP.
    """
    assert b"HTTP" not in get(node, None)
    for wrong, why in {
        context(None): "CERTIFICATE_REQUIRED",
        expired: "CERTIFICATE_EXPIRED",
        context(certs / "stranger"): "UNKNOWN_CA|DECRYPT_ERROR",
    }.items():
        with pytest.raises(ssl.SSLError, match=why):
            get(node, wrong)
    assert get(node, context(certs / "reader")).startswith(b"HTTP/1.1 4")


@pytest.mark.long
def test_a_client_without_a_valid_certificate_learns_why(node, certs, expired):
    """The message names the certificate, or the setting that is missing."""
    with (
        fa.sync.connect(node.address, connect_timeout=1) as plain,
        pytest.raises(fa.Unavailable, match="if it uses TLS, connect with a certificate"),
    ):
        plain.status()
    with (
        client(node, certs, "stranger") as stranger,
        pytest.raises(fa.Refused, match="is not trusted: self-signed certificate in cert"),
    ):
        stranger.status()
    with pytest.raises(fa.ConfigurationError, match="certificate has expired"):
        client(node, certs, "late")


@pytest.mark.long
def test_roles_and_types_are_enforced(node, certs):
    """Reads, exports, event streams and changes each need their right. What a role lacks is named,
    and everything is in the audit log.
    """
    with (
        client(node, certs, "admin") as admin,
        client(node, certs, "clerk") as clerk,
        client(node, certs, "reader") as reader,
    ):
        admin.start(Payroll.run, id="pay").result()
        order = clerk.start(Order.run, id="order")
        assert [run.workflow_id for run in clerk.list().runs] == ["order"]
        assert [run.workflow_id for run in reader.list().runs] == ["order", "pay"]

        type_missing = "access to the workflow type Payroll, but clerk has access only to Order"
        for refused in (
            lambda: clerk.start(Payroll.run, id="pay2"),
            lambda: clerk.get_handle("pay").result(),
            lambda: clerk.get_handle("pay").export(),
            lambda: clerk.get_handle("pay").describe(),
        ):
            with pytest.raises(fa.Forbidden, match=type_missing):
                refused()
        assert next(iter(clerk.events())).workflow_id == "order"
        with pytest.raises(fa.Forbidden, match="needs the role admin, and clerk has the role oper"):
            clerk.cluster.drain(1)
        with pytest.raises(fa.Forbidden, match="needs the role operator, and reader has the role"):
            reader.get_handle("order").signal(Order.add_note, "x")

        order.signal(Order.add_note, "done")
        assert reader.get_handle("order").result() == "done"
    acted = [event for event in node.events if isinstance(event, AccountActed)]
    refusals = [event for event in node.events if isinstance(event, AccountRefused)]
    assert [(event.account, event.request, event.target, event.outcome) for event in acted] == [
        ("admin", "start run", "pay", "done"),
        ("clerk", "start run", "order", "done"),
        ("clerk", "signal run", "order add_note", "done"),
    ]
    assert {event.account for event in refusals} == {"clerk", "reader"}


@pytest.mark.long
def test_a_token_replaces_the_rights_of_a_certificate(node, certs):
    """An unknown token is refused, and a token that is taken back loses its rights at once."""
    with client(node, certs, "admin", token=TOKEN) as reader:
        assert reader.status().node == 1
        with pytest.raises(fa.Forbidden, match="token has the role reader"):
            reader.cluster.drain(1)
        tokens = certs / "tokens"
        before = tokens.read_text()
        tokens.write_text("")
        with pytest.raises(fa.Refused, match=r"(know|accepts) the token"):
            reader.status()
        tokens.write_text(before)
        assert reader.status().node == 1
    with (
        client(node, certs, "admin", token=new_token("cd" * 32)) as wrong,
        pytest.raises(fa.Refused, match="does not know the token"),
    ):
        wrong.status()
    with pytest.raises(fa.ConfigurationError, match="could be intercepted"):
        fa.sync.connect("node.example:7400", token=TOKEN)


@pytest.mark.long
async def test_certificates_are_reloaded_and_revoked(certs, tmp_path):
    """A connection ends when its certificate is revoked, and the next one uses the new files."""
    folder = tmp_path / "n1"
    authority = Authority.open(certs / "ca")
    now = time.time_ns()
    authority.issue(folder, ACCOUNTS[0], days=100, now_ns=now)
    server, peer = open_tls(folder), open_tls(certs / "n2")
    (ours, theirs), old = await shake_hands(server, peer), peer.credentials.own
    await theirs.send_all(b"hello")
    assert await ours.receive_some() == b"hello"
    assert ours.certificate == old

    authority.issue(folder, ACCOUNTS[0], days=200, now_ns=now)
    (folder / "revoked").write_text(f"{old.serial.upper()}  n2\n")
    assert server.credentials.refresh()
    await theirs.send_all(b"hello")
    with pytest.raises(trio.BrokenResourceError, match="no longer valid"):
        await ours.receive_some()
    with pytest.raises(trio.BrokenResourceError, match="no longer valid"):
        await ours.send_all(b"secret")
    with pytest.raises(fa.Refused, match=r"certificate of n2 .* was revoked"):
        await shake_hands(server, peer)
    _, theirs = await shake_hands(server, open_tls(certs / "admin"))
    assert theirs.certificate.expires_ns > now + 150 * DAY


@pytest.mark.long
async def test_the_authority_is_replaced(certs, tmp_path):
    """Connections last while an authority is added, and end when theirs is removed. A client finds
    its new certificate when it connects.
    """

    def issue(authority, account):
        signer = Authority.open(certs / authority)
        signer.issue(tmp_path / account.name, account, days=9, now_ns=time.time_ns())

    for account in ACCOUNTS[:2]:
        issue("ca", account)
    server, peer = open_tls(tmp_path / "n1"), open_tls(tmp_path / "n2")
    old, _ = await shake_hands(server, peer)
    for account in ACCOUNTS[:2]:
        issue("ca2", account)
    assert server.credentials.refresh()
    await old.send_all(b"hello")
    (tmp_path / "n1/ca.crt").write_bytes((certs / "ca2/ca.crt").read_bytes())
    assert server.credentials.refresh()
    with pytest.raises(trio.BrokenResourceError, match="no longer valid"):
        await old.send_all(b"hello")
    new, _ = await shake_hands(server, peer)
    assert new.certificate.serial != old.certificate.serial


async def test_a_stream_ends_when_tls_is_closed(certs):
    """Browsers do that. Bytes after it are not collected."""
    ours, theirs = await shake_hands(open_tls(certs / "n1"), open_tls(certs / "reader"))
    with pytest.raises(ssl.SSLWantReadError):
        theirs.tls.unwrap()
    await theirs.send_all(b"")
    assert await ours.receive_some() == b""


@pytest.mark.long
def test_a_node_without_a_valid_certificate_cannot_join(node, certs, expired, tmp_path):
    """It says why, and the cluster stays as it is."""
    shutil.copytree(certs / "n2", tmp_path / "foreign")  # so it trusts the cluster
    Authority.open(certs / "ca2").issue(
        tmp_path / "foreign", ACCOUNTS[1], days=9, now_ns=time.time_ns()
    )
    for tls, why in {
        None: "connect with a certificate",
        tmp_path / "foreign": "refuses this side's certificate",
        certs / "late": "certificate has expired",
        certs / "admin": "is a client certificate",
    }.items():
        config = fa.NodeConfig(
            data=tmp_path / "data", listen="127.0.0.1:0", join=(node.address,), tls=tls
        )
        with pytest.raises(fa.FlowactorError, match=why), fa.sync.Node(fa.App([]), config):
            pass
    assert len(node.client.status().nodes) == 1


@pytest.mark.long
async def test_an_admin_cannot_relay_or_admit(node, certs):
    """Relayed requests are not checked again, so only nodes may open such a connection."""
    transport = WebSocketTransport(tls=open_tls(certs / "admin"))
    with pytest.raises(fa.Refused, match="is a client certificate, not a node"):
        await dial_and_greet(transport, node.address, Hello(node=2, role=PEER))
    async with fa.connect(node.address, tls=certs / "admin") as admin:
        with pytest.raises(fa.Forbidden, match="admit node needs the role node"):
            await admin.manage(AdmitNode("disk", node.address, 1))


@pytest.mark.long
async def test_encrypted_frames_leave_without_a_task(certs, tmp_path):
    """In order, also if the socket takes only a part of a record; and none after a revocation."""
    server, peer = open_tls(shutil.copytree(certs / "n1", tmp_path / "n1")), open_tls(certs / "n2")
    near, far = trio.socket.socketpair()
    near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    with near, far, trio.fail_after(30):
        ours, theirs = await shake_hands(server, peer, map(trio.SocketStream, (near, far)))
        sender = WebSocketConnection(ours, b"", "far", is_client=False)
        receiver = WebSocketConnection(theirs, b"", "near", is_client=True)
        assert sender.can_send_now
        assert sender.send_now(b"secret")
        assert b"secret" not in await far.recv(1000, socket.MSG_PEEK)
        assert not sender.send_now(bytes(200_000))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sender.send, b"last")
            for frame in (b"secret", bytes(200_000), b"last"):
                assert await receiver.receive() == frame
        (tmp_path / "n1/revoked").write_text(peer.credentials.own.serial)
        server.credentials.refresh()
        assert not sender.send_now(b"secret")
        with pytest.raises(fa.Unavailable, match="no longer valid"):
            await sender.send(b"")
        assert not far.is_readable()


async def test_a_client_cannot_play_a_node(certs):
    """The certificate of a client opens no port that others would trust."""
    impostor = open_tls(certs / "admin")
    with pytest.raises(fa.Refused, match="not trusted: unsuitable certificate purpose"):
        await shake_hands(impostor, open_tls(certs / "reader"))


@pytest.mark.long
async def test_silent_connections_keep_nobody_out(certs, autojump_clock):
    """Of too many unfinished handshakes the oldest ends, so that a new one can succeed."""
    server = open_tls(certs / "n1")
    refused = []
    kept = [memory_stream_pair() for _ in range(HANDSHAKES_MAX + 1)]

    async def wait(number):
        try:
            with trio.move_on_after(CONNECT_TIMEOUT_SECONDS):
                await server.accept(kept[number][0], f"client {number}")
        except fa.Unavailable as error:
            refused.append(str(error))

    async with trio.open_nursery() as nursery:
        for number in range(len(kept)):
            nursery.start_soon(wait, number)
            await trio.testing.wait_all_tasks_blocked()
        assert [text.split(":")[0] for text in refused] == ["client 0"]
        await shake_hands(server, open_tls(certs / "n2"))
    assert len(refused) == 2


async def test_a_plain_node_is_named(certs):
    """Who expects TLS and finds none is told."""
    async with trio.open_nursery() as nursery:
        address = await nursery.start(WebSocketTransport().serve, "127.0.0.1:0", trio.sleep)
        with pytest.raises(MalformedDataError, match="is it a node without --tls"):
            await WebSocketTransport(tls=open_tls(certs / "reader")).dial(address)
        nursery.cancel_scope.cancel()
