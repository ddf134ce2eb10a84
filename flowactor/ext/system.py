"""The real clock, random ids and the environment, for integrations with other databases."""

import os
import secrets
import time
from typing import Final

_LATEST: Final = [0.0]


def now() -> float:
    """The current time, in seconds since 1970."""
    return time.time()


def increasing_time() -> float:
    """Like ``now``, but later than the previous result, even if the clock is frozen or set back."""
    _LATEST[0] = result = max(now(), _LATEST[0] + 1e-6)
    return result


def is_development() -> bool:
    """True in the node of ``flowactor dev``."""
    return "FLOWACTOR_DEV_NODE" in os.environ


def random_bytes(count: int) -> bytes:
    """Random bytes that are fit for cryptography."""
    return secrets.token_bytes(count)


def unique_id() -> str:
    """32 random hexadecimal digits."""
    return secrets.token_hex(16)
