"""Makes certificates: an authority of the cluster's own, and certificates of nodes and clients."""

import ipaddress
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final, TypeVar

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from flowactor._support.lazy_classes import frozen
from flowactor._support.text import decode_text
from flowactor.errors import ConfigurationError, InvalidInput, MalformedDataError
from flowactor.limits import NANOSECONDS
from flowactor.security.accounts import Account, Role
from flowactor.security.certificates import (
    AUTHORITY_FILE,
    CERTIFICATE_FILE,
    KEY_FILE,
    REVOKED_FILE,
    Certificate,
    read_revoked,
    uris_of,
)
from flowactor.security.files import write_file

T = TypeVar("T")

AUTHORITY_KEY_FILE: Final = "ca.key"
ISSUED_FILE: Final = "issued"
"""A line for each certificate, with its serial number, the serial number of its *original*, and its
name. The original is the first certificate in a chain of renewals, which may be this certificate.
"""
BROWSER_FILE: Final = "browser.p12"
LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
CLOCK_SKEW: Final = timedelta(minutes=5)
"""Certificates are valid from a little before now, for machines whose clock is behind."""
_KINDS: Final[dict[type, str]] = {
    x509.UniformResourceIdentifier: "URI",
    x509.DNSName: "DNS",
    x509.RFC822Name: "email",
}
"""The names that ``ssl`` uses for the kinds of subject alternative names."""


def read_certificate(directory: Path) -> tuple[Certificate, tuple[str, ...]]:
    """The certificate in a directory, valid or not, and the host names in it.

    Raises:
        ConfigurationError: there is none.
        Refused: it states no role, or has an unknown restriction.
    """
    found = _load(directory / CERTIFICATE_FILE, x509.load_pem_x509_certificate)
    names = found.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    try:
        alternative_names = found.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        ).value
    except x509.ExtensionNotFound:
        alternative_names = x509.SubjectAlternativeName([])
    # ``Certificate.parse`` expects the format of ``ssl.SSLObject.getpeercert``.
    facts = {
        "subject": tuple((("commonName", name.value),) for name in names),
        "subjectAltName": [(_KINDS.get(type(each), ""), each.value) for each in alternative_names],
        "serialNumber": f"{found.serial_number:X}",
        "notAfter": found.not_valid_after_utc.strftime("%b %d %H:%M:%S %Y GMT"),
    }
    hosts = alternative_names.get_values_for_type(x509.DNSName)
    addresses = alternative_names.get_values_for_type(x509.IPAddress)
    return Certificate.parse(facts), (*hosts, *map(str, addresses))


def write_for_browser(directory: Path, password: str) -> Path:
    """Write the certificate chain and key of a directory as PKCS #12, and return the path."""
    name = read_certificate(directory)[0].account.name
    certificate, *chain = _load(directory / CERTIFICATE_FILE, x509.load_pem_x509_certificates)
    key: Any = _load(directory / KEY_FILE, _parse_key)
    sealed = serialization.BestAvailableEncryption(password.encode())
    data = pkcs12.serialize_key_and_certificates(name.encode(), key, certificate, chain, sealed)
    write_file(directory / BROWSER_FILE, data, is_secret=True)
    return directory / BROWSER_FILE


def _parse_key(data: bytes) -> object:
    return serialization.load_pem_private_key(data, None)


def _content(path: Path) -> bytes:
    """The contents of a file, ending with a newline. Empty if the file is missing or blank."""
    data = _load(path, bytes).strip() if path.exists() else b""
    return data + b"\n" if data else b""


def _load(path: Path, load: Callable[[bytes], T]) -> T:
    try:
        text = decode_text(path.read_bytes())
        # Files that were joined have several byte-order marks.
        return load(text.replace("\ufeff", "").replace("\r\n", "\n").encode())
    except MalformedDataError as error:
        raise ConfigurationError(f"{path} is {error}") from error
    except OSError as error:
        raise ConfigurationError(f"{path} cannot be read: {error.strerror}") from error
    except (ValueError, TypeError) as error:
        raise ConfigurationError(f"{path} is damaged: {error}") from error


@frozen
class Authority:
    """An authority, which signs certificates.

    Attributes:
        directory: where its certificate and key are.
        certificate, key: the authority's own certificate, and the private key with which it signs.
    """

    directory: Path
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @classmethod
    def create(cls, directory: Path, name: str, days: int, now_ns: int) -> "Authority":
        """Make an authority.

        Raises:
            ConfigurationError: there is one in the directory.
        """
        if (directory / AUTHORITY_KEY_FILE).exists():
            raise ConfigurationError(
                f"{directory} already has an authority, and replacing it would invalidate its"
                " certificates: use another directory"
            )
        key = ec.generate_private_key(ec.SECP256R1())
        subject = _name_of(name)
        identifier = x509.SubjectKeyIdentifier.from_public_key(key.public_key())
        certificate = (
            _builder(subject, key.public_key(), days, now_ns)
            .issuer_name(subject)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(_usage(signs_certificates=True), critical=True)
            .add_extension(identifier, critical=False)
            .sign(key, hashes.SHA256())
        )
        write_file(directory / AUTHORITY_KEY_FILE, _pem_of(key), is_secret=True)
        write_file(directory / AUTHORITY_FILE, _encode(certificate))
        return cls(directory, certificate, key)

    @classmethod
    def open(cls, directory: Path) -> "Authority":
        """The authority in a directory.

        Raises:
            ConfigurationError: there is none, or it is damaged.
        """
        if not (directory / AUTHORITY_KEY_FILE).exists():
            raise ConfigurationError(
                f"{directory} has no authority: create one with `flowactor cert authority"
                f" {directory}`"
            )
        certificate = _load(directory / AUTHORITY_FILE, x509.load_pem_x509_certificate)
        key = _load(directory / AUTHORITY_KEY_FILE, _parse_key)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ConfigurationError(f"{directory} has a key that `flowactor cert` did not create")
        return cls(directory, certificate, key)

    def issue(
        self,
        directory: Path,
        account: Account,
        *,
        days: int,
        now_ns: int,
        hosts: Iterable[str] = (),
        renews: str = "",
    ) -> Certificate:
        """Make a key and a certificate for an account, in a directory of its own. Replaces those
        that are there.

        Args:
            directory: for the files; made if it is missing.
            account: the name, role and types to state.
            days: how long it is valid, but not longer than the authority.
            now_ns: the time.
            hosts: host names and IP addresses at which browsers reach the node.
            renews: the serial number of the certificate that it replaces.
        """
        if directory.resolve() == self.directory.resolve():
            raise ConfigurationError(
                f"{directory} is the directory of the authority, whose key must not be copied to"
                " nodes: use another one"
            )
        key = ec.generate_private_key(ec.SECP256R1())
        is_node = account.role is Role.NODE
        purposes = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if is_node:
            purposes.append(ExtendedKeyUsageOID.SERVER_AUTH)
        names = [x509.UniformResourceIdentifier(uri) for uri in uris_of(account)]
        host_names = [_host(host) for host in dict.fromkeys((*hosts, *LOCAL_HOSTS)) if is_node]
        certificate = (
            _builder(_name_of(account.name), key.public_key(), days, now_ns, self.certificate)
            .issuer_name(self.certificate.subject)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs_certificates=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(purposes), critical=False)
            .add_extension(x509.SubjectAlternativeName([*names, *host_names]), critical=False)
            .add_extension(self._key_identifier(), critical=False)
            .sign(self.key, hashes.SHA256())
        )
        # List the certificate before writing it, so that it can always be revoked by name.
        self._note_issued(f"{certificate.serial_number:x}", renews, account.name)
        self._pass_on_trust(directory)
        write_file(directory / KEY_FILE, _pem_of(key), is_secret=True)
        write_file(directory / CERTIFICATE_FILE, _encode(certificate))
        return read_certificate(directory)[0]

    def _key_identifier(self) -> x509.AuthorityKeyIdentifier:
        """Return the identifier by which a new certificate refers to this authority's key.

        It is copied from the authority's certificate if possible, because the issuer of an
        intermediate authority may have derived it in another way than we do.
        """
        try:
            own = self.certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
        except x509.ExtensionNotFound:
            return x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(own.value)

    def _pass_on_trust(self, directory: Path) -> None:
        """Add this authority and its revocations to a directory. Other authorities and their
        revocations stay.
        """
        trusted = _content(directory / AUTHORITY_FILE)
        own = _encode(self.certificate)
        if own not in trusted:
            write_file(directory / AUTHORITY_FILE, trusted + own)
        if lines := _content(directory / REVOKED_FILE) + _content(self.directory / REVOKED_FILE):
            unique = dict.fromkeys(lines.splitlines(keepends=True))
            write_file(directory / REVOKED_FILE, b"".join(unique))

    def check_renewable(self, directory: Path) -> None:
        """Check that this authority stands behind the rights in a certificate.

        Raises:
            ConfigurationError: it did not sign the certificate, or has revoked it.
        """
        found = _load(directory / CERTIFICATE_FILE, x509.load_pem_x509_certificate)
        try:
            found.verify_directly_issued_by(self.certificate)
        except (ValueError, TypeError, InvalidSignature) as error:
            raise ConfigurationError(
                f"the certificate in {directory} was not issued by the authority {self.directory}:"
                " name the issuer with --authority, or with --from to replace it"
            ) from error
        revoked, _ = read_revoked(self.directory)
        if f"{found.serial_number:x}" in revoked:
            raise ConfigurationError(
                f"the certificate in {directory} was revoked: create a new one in an empty"
                " directory"
            )

    def renewals_of(self, serial: str) -> list[str]:
        """A serial number, and the serial numbers of its earlier and later renewals."""
        first = self._first_of(serial)
        renewals = [issued for issued, original, _ in self._issued() if original == first]
        return sorted({serial, first, *renewals})

    def serials_of(self, name: str) -> list[str]:
        """The serial numbers of all certificates that were made for a name."""
        return [serial for serial, _, known in self._issued() if known == _one_line(name)]

    def revoke(self, serials: Iterable[str], name: str, now_ns: int) -> None:
        """Add certificates to the file of revoked ones, which must then be copied to each node.
        Certificates that are issued later get a copy in their directory.
        """
        path = self.directory / REVOKED_FILE
        known, _ = read_revoked(self.directory)
        note = f"{_one_line(name)}, revoked on {_time(now_ns).date().isoformat()}"
        lines = "".join(f"{serial}  {note}\n" for serial in serials if serial not in known)
        write_file(path, _content(path) + lines.encode())

    def _issued(self) -> list[list[str]]:
        """Return [serial, original, name] for each issued certificate. Short lines are padded."""
        lines = _content(self.directory / ISSUED_FILE).decode().splitlines()
        return [[*line.split(" ", 2), "", ""][:3] for line in lines]

    def _first_of(self, serial: str) -> str:
        """Return the serial number of a certificate's original, or ``serial`` if it is unknown."""
        return next((first for own, first, _ in self._issued() if own == serial), serial)

    def _note_issued(self, serial: str, renews: str, name: str) -> None:
        path = self.directory / ISSUED_FILE
        line = f"{serial} {self._first_of(renews or serial)} {_one_line(name)}\n"
        try:
            with path.open("ab") as file:  # several commands may run at once
                file.write(line.encode())
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from error


def _one_line(name: str) -> str:
    return " ".join(name.split())


def _time(now_ns: int) -> datetime:
    return datetime.fromtimestamp(now_ns // NANOSECONDS, UTC)


def _builder(
    subject: x509.Name,
    key: ec.EllipticCurvePublicKey,
    days: int,
    now_ns: int,
    authority: x509.Certificate | None = None,
) -> x509.CertificateBuilder:
    """A builder with the fields that all certificates have. None is valid for longer than its
    authority.
    """
    now = _time(now_ns)
    try:
        end = now + timedelta(days=days)
    except OverflowError:
        raise InvalidInput(f"{days} days is too long") from None
    if authority is not None:
        end = min(end, authority.not_valid_after_utc)
    if end <= now:
        raise ConfigurationError("the authority has expired: create a new one")
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - CLOCK_SKEW)
        .not_valid_after(end)
    )


def _name_of(name: str) -> x509.Name:
    try:
        return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
    except ValueError as error:
        raise InvalidInput(f"{name!r:.80} cannot be the name in a certificate: {error}") from error


def _host(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        pass
    try:
        return x509.DNSName(host)
    except ValueError as error:
        raise InvalidInput(f"{host!r:.80} is not a valid host name: {error}") from error


def _usage(*, signs_certificates: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=not signs_certificates,
        key_cert_sign=signs_certificates,
        crl_sign=signs_certificates,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _encode(certificate: x509.Certificate) -> bytes:
    return certificate.public_bytes(serialization.Encoding.PEM)


def _pem_of(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.NoEncryption(),
    )
