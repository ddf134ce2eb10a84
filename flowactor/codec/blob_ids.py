"""Finds the ids of blobs in encoded values.

Every form of a payload, and JSON too, writes a string in one piece and leaves these characters
unescaped. So a search needs no types and no decoding, and it also finds an id inside a longer
string. Whatever compresses or encrypts a value must list the value's ids in the clear.
"""

import re
from typing import Final

BLOB_ID_PREFIX: Final = "fablob_"
BLOB_ID_DIGITS: Final = 32
"""An id is the prefix, followed by this many random hexadecimal digits in lower case."""
BLOB_ID_LENGTH: Final = len(BLOB_ID_PREFIX) + BLOB_ID_DIGITS

# The lookahead leaves the digits unconsumed: they may end with the "fa" that begins another id.
_ID: Final = re.compile(f"{BLOB_ID_PREFIX}(?=([0-9a-f]{{{BLOB_ID_DIGITS}}}))".encode())


def find_blob_ids(data: bytes) -> list[str]:
    """Return the blob ids that occur anywhere in ``data``, sorted and without duplicates."""
    return sorted({BLOB_ID_PREFIX + digits.decode() for digits in _ID.findall(data)})
