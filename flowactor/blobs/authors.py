"""Identifies the cluster that has written a blob. Backups need to know, because clusters may share
a store.

The id of a blob that a step stores on a node has three parts: a tag of the cluster, random digits,
and a checksum that tells such an id from an entirely random one. Any other blob has no author.
"""

from hashlib import blake2b
from typing import Final

from flowactor.codec.blob_ids import BLOB_ID_PREFIX

_DIGITS: Final = 6
"""The length of the tag, and of the checksum. They leave 80 random bits."""


def author_tag(origin: str, cluster: str) -> str:
    """Return the tag of a cluster. ``cluster`` is its id, and ``origin`` is the identifier that it
    shares with all clusters that are restored from its backups.
    """
    return _digest(f"{origin}/{cluster}")


def signed_id(random_digits: str, author: str) -> str:
    """Return the id of a new blob. ``author`` is a tag, or empty if it is unknown."""
    if not author:
        return BLOB_ID_PREFIX + random_digits
    # The tag and the checksum replace random digits, so that all ids have the same length.
    start = BLOB_ID_PREFIX + author + random_digits[2 * _DIGITS :]
    return start + _digest(start)


def author_of(blob_id: str) -> str:
    """Return the tag in an id, or an empty string if it has none."""
    start, checksum = blob_id[:-_DIGITS], blob_id[-_DIGITS:]
    return start.removeprefix(BLOB_ID_PREFIX)[:_DIGITS] if checksum == _digest(start) else ""


def _digest(text: str) -> str:
    return blake2b(text.encode(), digest_size=_DIGITS // 2).hexdigest()
