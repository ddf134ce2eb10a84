"""Encrypts and decrypts blobs, as a header followed by chunks in AES-256-GCM.

The nonce of a chunk is its number and a flag for the last chunk, and every blob has its own key. So
a chunk that is changed, moved, repeated or missing is detected, and so is a truncated object. The
last chunk is shorter than the others, and may be empty.

The header has 9 bytes: the version of the format, and the kind of content, which is bytes, UTF-8
text or a payload. A chunk has 256 KiB. The header and the id are authenticated with each chunk.
Because the key is in the reference, rotating the cluster's keys never touches the store.

Stored blobs are never rewritten, so a change to the header, the chunk size or the nonce needs a new
format version. Never encrypt with one key in two ``Cipher`` objects, which would repeat nonces.
"""

import enum
from collections.abc import Iterator
from typing import Any, Final

from flowactor.blobs.reference import Blob
from flowactor.codec.blob_ids import BLOB_KEY_PREFIX
from flowactor.errors import BlobLost

CHUNK_BYTES: Final = 256 * 1024
"""The content of a full chunk. It is part of the format."""
TAG_BYTES: Final = 16
_MAGIC: Final = b"fablob\0\1"
"""Identifies an encrypted blob. The last byte is the version of the format."""
HEADER_BYTES: Final = len(_MAGIC) + 1


class ContentKind(enum.Enum):
    """The kind of content in a blob. The value is the last byte of the header."""

    BYTES = b"b"
    TEXT = b"t"
    VALUE = b"v"


class Cipher:
    """Encrypts or decrypts the chunks of one blob, in order."""

    def __init__(self, blob_id: str, key: str, kind: ContentKind) -> None:
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        self.header: Final = _MAGIC + kind.value
        self._aes: Final = AESGCM(bytes.fromhex(key.removeprefix(BLOB_KEY_PREFIX)))
        self._invalid: Final = InvalidTag
        self._associated: Final = self.header + blob_id.encode()
        self._count = 0

    def encrypt(self, content: bytes) -> bytes:
        """Return the stored form of the next chunk."""
        return self._aes.encrypt(self._next_nonce(len(content)), content, self._associated)

    def decrypt(self, stored: bytes) -> bytes | None:
        """Return the content of the next chunk, or None if it is not authentic."""
        nonce = self._next_nonce(len(stored) - TAG_BYTES)
        try:
            return self._aes.decrypt(nonce, stored, self._associated)
        except self._invalid:
            return None

    def _next_nonce(self, content_bytes: int) -> bytes:
        self._count += 1
        is_last = content_bytes < CHUNK_BYTES
        return self._count.to_bytes(11) + bytes([is_last])  # the 12 bytes that GCM expects


class Decrypter:
    """Reads the content of a blob from the pieces of its object. It returns only authentic bytes.

    Raises:
        BlobLost: the object is damaged.
    """

    def __init__(self, blob: Blob[Any], pieces: Iterator[bytes], where: str) -> None:
        self._pieces: Final = pieces
        self._where: Final = where
        self._buffer: Final = bytearray()
        self._left_bytes = blob.size
        self._has_ended = False
        header = self._take(HEADER_BYTES)
        kinds = [kind for kind in ContentKind if header == _MAGIC + kind.value]
        if not kinds:
            raise self._damaged("its header is unknown")
        self.kind: Final = kinds[0]
        self._cipher: Final = Cipher(blob.id, blob.key, self.kind)

    def next_chunk(self) -> bytes:
        """Return the next part of the content, or nothing at its end."""
        if self._has_ended:
            return b""
        size = min(self._left_bytes, CHUNK_BYTES)
        stored = self._take(size + TAG_BYTES)
        if len(stored) < size + TAG_BYTES:
            raise self._damaged("it is truncated")
        if (content := self._cipher.decrypt(stored)) is None:
            raise self._damaged("its content does not match the reference")
        self._left_bytes -= size
        self._has_ended = size < CHUNK_BYTES
        if self._has_ended and self._take(1):
            raise self._damaged("it is too long")
        return content

    def _take(self, size: int) -> bytes:
        while len(self._buffer) < size and (piece := next(self._pieces, None)) is not None:
            self._buffer.extend(piece)
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken

    def _damaged(self, problem: str) -> BlobLost:
        return BlobLost(
            f"the blob {self._where} is damaged: {problem}. Restore the object from a copy, or"
            " store the value again"
        )
