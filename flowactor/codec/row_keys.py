"""Encrypts what a step stores in the application's database, such as the result of ``once``.

That happens inside the step's transaction, which may run in a child process or on a worker. These
have no key file, and asking the node in the middle of a transaction would hold its locks for as
long as the node is slow. So each attempt comes with *row keys*, which its node derives from the
keys in its file and from the step's run. They open the rows of that run and its forks, and nothing
else.

An encrypted row consists of ``_MARK``, the length and the characters of the key's id, the row key's
fingerprint, a random nonce, and the AES-256-GCM ciphertext. The tag also covers the bytes before
the ciphertext and the row's primary key, so a value cannot be moved to another row.
"""

from collections.abc import Callable
from hashlib import blake2b
from typing import Final

from attrs import field

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.errors import KeyMissing, UnsealError
from flowactor.security.keys import FINGERPRINT_BYTES, KEY_BYTES, KeyRing, fingerprint

_NONCE_BYTES: Final = 12
_MARK: Final = b"flowactor.sealed"
"""A plain row begins with a digest, which cannot be mistaken for so many fixed bytes."""


@record(2640)
@frozen
class RowKeys:
    """The keys for the rows of one run.

    Attributes:
        in_use: the id of the key for new rows. If it is empty, they are stored in plain text.
        secrets: a row key for each key of the node, with its id.
    """

    in_use: str = ""
    secrets: tuple[tuple[str, NotPayload], ...] = field(default=(), repr=False)

    @staticmethod
    def derived(ring: KeyRing, in_use: str, original_key: str) -> "RowKeys":
        """Return the keys for a step with this ``original_key``. Only the run in that key counts,
        because the calls of ``fa.compute`` inside a step have other keys.
        """
        run = original_key.partition(":")[0].encode()
        secrets = tuple(
            (key_id, blake2b(run, key=secret, digest_size=KEY_BYTES, person=b"fa.row").digest())
            for key_id, secret in ring.secrets.items()
        )
        return RowKeys(in_use, secrets)

    def seal(self, data: bytes, row: str, random_bytes: Callable[[int], bytes]) -> bytes:
        """Return the stored form of a value in the row with this primary key."""
        if not self.in_use:
            return data
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        secret = dict(self.secrets)[self.in_use]
        name = self.in_use.encode()
        nonce = random_bytes(_NONCE_BYTES)
        header = _MARK + bytes([len(name)]) + name + fingerprint(secret) + nonce
        return header + AESGCM(secret).encrypt(nonce, data, header + row.encode())

    def open(self, data: bytes, row: str) -> bytes:
        """The inverse of ``seal``. A plain value is returned as it is.

        Raises:
            KeyMissing: the node lacks the key, or has a different key with its id.
            UnsealError: the value is damaged.
        """
        if not data.startswith(_MARK):
            return data
        from cryptography.exceptions import InvalidTag
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        key_id = row_key_id(data)
        fingerprint_at = len(_MARK) + 1 + len(key_id)
        nonce_at = fingerprint_at + FINGERPRINT_BYTES
        body_at = nonce_at + _NONCE_BYTES
        damaged = UnsealError(f"it is encrypted with the key {key_id}, and is damaged", key_id)
        if len(data) <= body_at:
            raise damaged
        secret = dict(self.secrets).get(key_id)
        if secret is None or fingerprint(secret) != data[fingerprint_at:nonce_at]:
            raise KeyMissing(
                f"it is encrypted with the key {key_id}, which is not in the node's key file: add"
                " the original key with `flowactor keys import`",
                key_id,
            )
        try:
            cipher = AESGCM(secret)
            return cipher.decrypt(
                data[nonce_at:body_at], data[body_at:], data[:body_at] + row.encode()
            )
        except InvalidTag:
            raise damaged from None


def row_key_id(data: bytes) -> str:
    """The id of the key that opens a stored value. Empty if it is not encrypted with a row key."""
    if not data.startswith(_MARK):
        return ""
    at = len(_MARK) + 1
    size = int.from_bytes(data[at - 1 : at])
    return data[at : at + size].decode("ascii", "replace")
