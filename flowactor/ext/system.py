"""The real clock, random ids and the environment, for integrations with other databases."""

import os
import secrets
import time
from typing import Final

from flowactor._support.under_test import is_test_runner
from flowactor.extending import is_skipping_time

_LATEST: Final = [0.0]


def now() -> float:
    """The current time, in seconds since 1970."""
    return time.time()


def increasing_time() -> float:
    """Like ``now``, but later than the previous result, even if the clock is frozen or set back."""
    _LATEST[0] = result = max(now(), _LATEST[0] + 1e-6)
    return result


def is_disposable() -> bool:
    """True if the nodes of this process belong to ``flowactor dev`` or to a test."""
    # The processes that a test starts are configured like real ones, so they do not count.
    return "FLOWACTOR_DEV_NODE" in os.environ or is_test_runner() or is_skipping_time()


def random_bytes(count: int) -> bytes:
    """Random bytes that are fit for cryptography."""
    return secrets.token_bytes(count)


def unique_id() -> str:
    """32 random hexadecimal digits."""
    return secrets.token_hex(16)
