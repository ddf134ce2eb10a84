"""Seals a payload, which means compressing and encrypting it, and opens it again.

A sealed payload is the envelope ``27(["fa.sealed", first, [key id, plain size, blob ids, box]])``.
It has the shape of an annotation (``payloads.forms``). ``first`` is an HMAC for the input of a
start, and otherwise undefined. The key id is empty if the value is only compressed.

The box begins with one byte that says whether the value is compressed with zlib. Without a key, the
compressed value follows. With a key, there follow its fingerprint, a random salt, and the
ciphertext of AES-256-GCM. Each value has its own AES key, which keyed BLAKE2b derives from the
salt, so the nonce is constant and a key can encrypt any number of values. The tag also
authenticates everything before the ciphertext.
"""

import hmac
import re
import zlib
from collections.abc import Callable, Iterator
from functools import cache, lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, Final

import cbor2
from attrs import frozen

from flowactor.codec.blob_ids import find_blob_ids
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.forms import first_form
from flowactor.errors import KeyMissing, UnsealError
from flowactor.limits import OPERATION_BYTES_MAX
from flowactor.security.keys import (
    FINGERPRINT_BYTES,
    KEY_BYTES,
    KEY_ID_PATTERN,
    KeyRing,
    Keys,
    fingerprint,
)

if TYPE_CHECKING:
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

COMPRESS_BYTES_MIN: Final = 1024
"""Smaller values gain too little from compression to be worth the time."""

KEY_LACKING: Final = (
    "stores no values and executes no runs until it has the cluster's key: copy the key file to it"
    " with `flowactor keys import`, run `flowactor keys use`, and start it with --keys"
)
"""The message about a node for which ``Sealer.lacks_key`` is true."""

HEAD: Final = b"\xd8\x1b\x83" + cbor2.dumps("fa.sealed")
"""Bytes that do not contain this have no envelope anywhere inside them."""

_NO_FIRST: Final = HEAD + b"\xf7\x84"
_WITH_FIRST: Final = HEAD + b"\x58\x20"
_PREFIXES: Final = (_NO_FIRST, _WITH_FIRST)
_UP_TO_KEY: Final = (
    re.escape(HEAD) + rb"(?:\xf7|\x58\x20.{32})\x84(?:[\x60-\x77]|\x78[\x18-\x40])"
    rb"(" + KEY_ID_PATTERN.encode() + rb"|)\x1a"
)
# Both sizes always take four bytes, so that one match finds every part.
_ENVELOPE: Final = re.compile(
    _UP_TO_KEY + rb"(.{4})(?:\x80|\x9f(?:\x78\x27\w{39})++\xff)\x5a(.{4})([\x00\x01])", re.DOTALL
)
_MISSING: Final = "a value is encrypted with the key "
_SALT_BYTES: Final = 16
_SALTS_PER_DRAW: Final = 64
"""Asking the operating system for randomness releases the GIL, which is slow on a busy node. It is
also faster to set up many ciphers together, because that code then stays in the CPU's cache.
"""
_MISSED_MAX: Final = 100
"""Missing keys that are remembered for the status. Damaged values may name any number."""
_TAG_BYTES: Final = 16
_NONCE: Final = bytes(12)
_ZLIB_LEVEL: Final = 1
"""About three times as fast as the default, for a slightly larger result."""


def is_sealed(data: bytes) -> bool:
    """True if this payload is an envelope. A value that only contains one, as bytes, is not."""
    return data.startswith(_PREFIXES)


def plain_size(data: bytes) -> int:
    """The size of a payload once it is opened. It needs no key, and never raises."""
    found = _ENVELOPE.match(data)
    return len(data) if found is None else int.from_bytes(found[2])


def key_id_of(data: bytes) -> str:
    """The id of the key that opens this payload. Empty if it needs none."""
    found = _ENVELOPE.match(data)
    return "" if found is None else found[1].decode()


def key_ids_in(data: bytes) -> set[str]:
    """The key ids of all envelopes anywhere in an encoded row, log entry or export."""
    return {found[1].decode() for found in _ENVELOPE.finditer(data) if found[1]}


def envelopes_in(data: bytes) -> Iterator[tuple[str, bytes, bytes]]:
    """Yield the key id, the key's fingerprint and the whole envelope of each encrypted value in an
    encoded row or log entry.
    """
    for found in _ENVELOPE.finditer(data):
        if found[1]:
            at = found.end()
            envelope = data[found.start() : at - 1 + int.from_bytes(found[3])]
            yield found[1].decode(), data[at : at + FINGERPRINT_BYTES], envelope


def missing_key_of(reason: str) -> str:
    """The id of the missing key, if that is the reason why a run is parked. Otherwise empty."""
    return reason.removeprefix(_MISSING).partition(",")[0] if reason.startswith(_MISSING) else ""


@frozen
class _Key:
    """The values that sealing and opening derive from a key, computed once."""

    encoded_id: bytes
    fingerprint: bytes
    derivation: "blake2b"
    cipher: "type[AESGCM]"

    def for_salt(self, salt: bytes) -> "AESGCM":
        derivation = self.derivation.copy()
        derivation.update(salt)
        return self.cipher(derivation.digest())


@cache
def _cryptography() -> "tuple[type[AESGCM], type[Exception]]":
    """Only processes with keys pay for this import."""
    from cryptography.exceptions import InvalidTag
    from cryptography.hazmat.primitives.ciphers.aead import AESGCM

    return AESGCM, InvalidTag


@lru_cache(256)
def _prepared(key_id: str, secret: bytes) -> _Key:
    derivation = blake2b(key=secret, digest_size=KEY_BYTES, person=b"fa.sealed")
    return _Key(cbor2.dumps(key_id), fingerprint(secret), derivation, _cryptography()[0])


class Sealer:
    """Seals and opens payloads with the current keys. Any thread may use it.

    ``Sealer()`` seals nothing, and opens only values that are merely compressed.

    Args:
        keys: where the key ring comes from.
        compress: compress values from ``COMPRESS_BYTES_MIN`` on.
        token_hex: ``Entropy.token_hex``, the source of salts. It is needed only to encrypt.

    Attributes:
        is_on: True if it has keys or compresses. Otherwise ``seal`` need not be called.
        peer_keys: the ids of the keys that other members of the cluster have in use. An id is empty
            if it cannot be in this ring.
    """

    def __init__(
        self,
        keys: Keys | None = None,
        *,
        compress: bool = False,
        token_hex: Callable[[int], str] | None = None,
    ) -> None:
        self.keys: Final = keys
        self.compress: Final = compress
        self.is_on: Final = keys is not None or compress
        self.peer_keys: tuple[str, ...] = ()
        self._token_hex: Final = token_hex
        self._unused: Final[list[tuple[_Key, bytes, AESGCM]]] = []
        self._missed: Final[dict[str, bytes]] = {}
        if keys is not None:
            _cryptography()  # now, so that sealing never starts an import

    @property
    def ring(self) -> KeyRing | None:
        """The current keys. This is a different object after each change."""
        return None if self.keys is None else self.keys.ring

    @property
    def encrypts(self) -> bool:
        """True if a key is in use for new values."""
        return self.keys is not None and self._key_in_use(self.keys.ring) is not None

    @property
    def lacks_key(self) -> bool:
        """True if other members encrypt and this node cannot, so it must not store values."""
        return bool(self.peer_keys) and not self.encrypts

    def _key_in_use(self, ring: KeyRing) -> str | None:
        """While encryption is being turned on or off, a node follows the members that encrypt."""
        return ring.active or next((each for each in self.peer_keys if each in ring.secrets), None)

    @property
    def missing(self) -> tuple[str, ...]:
        """The ids of the keys that ``open`` has needed, and that are still not in the ring."""
        return tuple(
            key_id
            for key_id, wanted in sorted(self._missed.copy().items())
            if (key := self._key(key_id)) is None or key.fingerprint != wanted
        )

    def refresh(self) -> None:
        """Read the key file again if it has changed."""
        if self.keys is not None:
            self.keys.refresh()

    def seal(self, data: bytes, *, is_start: bool = False) -> bytes:
        """Return the stored form of a payload. ``open`` returns exactly ``data`` for it, even if
        ``data`` looks like an envelope. The empty payload, which stands for no value, stays empty.

        Args:
            data: the plain payload.
            is_start: these are the arguments of a start, which the state machine compares with
                those of a repeated start.
        """
        if not data:
            return data
        ring = None if self.keys is None else self.keys.ring
        if ring is None or (key_id := ring.active or self._key_in_use(ring)) is None:
            return self._compressed_only(data, is_start=is_start)
        key = _prepared(key_id, ring.secrets[key_id])
        body = data
        if self.compress and len(data) >= COMPRESS_BYTES_MIN:
            body = min(data, zlib.compress(data, _ZLIB_LEVEL), key=len)
        start = _NO_FIRST
        if is_start:
            compared = first_form(without_context(data))
            start = _WITH_FIRST + hmac.new(ring.hmac_key, compared, "sha256").digest() + b"\x84"
        salt, cipher = self._new_cipher(key)
        size = FINGERPRINT_BYTES + _SALT_BYTES + len(body) + _TAG_BYTES
        header = _header(start + key.encoded_id, data, size, is_compressed=body is not data)
        header += key.fingerprint + salt
        return header + cipher.encrypt(_NONCE, body, header)

    def _compressed_only(self, data: bytes, *, is_start: bool) -> bytes:
        must_wrap = data.startswith(_PREFIXES)
        if not must_wrap and (is_start or not self.compress or len(data) < COMPRESS_BYTES_MIN):
            return data
        body = zlib.compress(data, _ZLIB_LEVEL)
        sealed = _header(_NO_FIRST + b"\x60", data, len(body), is_compressed=True) + body
        return sealed if must_wrap or len(sealed) < len(data) else data

    def _new_cipher(self, key: _Key) -> "tuple[bytes, AESGCM]":
        """Return a salt that has never been used, and the cipher for it."""
        while True:
            try:
                made_for, salt, cipher = self._unused.pop()
            except IndexError:
                assert self._token_hex is not None, "this sealer can only open values"
                drawn = bytes.fromhex(self._token_hex(_SALT_BYTES * _SALTS_PER_DRAW))
                salts = [drawn[at : at + _SALT_BYTES] for at in range(0, len(drawn), _SALT_BYTES)]
                self._unused.extend([(key, salt, key.for_salt(salt)) for salt in salts])
            else:
                if made_for is key:  # otherwise the key has been rotated
                    return salt, cipher

    def open(self, data: bytes) -> bytes:
        """Return the plain form of a stored payload. A plain payload is returned as it is.

        Raises:
            KeyMissing: the key is not in the ring, even after reading its file again.
            UnsealError: the envelope is damaged.
        """
        if not data.startswith(_PREFIXES):
            return data
        found = _ENVELOPE.match(data)
        if found is None:
            raise _damaged("")
        key_id, size, at = found[1].decode(), int.from_bytes(found[2]), found.end()
        if int.from_bytes(found[3]) != len(data) - at + 1 or size > OPERATION_BYTES_MAX:
            raise _damaged(key_id)
        body = self._decrypted(data, at, key_id) if key_id else data[at:]
        if data[at - 1]:
            body = _decompressed(body, size, key_id)
        if len(body) != size:
            raise _damaged(key_id)
        return body

    def _decrypted(self, data: bytes, at: int, key_id: str) -> bytes:
        salt_at = at + FINGERPRINT_BYTES
        body_at = salt_at + _SALT_BYTES
        key = self._key(key_id)
        if key is None or key.fingerprint != data[at:salt_at]:
            self.refresh()  # another node may have seen a new key file first
            key = self._key(key_id)
            if key is None or key.fingerprint != data[at:salt_at]:
                raise self._missing(key_id, data[at:salt_at], key)
        try:
            cipher = key.for_salt(data[salt_at:body_at])
            return cipher.decrypt(_NONCE, data[body_at:], data[:body_at])
        except _cryptography()[1]:
            raise _damaged(key_id) from None

    def _key(self, key_id: str) -> _Key | None:
        secret = None if self.keys is None else self.keys.ring.secrets.get(key_id)
        return None if secret is None else _prepared(key_id, secret)

    def _missing(self, key_id: str, wanted: bytes, found: _Key | None) -> KeyMissing:
        if len(self._missed) < _MISSED_MAX:
            self._missed[key_id] = wanted
        if self.keys is None:
            advice = "but no keys were given: pass the key file with --keys (keys= in Python)"
        elif found is None:
            advice = "which is not in the key file: add it with `flowactor keys import`"
        else:
            advice = (
                f"whose fingerprint is {wanted.hex()}, but the key file has a different key with"
                f" that id ({found.fingerprint.hex()}): use a copy of the original key file"
            )
        return KeyMissing(f"{_MISSING}{key_id}, {advice}", key_id)


def _header(start: bytes, plain: bytes, body_size: int, *, is_compressed: bool) -> bytes:
    """Everything up to and including the first byte of the box. ``start`` ends with the key id."""
    blobs = b"\x80"
    if ids := find_blob_ids(plain):
        blobs = b"\x9f%b\xff" % b"".join(map(cbor2.dumps, ids))
    sizes = len(plain).to_bytes(4), (body_size + 1).to_bytes(4)
    return b"%b\x1a%b%b\x5a%b%c" % (start, sizes[0], blobs, sizes[1], is_compressed)


def _decompressed(body: bytes, size: int, key_id: str) -> bytes:
    """Never produces more than the size that the envelope declares, plus one byte."""
    inflater = zlib.decompressobj()
    try:
        plain = inflater.decompress(body, size + 1)
    except zlib.error:
        raise _damaged(key_id) from None
    if not inflater.eof or inflater.unused_data:
        raise _damaged(key_id)
    return plain


def _damaged(key_id: str) -> UnsealError:
    what = f"a value that is encrypted with the key {key_id}" if key_id else "a sealed value"
    return UnsealError(f"{what} is damaged: restore it from a backup or an export", key_id)
