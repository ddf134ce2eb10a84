"""Parses and formats addresses: ``HOST:PORT``, or ``[IPV6]:PORT``."""

import ipaddress

from flowactor.errors import ConfigurationError


def parse_address(address: str) -> tuple[str, int]:
    """Parse ``HOST:PORT`` or ``[IPV6]:PORT`` to (host, port). The host may be empty.

    Raises:
        ConfigurationError: the address is invalid; the message shows the format.
    """
    host, colon, port = address.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    if bracketed:
        host = host[1:-1]
    # isdecimal alone would accept digits of other scripts, which other tools reject.
    is_number = port.isascii() and port.isdecimal() and len(port) <= 5
    number = int(port) if is_number else -1
    has_valid_port = bool(colon) and 0 <= number <= 65535
    needs_brackets = any(letter in ":[]" for letter in host)
    if not has_valid_port or needs_brackets != bracketed:
        raise ConfigurationError(
            f"{address!r} is not a valid address: write HOST:PORT, or [HOST]:PORT for IPv6, as in"
            " 127.0.0.1:7400 or [::1]:7400"
        )
    return host, number


def format_address(host: str, port: int) -> str:
    """The inverse of ``parse_address``."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def shifted(address: str, ports: int) -> str:
    """Return the address whose port is higher by ``ports``.

    Raises:
        ConfigurationError: there is no such port.
    """
    host, port = parse_address(address)
    if not 0 <= port + ports <= 65535:
        raise ConfigurationError(
            f"{address} leaves no ports for further processes: use a lower one"
        )
    return format_address(host, port + ports)


def reachable(address: str) -> str:
    """Check that other nodes could connect to this address, and return it unchanged.

    Raises:
        ConfigurationError: it stands for all addresses of a machine, or has no port.
    """
    host, port = parse_address(address)
    if host in {"", "0.0.0.0", "::"}:  # noqa: S104  # nothing listens there
        raise ConfigurationError(
            f"other nodes cannot connect to {address}, which stands for all addresses of a machine:"
            " give this machine's address with --advertise HOST:PORT"
        )
    if not port:
        raise ConfigurationError(f"other nodes cannot connect to {address}: it needs a port")
    return address


def is_loopback(address: str) -> bool:
    """True if only this machine can reach ``HOST:PORT``."""
    host, _ = parse_address(address)
    if host == "localhost":
        return True
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return False
