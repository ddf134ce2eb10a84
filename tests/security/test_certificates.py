"""Certificates: made by the command line, read by nodes and clients."""

import json
import stat
from pathlib import Path

import pytest
import trustme
from click.testing import CliRunner
from cryptography.hazmat.primitives.serialization import pkcs12

import flowactor as fa
from flowactor.cli import main
from flowactor.security import Account, Role, TokenFile
from flowactor.security.authority import Authority
from flowactor.security.certificates import Credentials, read_revoked

SECOND = 1_000_000_000
DAY = 86_400 * SECOND


@pytest.fixture
def cert(tmp_path, monkeypatch):
    """Runs ``cert`` in a directory of its own. Returns its output."""
    monkeypatch.chdir(tmp_path)

    def run(*arguments, code=0):
        result = CliRunner().invoke(main, ["cert", *arguments])
        assert result.exit_code == code, result.output
        return result.output

    return run


@pytest.mark.long
def test_certificates_are_made_renewed_and_revoked(cert):
    """The command line makes all that TLS needs. Renewing keeps the rights, and nobody else can
    read a private key.
    """
    cert("authority", "ca")
    cert("node", "n1", "--host", "n1.example", "--host", "10.0.0.1")
    cert("client", "alice", "--role", "reader", "--type", "Käse/Order", "--type", "Refund")
    keys = [Path(path) for path in ("ca/ca.key", "n1/tls.key", "alice/tls.key")]
    assert [stat.S_IMODE(key.stat().st_mode) for key in keys] == [0o600] * 3

    node, alice = Credentials(Path("n1")), Credentials(Path("alice"))
    assert node.own.account == Account("n1", Role.NODE)
    assert alice.own.account == Account("alice", Role.READER, ("Käse/Order", "Refund"))

    old = alice.own
    [line] = cert("renew", "alice", "--json").splitlines()
    assert alice.refresh()
    assert not alice.refresh()
    assert alice.own.serial == json.loads(line)["serial"] != old.serial
    assert alice.own.account == old.account

    cert("revoke", "alice")
    Path("n1/revoked").write_bytes(Path("ca/revoked").read_bytes())
    assert node.refresh()
    assert node.is_revoked(alice.own)
    assert node.is_revoked(old), "the key of before the renewal"
    assert "was revoked" in cert("renew", "alice", code=4)
    assert not node.is_revoked(node.own)
    assert [line.split(": ")[0] for line in cert("show", "n1", "alice").splitlines()] == [
        "n1",
        "alice",
    ]


def test_mistakes_are_explained(cert):
    """Nothing is overwritten by accident, and an admin has all workflow types."""
    assert "create one with `flowactor cert authority ca`" in cert("node", "n1", code=4)
    cert("authority", "ca")
    assert "has an authority" in cert("authority", "ca", code=4)
    assert "must not be copied to nodes" in cert("node", "ca", code=4)
    cert("node", "n1")
    assert "use `flowactor cert renew n1`" in cert("node", "n1", code=4)
    assert "cannot be restricted" in cert("client", "a", "--role", "admin", "--type", "B", code=4)
    assert "cannot be written" in cert("node", "n1/tls.crt/n2", code=4)
    assert "is not a valid host name" in cert("node", "n2", "--host", "ä", code=4)


def test_only_own_certificates_are_renewed(cert):
    """Otherwise whoever sends in a directory chooses the role."""
    cert("authority", "ca")
    cert("authority", "other")
    cert("client", "eve", "--role", "admin", "--authority", "other")
    assert "was not issued by the authority ca" in cert("renew", "eve", code=4)
    cert("renew", "eve", "--from", "other")
    cert("renew", "eve")
    assert Path("eve/ca.crt").read_text().count("BEGIN") == 2


def test_a_revocation_counts_whatever_else_is_damaged(cert):
    """Neither a wrong line nor a broken key of the node keeps a certificate alive."""
    cert("authority", "ca")
    cert("node", "n1")
    cert("client", "alice")
    node, key = Credentials(Path("n1")), Path("n1/tls.key").read_bytes()
    assert "lists no certificate" in cert("revoke", "--name", "alicia", code=4)
    cert("revoke", "--name", "alice")
    Path("n1/revoked").write_bytes(b"\xff\n" + Path("ca/revoked").read_bytes())
    Path("n1/tls.key").write_text("")
    with pytest.raises(fa.ConfigurationError, match="cannot be used together"):
        node.refresh()
    assert node.is_revoked(Credentials(Path("alice")).own)
    Path("n1/tls.key").write_bytes(key)
    with pytest.raises(fa.ConfigurationError, match="revoked:1 must begin with a serial number"):
        node.refresh()


@pytest.mark.long
def test_a_certificate_is_exported_for_browsers(cert):
    """The printed password opens the file."""
    cert("authority", "ca")
    cert("client", "alice")
    shown = json.loads(cert("browser", "alice", "--json"))
    opened = pkcs12.load_pkcs12(Path(shown["file"]).read_bytes(), shown["password"].encode())
    assert opened.key.public_key() == opened.cert.certificate.public_key()


def test_a_token_is_printed_once(cert):
    """The file has a line with the hash for each token."""
    tokens = [cert("token", name, "--role", "reader").strip() for name in ("alice", "bob")]
    file = TokenFile(Path("tokens"))
    assert [file.find(token).name for token in tokens] == ["alice", "bob"]


def test_files_that_cannot_work_are_refused(tmp_path):
    """A wrong key, a stranger's authority, an expired certificate and a missing file are found at
    the start, not by the first connection.
    """
    now = 1_700_000_000 * SECOND
    expired = Authority.create(tmp_path / "old", "old", 3650, now)
    expired.issue(tmp_path / "expired", Account("n", Role.NODE), days=1, now_ns=now)
    for name in ("a", "b"):
        expired.issue(tmp_path / name, Account(name, Role.NODE), days=3000, now_ns=now)
    (tmp_path / "a/tls.key").write_bytes((tmp_path / "b/tls.key").read_bytes())
    trustme.CA().cert_pem.write_to_path(tmp_path / "b/ca.crt")
    for name, what in {
        "expired": "certificate has expired",
        "a": "key values mismatch",
        "b": "unable to get local issuer",
        "c": "there is no ca.crt",
    }.items():
        with pytest.raises(fa.ConfigurationError, match=what):
            Credentials(tmp_path / name)


def test_other_authorities_can_state_roles(tmp_path):
    """A certificate of any tool works if it has the URI of a role, and is refused without."""
    ca = trustme.CA()
    ca.cert_pem.write_to_path(tmp_path / "ca.crt")
    made = ca.issue_cert("n1.example", common_name="n1")
    made.private_key_pem.write_to_path(tmp_path / "tls.key")
    made.cert_chain_pems[0].write_to_path(tmp_path / "tls.crt")
    with pytest.raises(fa.ConfigurationError, match="n1 must have exactly one role, but has 0"):
        Credentials(tmp_path)


def test_an_end_is_announced(tmp_path):
    """Three weeks before a certificate ends, people are told."""
    now = 1_700_000_000 * SECOND
    authority = Authority.create(tmp_path / "ca", "ca", 365, now)
    made = authority.issue(tmp_path / "n", Account("n1", Role.NODE), days=1000, now_ns=now)
    assert made.expires_ns == now + 365 * DAY, "no certificate outlives its authority"
    assert made.expiry_warning(now + 343 * DAY) == ""
    assert "n1 expires in 20 days" in made.expiry_warning(now + 345 * DAY)
    assert "has expired" in made.expiry_warning(now + 366 * DAY)


@pytest.mark.long
@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_tokens_and_revocations_may_be_edited_on_windows(cert, encoding):
    """With a byte-order mark and CRLF, old lines still count, and commands can add new ones."""
    cert("authority", "ca")
    tokens = {}
    for name in ("ann", "bob"):
        cert("client", name, "--role", "reader")
        cert("revoke", name)
        tokens[name] = cert("token", name, "--role", "reader", "--file", "tokens").strip()
        if name == "ann":
            for path in (Path("tokens"), Path("ca/revoked")):
                path.write_text("\ufeff" + path.read_text(), encoding, newline="\r\n")
    cert("node", "n1")
    Path("n1/revoked").write_text("\ufeff" + Path("n1/revoked").read_text(), encoding)
    for name, token in tokens.items():
        assert TokenFile(Path("tokens")).find(token).name == name
        assert Credentials(Path("n1")).is_revoked(Credentials(Path(name)).own)


def test_a_note_in_a_code_page_undoes_no_revocation(tmp_path):
    """Only the serial numbers matter, also in files that were joined."""
    (tmp_path / "revoked").write_bytes("1a  Zoë\n".encode("cp1252") + "2b\n".encode("utf-8-sig"))
    assert read_revoked(tmp_path) == ({"1a", "2b"}, "")


@pytest.mark.long
async def test_settings_may_be_texts_as_they_come_from_files(cert):
    """Paths are strings, and the token has its line end."""
    cert("authority", "ca")
    cert("node", "n1")
    token = cert("token", "ann", "--role", "reader", "--file", "tokens")
    paths = {"data": "data", "tls": "n1", "tokens": "tokens", "audit": "audit"}
    config = fa.NodeConfig(listen="127.0.0.1:0", web="127.0.0.1:0", bootstrap=True, **paths)
    async with (
        fa.Node(fa.App([]), config) as node,
        fa.connect(node.address, tls="n1", token=token) as client,
    ):
        with pytest.raises(fa.Forbidden, match="ann"):
            await client.get_handle("any").cancel()
        with pytest.raises(fa.ConfigurationError, match="copy it again"):
            fa.sync.connect(node.address, tls="n1", token=token[-1:])
