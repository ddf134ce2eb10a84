"""The validated arguments of ``connect``.

Programs create a client at module level, so this module imports neither Trio nor the client.
"""

import re
from collections.abc import Sequence
from datetime import timedelta
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Final

from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.errors import ConfigurationError
from flowactor.transport.addresses import is_loopback, parse_address
from flowactor.workflow.scopes import span_seconds

if TYPE_CHECKING:
    from flowactor.transport.tls import Tls

_INSECURE: Final = "insecure:"
"""A token with this prefix may be sent to another machine without TLS."""


@frozen
class ConnectOptions:
    """The addresses, credentials and timeouts of a client. The timeouts are in seconds."""

    addresses: tuple[str, ...]
    connect_timeout: float
    request_timeout: float
    tls: "Tls | None"
    token: str = field(repr=False)


def checked_options(
    addresses: str | Sequence[str],
    connect_timeout: float | timedelta,
    request_timeout: float | timedelta,
    tls: str | PathLike[str] | None = None,
    token: str = "",
) -> ConnectOptions:
    """Validate the arguments of ``connect``, and read the certificate.

    Raises:
        ConfigurationError: an address, a timeout, the token or the certificate is invalid.
    """
    connect_timeout, request_timeout = span_seconds(connect_timeout), span_seconds(request_timeout)
    for name, seconds in (("connect", connect_timeout), ("request", request_timeout)):
        if not seconds >= 0:  # unlike ``seconds < 0``, this also rejects NaN
            raise ConfigurationError(f"{name}_timeout must be 0 seconds or more, not {seconds!r}")
    parsed_addresses = parse_addresses(addresses)
    accepts_risk = bool(token) and _INSECURE in token
    token = checked_token(token)
    if token and tls is None and not (accepts_risk or all(map(is_loopback, parsed_addresses))):
        raise ConfigurationError(
            "without TLS the token could be intercepted on the network: use a certificate"
            f" (tls=, --tls). If you trust the network, write the token as {_INSECURE}TOKEN"
        )
    encryption = None
    if tls is not None:
        from flowactor.transport.system import open_tls

        encryption = open_tls(Path(tls))
    return ConnectOptions(parsed_addresses, connect_timeout, request_timeout, encryption, token)


def checked_token(given: str) -> str:
    """Return a token as a node expects it.

    Raises:
        ConfigurationError: it is invalid.
    """
    if not given:
        return ""
    # A token read from a file ends with a newline. A blank token must not count as "no token".
    token = given.strip("\ufeff \t\r\n").removeprefix(_INSECURE)
    if not re.fullmatch(r"[A-Za-z0-9_]+", token):
        raise ConfigurationError("the token contains invalid characters: copy it again")
    return token


def parse_addresses(given: str | Sequence[str]) -> tuple[str, ...]:
    """Split ``"HOST:PORT[,HOST:PORT]"``, or a list of such strings, into its addresses.

    Raises:
        ConfigurationError: an address does not have the form ``HOST:PORT``.
    """
    try:
        text = given if isinstance(given, str) else ",".join(given)
    except TypeError:
        raise ConfigurationError(
            f'{given!r} is not a valid address: write "HOST:PORT", or a list of such strings'
        ) from None
    addresses = tuple(part.strip() for part in text.split(",") if part.strip())
    for address in addresses:
        host, port = parse_address(address)
        if not host or not port:
            raise ConfigurationError(f"{address!r} lacks a host or a port: write HOST:PORT")
    if not addresses:
        raise ConfigurationError("no address given: write HOST:PORT[,HOST:PORT]")
    return addresses
