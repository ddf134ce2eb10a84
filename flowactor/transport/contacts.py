"""Says how to reach a cluster, in a form that can be passed to another process."""

import os
from typing import Final, NamedTuple

from flowactor.transport.addresses import format_address, parse_address

DEFAULT_ADDRESS: Final = "127.0.0.1:7400"
"""Where nodes listen and clients connect, unless they are told otherwise."""
CONNECT_VARIABLE: Final = "FLOWACTOR_CONNECT"

_LOOPBACK_FOR: Final = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104


class Contact(NamedTuple):
    """The arguments of ``connect``.

    Attributes:
        addresses: empty if no other process can reach the cluster, as for ``local_cluster``.
    """

    addresses: str = ""
    tls: str | None = None
    token: str = ""

    def __repr__(self) -> str:
        return f"<Contact {self.addresses}>"  # without the token


class _Parent:
    """The node or worker that has started this process for its steps.

    Attributes:
        contact: None in any other process.
    """

    contact: Contact | None = None


PARENT: Final = _Parent()


def named_addresses() -> str:
    """The addresses in the environment, or an empty string."""
    return os.environ.get(CONNECT_VARIABLE, "")


def contact_from_environment() -> Contact:
    """The cluster that the command line uses if it is given no options."""
    return Contact(
        named_addresses() or DEFAULT_ADDRESS,
        os.environ.get("FLOWACTOR_TLS") or None,
        os.environ.get("FLOWACTOR_TOKEN", ""),
    )


def contact_of_node(listen: str, tls: os.PathLike[str] | None) -> Contact:
    """How the child processes of a node reach it. They use its certificate. A node has no token,
    so that comes from the environment.
    """
    host, port = parse_address(listen)
    if not port:
        return Contact()
    address = format_address(_LOOPBACK_FOR.get(host, host), port)
    if tls is not None:
        return Contact(address, os.path.abspath(tls))  # noqa: PTH100  # links may be switched
    return Contact(address, token=contact_from_environment().token)
