"""Certificates that a company's own tools have issued."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12

import flowactor as fa
from flowactor.security import Account, Role
from flowactor.security.authority import Authority, read_certificate, write_for_browser
from flowactor.transport.system import open_tls
from tests.security.handshakes import shake_hands

URI = x509.UniformResourceIdentifier
NODE, OPERATOR = URI("flowactor:role:node"), URI("flowactor:role:operator")
PEM = serialization.Encoding.PEM


class Issued:
    """A certificate with its key. Without alternative names, it is that of an authority."""

    def __init__(self, name, issuer=None, *names):
        self.key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        builder = x509.CertificateBuilder(
            (issuer or self).name,
            self.name,
            self.key.public_key(),
            x509.random_serial_number(),
            now - timedelta(days=1),
            now + timedelta(days=90),
        ).add_extension(x509.BasicConstraints(ca=not names, path_length=None), critical=True)
        more = x509.SubjectAlternativeName(names) if names else x509.SubjectKeyIdentifier(b"own id")
        builder = builder.add_extension(more, critical=False)
        self.pem = builder.sign((issuer or self).key, hashes.SHA256()).public_bytes(PEM)
        self.key_pem = self.key.private_bytes(
            PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )

    def write(self, folder, trusted, *chain):
        folder.mkdir()
        (folder / "ca.crt").write_bytes(b"".join(each.pem for each in trusted))
        (folder / "tls.crt").write_bytes(b"".join(each.pem for each in (self, *chain)))
        (folder / "tls.key").write_bytes(self.key_pem)
        return folder


ROOT = Issued("root")
TEAM, OTHER_TEAM = Issued("team", ROOT), Issued("other team", ROOT)


@pytest.mark.long
@pytest.mark.parametrize("chain", [(), (TEAM,), (TEAM, ROOT)])
async def test_an_intermediate_authority_can_be_the_trusted_one(tmp_path, chain, autojump_clock):
    """It admits its own certificates, but none of its root or of another intermediate."""
    node = open_tls(Issued("n1", TEAM, NODE).write(tmp_path / "n1", [TEAM], *chain), is_node=True)
    ann = Issued("ann", TEAM, OPERATOR).write(tmp_path / "ann", [TEAM], *chain)
    accepted, _ = await shake_hands(node, open_tls(ann))
    assert accepted.certificate.account == Account("ann", Role.OPERATOR)
    for name, issuer in (("sibling", OTHER_TEAM), ("parent", ROOT)):
        folder = Issued(name, issuer, OPERATOR).write(tmp_path / name, [TEAM, ROOT], issuer)
        with pytest.raises(fa.Refused, match="has no valid certificate"):
            await shake_hands(node, open_tls(folder))


def test_an_intermediate_authority_can_issue_certificates(tmp_path):
    """They name it by its own key identifier, however that was derived."""
    (tmp_path / "ca.crt").write_bytes(TEAM.pem)
    (tmp_path / "ca.key").write_bytes(TEAM.key_pem)
    account = Account("n1", Role.NODE)
    Authority.open(tmp_path).issue(tmp_path / "n1", account, days=9, now_ns=time.time_ns())
    assert open_tls(tmp_path / "n1", is_node=True).credentials.own.account == account


def test_a_browser_gets_the_whole_chain(tmp_path):
    """A node that trusts only the root needs the intermediate from the browser."""
    folder = Issued("ann", TEAM, OPERATOR).write(tmp_path / "ann", [ROOT], TEAM)
    packed = write_for_browser(folder, "word").read_bytes()
    *_, chain = pkcs12.load_key_and_certificates(packed, b"word")
    assert [each.subject for each in chain] == [TEAM.name]


@pytest.mark.parametrize(
    "typo",
    [
        URI("flowactor:types:Order"),
        URI("flowactor:Type:Order"),
        URI("FlowActor:type:Order"),
        URI("flowactor://type/Order"),
        URI("flowactor:type:"),
        URI(" flowactor:type:Order"),
        URI("URI:flowactor:type:Order"),
        x509.DNSName("flowactor:type:Order"),
    ],
    ids=repr,
)
async def test_an_unknown_restriction_is_refused(tmp_path, typo):
    """The node, the client and ``cert show`` all refuse it, instead of granting every type."""
    node = open_tls(Issued("n1", TEAM, NODE).write(tmp_path / "n1", [TEAM]))
    folder = Issued("ann", TEAM, OPERATOR, typo).write(tmp_path / "ann", [TEAM])
    with pytest.raises(fa.ConfigurationError, match="ann has the unknown restriction"):
        open_tls(folder)
    with pytest.raises(fa.Refused, match="ann has the unknown restriction"):
        read_certificate(folder)
    careless = open_tls(tmp_path / "n1")  # like an older client, which does not check its own
    careless.credentials.client.load_cert_chain(folder / "tls.crt", folder / "tls.key")
    with pytest.raises(fa.Refused, match="ann has the unknown restriction"):
        await shake_hands(node, careless)


def test_names_for_other_systems_are_ignored(tmp_path):
    """Only names that begin with ``flowactor:`` are restrictions."""
    others = URI("spiffe://shop/flowactor:ann"), x509.DNSName("flowactor.example")
    issued = Issued("ann", TEAM, OPERATOR, URI("flowactor:type:Order"), *others)
    account = open_tls(issued.write(tmp_path / "ann", [TEAM])).credentials.own.account
    assert account == Account("ann", Role.OPERATOR, ("Order",))
