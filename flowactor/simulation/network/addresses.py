"""Addresses of simulated machines, which are numbered."""

import errno
import os
from typing import Final

from flowactor.transport.addresses import format_address

PORT: Final = 7400
OWN_NAMES: Final = frozenset(("", "0.0.0.0", "127.0.0.1", "localhost"))  # noqa: S104
NAMED: Final = "node-"
NUMBERED: Final = "10."


def host_of(machine: int) -> str:
    """IP address of a machine: ``10.0.0.1`` is machine 1."""
    return f"10.{machine >> 16 & 255}.{machine >> 8 & 255}.{machine & 255}"


def address_of(machine: int, port: int = PORT) -> str:
    """``HOST:PORT`` of a machine."""
    return format_address(host_of(machine), port)


def machine_of(host: str, own: int) -> int:
    """The machine that ``host`` means when used on machine ``own``.

    Accepts ``10.0.0.1`` and ``node-1``. ``localhost`` and similar names mean the machine itself.

    Raises:
        OSError: no machine has this name.
    """
    if host in OWN_NAMES:
        return own
    if host.startswith(NAMED) and host.removeprefix(NAMED).isdecimal():
        return int(host.removeprefix(NAMED))
    parts = host.removeprefix(NUMBERED).split(".")
    if host.startswith(NUMBERED) and len(parts) == 3 and all(part.isdecimal() for part in parts):
        high, middle, low = (int(part) for part in parts)
        machine = high << 16 | middle << 8 | low
        if host_of(machine) == host:
            return machine
    raise OSError(errno.EHOSTUNREACH, os.strerror(errno.EHOSTUNREACH))
