"""The operating system's randomness, for the ids and keys of blobs."""

import secrets


def random_hex(size_bytes: int) -> str:
    """Return random hexadecimal digits that nobody can predict."""
    return secrets.token_hex(size_bytes)
