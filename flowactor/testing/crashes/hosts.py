"""Notices the hosts that a test contacts, so that effects are repeated only on this machine.

A crash test repeats a step's effects on purpose, which must not happen to a real payment service.
While a test runs for the first time, the remote hosts that it contacts are only noted. During a
repetition, contacting one raises ``ConnectionRefusedError``, unless the user has allowed that host.
"""

import ipaddress
import sys
from collections.abc import Callable, Collection
from typing import Any, Final

from flowactor.testing.crashes.patching import replace


class _Hosts:
    """The hosts of the current test.

    Attributes:
        allowed: names and addresses that count as local.
        remote: the other hosts that were contacted.
        is_repetition: contacts with other hosts are refused.
    """

    def __init__(self) -> None:
        self.allowed: Collection[str] = ()
        self.remote: Final[set[str]] = set()
        self.is_repetition = False
        # For each IP address, the host names that were resolved to it.
        self.names: Final[dict[str, set[str]]] = {}

    def contact(self, host: object, name: str = "") -> None:
        """Note that something is about to be sent to a host, which may also have a ``name``.

        Raises:
            ConnectionRefusedError: the test is being repeated, and the host is not allowed.
        """
        if not isinstance(host, str) or is_local(host):
            return
        names = [name] if name else sorted(self.names.get(host, ()))
        if any(each in self.allowed for each in (host, *names)):
            return
        name = names[0] if names else host
        self.remote.add(name)
        if self.is_repetition:
            raise ConnectionRefusedError(f"the crash test does not repeat effects on {name}")

    def contact_address(self, address: object) -> None:
        """Like ``contact``, for the address of a socket."""
        if isinstance(address, tuple):  # (host, port, ...), whereas a Unix socket has a path
            self.contact(address[0])


HOSTS: Final = _Hosts()


def is_local(host: str) -> bool:
    """True for loopback and for Unix sockets."""
    try:
        address = ipaddress.ip_address(host)
    except ValueError:  # a name, or the directory of PostgreSQL's socket
        return host in ("", "localhost") or host.startswith(("/", "@"))
    address = getattr(address, "ipv4_mapped", None) or address
    return address.is_loopback or address.is_unspecified


def _audit(event: str, args: tuple[Any, ...]) -> None:
    """Check a socket's destination. An error from an audit hook prevents the operation."""
    if event in ("socket.connect", "socket.sendto", "socket.sendmsg"):
        HOSTS.contact_address(args[1])  # the arguments are the socket and the address


def _remembering(resolve: Callable[..., Any]) -> Callable[..., Any]:
    """Wrap ``getaddrinfo`` to remember the names of each address. A connection has only an address,
    but people allow hosts by their names.
    """

    def getaddrinfo(host: Any, *args: Any, **kwargs: Any) -> Any:
        results = resolve(host, *args, **kwargs)
        name = host.decode() if isinstance(host, bytes) else host
        for *_, address in results:
            if name and name != address[0]:
                HOSTS.names.setdefault(address[0], set()).add(name)
        return results

    return getaddrinfo


def install() -> None:
    """Watch the whole process. The observers of sockets and drivers add pooled connections."""
    sys.addaudithook(_audit)
    replace("socket:getaddrinfo", _remembering)
