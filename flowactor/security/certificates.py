"""The certificates of a node or client, as files in a directory, and TLS contexts made of them.

The names match a Kubernetes secret of type ``kubernetes.io/tls``, so one can be mounted:

``ca.crt``
    the certificates of the authorities that are trusted; usually one. It may be an intermediate
``tls.crt``, ``tls.key``
    the certificate of this node or client, and its private key
``revoked``
    optional: the serial numbers of certificates that are refused, one in a line

A certificate states its role and workflow types as URIs, ``flowactor:role:operator`` and
``flowactor:type:ProcessOrder``, and its name as its common name. Any other name that begins with
``flowactor:`` may be a mistyped restriction, or one of a later version, so it is refused.
"""

import re
import ssl
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any, Final
from urllib.parse import quote, unquote

from flowactor._support.lazy_classes import frozen
from flowactor._support.text import decode_text
from flowactor.errors import ConfigurationError, FlowactorError, Refused
from flowactor.limits import CERTIFICATE_WARNING_SECONDS, NANOSECONDS
from flowactor.security.accounts import Account, Role
from flowactor.security.files import FileState, file_state

AUTHORITY_FILE: Final = "ca.crt"
CERTIFICATE_FILE: Final = "tls.crt"
KEY_FILE: Final = "tls.key"
REVOKED_FILE: Final = "revoked"
_FILES: Final = (AUTHORITY_FILE, CERTIFICATE_FILE, KEY_FILE, REVOKED_FILE)
_ROLE: Final = "flowactor:role:"
_TYPE: Final = "flowactor:type:"
_RESERVED: Final = re.compile(r"\s*(uri:)?flowactor:", re.IGNORECASE)


def uris_of(account: Account) -> list[str]:
    """The URIs with which a certificate states the role and types of an account."""
    return [_ROLE + account.role.value, *(_TYPE + quote(name, safe="") for name in account.types)]


@frozen
class Certificate:
    """A certificate that was verified in a handshake.

    Attributes:
        account: who presents it, and what they may do.
        serial: its serial number, in hexadecimal digits.
        expires_ns: when it expires, in nanoseconds since the epoch.
    """

    account: Account
    serial: str
    expires_ns: int

    @classmethod
    def parse(cls, facts: dict[str, Any]) -> "Certificate":
        """Read what ``ssl.SSLObject.getpeercert`` returns.

        Raises:
            Refused: it states no role or an impossible one, or has an unknown restriction.
        """
        subject = {name: value for part in facts["subject"] for name, value in part}
        name = str(subject.get("commonName", facts["serialNumber"]))
        uris = _restrictions(name, facts.get("subjectAltName", ()))
        roles = [uri.removeprefix(_ROLE) for uri in uris if uri.startswith(_ROLE)]
        types = tuple(unquote(uri.removeprefix(_TYPE)) for uri in uris if uri.startswith(_TYPE))
        if len(roles) != 1:
            raise Refused(
                f"the certificate of {name} must have exactly one role, but has {len(roles)}:"
                " create it with `flowactor cert`, or give it the URI flowactor:role:reader,"
                " operator, admin or node"
            )
        try:
            account = Account(name, Role.parse(roles[0]), types)
        except FlowactorError as error:
            raise Refused(f"the certificate of {name} is wrong: {error}") from error
        expires = ssl.cert_time_to_seconds(facts["notAfter"])
        return cls(account, _serial(facts["serialNumber"]), int(expires) * NANOSECONDS)

    def expiry_warning(self, now_ns: int) -> str:
        """A warning if the certificate expires soon, or has; otherwise empty."""
        left = self.expires_ns - now_ns
        if left > CERTIFICATE_WARNING_SECONDS * NANOSECONDS:
            return ""
        days = left / (86_400 * NANOSECONDS)
        when = f"expires in {days:.0f} days" if days > 0 else "has expired"
        return (
            f"the certificate of {self.account.name} {when}: renew it with `flowactor cert renew`"
        )


def _restrictions(name: str, alternative_names: Iterable[tuple[str, Any]]) -> list[str]:
    """The URIs of roles and types among the subject alternative names of a certificate.

    Raises:
        Refused: another name begins with ``flowactor:``. Ignoring it could grant too much.
    """
    uris = []
    for kind, value in alternative_names:
        if not (isinstance(value, str) and _RESERVED.match(value)):
            continue
        if kind != "URI" or not value.startswith((_ROLE, _TYPE)) or value == _TYPE:
            raise Refused(
                f"the certificate of {name} has the unknown restriction {kind}:{value!r:.100}:"
                f" issue it again, with only the URIs {_ROLE}ROLE and {_TYPE}TYPE"
            )
        uris.append(value)
    return uris


class Credentials:
    """The certificate, key and trusted authorities in a directory.

    ``refresh`` reads changed files again; connections from then on use them. With ``is_node``,
    only the certificate of a node is accepted.

    Attributes:
        own: the certificate in the directory.
        server, client: contexts for accepted and for opened connections. Both sides must present a
            certificate of a trusted authority, and speak TLS 1.3.
        generation: rises when an authority is no longer trusted. Older connections must end.

    Raises:
        ConfigurationError: a file is missing, damaged or expired, or they do not belong together.
    """

    own: Certificate
    server: ssl.SSLContext
    client: ssl.SSLContext

    def __init__(self, directory: Path, *, is_node: bool = False) -> None:
        self.directory: Final = directory
        self.generation = 0
        self._is_node: Final = is_node
        self._revoked: frozenset[str] = frozenset()  # serial numbers
        self._trusted: frozenset[bytes] = frozenset()  # the certificates of the authorities
        self._state: tuple[FileState, ...] = ()  # of ``_FILES``, at the last successful refresh
        self.refresh()

    def refresh(self) -> bool:
        """Read the files if they have changed since. Returns whether they have. If a new
        certificate cannot be used, the old one stays in use, and the next call tries again.
        Revocations count in any case.

        Raises:
            ConfigurationError: as above.
        """
        state = tuple(file_state(self.directory / name) for name in _FILES)
        if state == self._state:
            return False
        revoked, problem = read_revoked(self.directory)
        # If the file has a bad line, keep the earlier revocations too: a typo must not undo one.
        self._revoked = revoked | self._revoked if problem else revoked
        try:
            self._load()
        except OSError as error:
            raise ConfigurationError(f"{self.directory}: {_explain(error)}") from error
        except FlowactorError as error:
            raise ConfigurationError(f"{self.directory}: {error}") from error
        if problem:
            raise ConfigurationError(problem)
        self._state = state
        return True

    def _load(self) -> None:
        """Build new TLS contexts, and switch to them only if a trial handshake succeeds."""
        server = self._context(ssl.PROTOCOL_TLS_SERVER)
        client = self._context(ssl.PROTOCOL_TLS_CLIENT)
        # A client's certificate need not be valid for a server, so this trial checks only one side.
        own = _present(server, self._context(ssl.PROTOCOL_TLS_CLIENT, verifies=False))
        if self._is_node:
            if own.account.role is not Role.NODE:
                raise ConfigurationError(
                    f"the certificate of {own.account.name} is a client certificate: create one for"
                    " the node with `flowactor cert node`"
                )
            _present(server, client)  # it must be good for a server, too
        trusted = frozenset(server.get_ca_certs(binary_form=True))
        self.own = own
        self.server = server
        self.client = client
        if not trusted.issuperset(self._trusted):
            self.generation += 1
        self._trusted = trusted

    def check_peer(self, tls: ssl.SSLObject | Any, *, is_node: bool) -> Certificate:
        """The certificate of the other side after a handshake.

        Args:
            tls: the connection.
            is_node: require that it is a node.

        Raises:
            Refused: the certificate was revoked, or lacks a role or the one of a node.
        """
        facts: Any = tls.getpeercert()
        certificate = Certificate.parse(facts)
        name = certificate.account.name
        if self.is_revoked(certificate):
            raise Refused(f"the certificate of {name} ({certificate.serial}) was revoked")
        if is_node and certificate.account.role is not Role.NODE:
            raise Refused(
                f"the certificate of {name} is a client certificate, not a node certificate"
            )
        return certificate

    def is_revoked(self, certificate: Certificate) -> bool:
        """Whether the file ``revoked`` lists the certificate."""
        return certificate.serial in self._revoked

    def _context(self, protocol: int, *, verifies: bool = True) -> ssl.SSLContext:
        context = ssl.SSLContext(protocol)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        # Any certificate of a node is good for any address: nodes move, and only nodes have one.
        context.check_hostname = False
        context.verify_mode = ssl.CERT_REQUIRED if verifies else ssl.CERT_NONE
        # An intermediate authority in the file is trusted by itself, without its root.
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
        context.load_verify_locations(self._find(AUTHORITY_FILE))
        # With an empty password, an encrypted key fails instead of prompting on the terminal.
        context.load_cert_chain(self._find(CERTIFICATE_FILE), self._find(KEY_FILE), password="")
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # connections last, so none is resumed
        return context

    def _find(self, name: str) -> Path:
        path = self.directory / name
        if not path.is_file():
            raise ConfigurationError(
                f"there is no {name}: create the directory with `flowactor cert node` or"
                " `flowactor cert client`"
            )
        return path


def _serial(digits: str) -> str:
    """A serial number as it is written here. Some tools write leading zeros, or colons."""
    return digits.lower().replace(":", "").lstrip("0")


def read_revoked(directory: Path) -> tuple[frozenset[str], str]:
    """The serial numbers in the file ``revoked``, and what is wrong with its other lines.

    Raises:
        ConfigurationError: it cannot be read.
    """
    path = directory / REVOKED_FILE
    serials = set()
    problem = ""
    try:
        data = path.read_bytes() if path.exists() else b""
    except OSError as error:
        raise ConfigurationError(_explain(error)) from error
    # Only the serial numbers are read. An invalid byte in a note must not undo any revocation.
    for number, line in enumerate(decode_text(data, "replace").splitlines(), 1):
        words = line.removeprefix("\ufeff").split()  # joined files have several byte-order marks
        if not words:
            continue
        first = words[0]
        if re.fullmatch(r"[0-9A-Fa-f:]+", first):
            serials.add(_serial(first))
        elif not first.startswith("#"):
            problem = f"{path}:{number} must begin with a serial number in hexadecimal digits"
    return frozenset(serials), problem


def _present(server: ssl.SSLContext, client: ssl.SSLContext) -> Certificate:
    """The certificate that ``client`` presents, as ``server`` verified it: a handshake in memory
    finds files that do not belong together, before anybody connects.

    Raises:
        ssl.SSLError: it cannot be used.
    """
    to_server = ssl.MemoryBIO()
    to_client = ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server)
    server_side = server.wrap_bio(to_server, to_client, server_side=True)
    for _ in range(2):  # one round exchanges the hellos, and the next the certificates
        for side in (client_side, server_side):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    facts: Any = server_side.getpeercert()
    return Certificate.parse(facts)


def _explain(error: OSError) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{CERTIFICATE_FILE} is not valid: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        reason = (error.reason or "no certificate or key").lower().replace("_", " ")
        return f"the files cannot be used together: {reason}"
    return f"{error.filename or 'a file'} cannot be read: {error.strerror}"
