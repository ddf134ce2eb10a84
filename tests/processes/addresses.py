"""Addresses for nodes that must know them before they listen."""

import os
import socket
from contextlib import suppress
from itertools import cycle, islice

_BLOCK = 500
_FIRST = 10_000 + os.getpid() % 40 * _BLOCK
_PORTS = cycle(range(_FIRST, _FIRST + _BLOCK))


def free_addresses(count: int) -> list[str]:
    """Their ports lie below those that Linux gives to connections and to servers on port 0. So no
    other test takes one while its node starts, or is down.
    """
    found = []
    for port in islice(_PORTS, _BLOCK):
        if len(found) == count:
            return found
        with socket.socket() as trial, suppress(OSError):
            trial.bind(("127.0.0.1", port))
            found.append(f"127.0.0.1:{port}")
    raise OSError(f"no {count} free ports from {_FIRST} on")


def is_listening(address: str) -> bool:
    host, port = address.split(":")
    with socket.socket() as probe:
        return probe.connect_ex((host, int(port))) == 0
