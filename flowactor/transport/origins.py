"""Keeps web pages away from a node's port.

A browser lets any page open a WebSocket to any address, including loopback, and names the page's
site in the header ``Origin``. A node serves no pages at this port, so every page is foreign. But
some WebSocket libraries also send the header, with the address to which they connect.

It is not enough that ``Origin`` equals ``Host``. A site can point its own name at the node's
address (DNS rebinding), and then both headers have that name. With TLS, the browser would refuse
the node's certificate for that name.
"""

import ipaddress
from collections.abc import Collection
from urllib.parse import urlsplit

from flowactor.transport.addresses import parse_address


def is_foreign(origin: str, host: str, own_addresses: Collection[str], *, has_tls: bool) -> bool:
    """True unless ``origin`` is an address of this node.

    Args:
        origin: the value of the header ``Origin``.
        host: the value of the header ``Host``.
        own_addresses: the ``HOST:PORT`` on which the node listens, and the one that it advertises.
        has_tls: the connection is encrypted.
    """
    try:
        page, asked = urlsplit(origin), urlsplit(f"//{host}")
        name, port = page.hostname, page.port
        is_same_as_host = (name, port) == (asked.hostname, asked.port)
    except ValueError:
        return True
    if not name:  # such as "null", which a local file or a sandboxed frame sends
        return True
    own = [parse_address(address.lower()) for address in own_addresses]
    if (name, port) in own:
        return False
    is_own_name = name == "localhost" or name in dict(own) or _is_ip_address(name)
    return not (is_same_as_host and (has_tls or is_own_name))


def _is_ip_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
