"""The real clock and random ids, for the rows that integrations write to other databases."""

import secrets
import time


def now() -> float:
    """The current time, in seconds since 1970."""
    return time.time()


def unique_id() -> str:
    """32 random hexadecimal digits."""
    return secrets.token_hex(16)
