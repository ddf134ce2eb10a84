"""The events of code that clients share with nodes. They are apart from ``events``, so that a
client does not have to import all the others.
"""

from flowactor._support.lazy_classes import frozen


@frozen
class ConnectionRefused:
    """The node has refused a connection."""

    remote: str
    reason: str


@frozen
class CertificateChanged:
    """The node has loaded a new certificate."""

    name: str
    expires_ns: int


@frozen
class CertificateProblem:
    """A certificate expires soon, or a certificate or token file cannot be used."""

    reason: str


@frozen
class KeysChanged:
    """The node has loaded these encryption keys. ``active`` encrypts new values."""

    keys: tuple[str, ...]
    active: str


@frozen
class KeysProblem:
    """The key file cannot be used, is not private, or has no key in use."""

    reason: str


@frozen
class RequestFailed:
    """A bug has prevented the node from answering a request. The node keeps running."""

    request: str
    error: str


def ignore(_: object) -> None:
    """An observer that does nothing."""
