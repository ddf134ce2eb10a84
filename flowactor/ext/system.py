"""The real clock, random ids and the environment, for integrations with other databases."""

import os
import secrets
import sys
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


def is_disposable() -> bool:
    """True if the nodes of this process belong to ``flowactor dev`` or to a test."""
    # The processes that a test starts inherit pytest's variable, but are configured like real ones.
    is_in_pytest = "PYTEST_VERSION" in os.environ or "PYTEST_CURRENT_TEST" in os.environ
    redirection = sys.modules.get("flowactor.node.redirection")  # a web server need not import it
    return (
        "FLOWACTOR_DEV_NODE" in os.environ
        or (is_in_pytest and "pytest" in sys.modules)
        or (redirection is not None and redirection.REDIRECTIONS.active is not None)
    )


def random_bytes(count: int) -> bytes:
    """Random bytes that are fit for cryptography."""
    return secrets.token_bytes(count)


def unique_id() -> str:
    """32 random hexadecimal digits."""
    return secrets.token_hex(16)
