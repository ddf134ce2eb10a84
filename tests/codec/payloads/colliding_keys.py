"""Encoded maps whose keys all have the same hash."""

from typing import Any

import cbor2

COLLIDING = [number * (2**61 - 1) for number in range(300)]


def pairs(keys: list[Any]) -> bytes:
    return b"".join(cbor2.dumps(key) + b"\x00" for key in keys)


MAP = b"\xb9\x01\x2c" + pairs(COLLIDING)
