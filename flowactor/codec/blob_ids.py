"""Finds the ids of blobs in encoded values, and hides their keys.

Every form of a payload, and JSON too, writes a string in one piece and leaves these characters
unescaped. So a search needs no types and no decoding, and it also finds an id inside a longer
string. Whatever compresses or encrypts a value must list the value's ids in the clear.
"""

import re
from typing import Any, Final

BLOB_ID_PREFIX: Final = "fablob_"
BLOB_ID_DIGITS: Final = 32
"""An id is the prefix, followed by this many random hexadecimal digits in lower case."""
BLOB_ID: Final = re.compile(f"{BLOB_ID_PREFIX}[0-9a-f]{{{BLOB_ID_DIGITS}}}")
BLOB_KEY_PREFIX: Final = "fablobkey_"
BLOB_KEY_DIGITS: Final = 64
"""A key has a prefix too, so that it can be recognized wherever it appears."""
BLOB_KEY: Final = re.compile(f"{BLOB_KEY_PREFIX}[0-9a-f]{{{BLOB_KEY_DIGITS}}}")
HIDDEN_KEY: Final = "(hidden)"

_PREFIX: Final = BLOB_ID_PREFIX.encode()
# The lookahead leaves the digits unconsumed: they may end with the "fa" that begins another id.
_ID: Final = re.compile(f"{BLOB_ID_PREFIX}(?=([0-9a-f]{{{BLOB_ID_DIGITS}}}))".encode())


def find_blob_ids(data: bytes) -> list[str]:
    """Return the blob ids that occur anywhere in ``data``, sorted and without duplicates."""
    if _PREFIX not in data:
        return []
    return sorted({BLOB_ID_PREFIX + digits.decode() for digits in _ID.findall(data)})


def without_blob_keys(value: Any) -> Any:
    """Return a string or a JSON value with ``HIDDEN_KEY`` in place of each key of a blob."""
    if isinstance(value, str):
        return BLOB_KEY.sub(HIDDEN_KEY, value)
    if isinstance(value, list):
        return list(map(without_blob_keys, value))
    if isinstance(value, dict):
        return {without_blob_keys(key): without_blob_keys(item) for key, item in value.items()}
    return value


def is_shown_blob(value: object) -> bool:
    """True for the JSON of a ``Blob`` whose key is hidden. It also has ``id`` and ``size``."""
    match value:
        case {"id": str() as name, "size": int(), "key": key} if key == HIDDEN_KEY:
            return BLOB_ID.fullmatch(name) is not None
    return False
