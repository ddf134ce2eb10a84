"""The keys with which nodes encrypt users' values."""

import re
from collections.abc import Mapping
from hashlib import blake2b
from typing import Final

from attrs import evolve, field

from flowactor._support.lazy_classes import frozen
from flowactor.errors import ConfigurationError

KEY_BYTES: Final = 32
KEY_ID_PATTERN: Final = "[A-Za-z0-9][A-Za-z0-9._-]{0,63}"
FINGERPRINT_BYTES: Final = 4
"""Enough to reveal that two keys with one id differ. Each encrypted value stores it."""


def fingerprint(secret: bytes) -> bytes:
    """Identify a key without revealing it."""
    return blake2b(key=secret, digest_size=FINGERPRINT_BYTES, person=b"fa.fingerprint").digest()


def check_key_id(key_id: str) -> None:
    """Raise ``ConfigurationError`` unless this is a valid name for a key."""
    if not re.fullmatch(KEY_ID_PATTERN, key_id):
        raise ConfigurationError(
            f"{key_id!r:.80} is not a valid key id: use up to 64 letters, digits, dots, hyphens and"
            " underscores, starting with a letter or digit, such as k1 or 2027-01"
        )


@frozen
class KeyRing:
    """The keys of a node at one moment. Its ``repr`` shows no secrets.

    Attributes:
        hmac_key: authenticates the input of a start, so that a repeated start is recognized
            whichever key encrypted it. It never changes.
        secrets: the encryption keys by id, oldest first.
        active: the id of the key that encrypts new values. With None, the ring only decrypts.
    """

    hmac_key: bytes = field(repr=False)
    secrets: Mapping[str, bytes] = field(factory=dict, repr=lambda keys: repr(list(keys)))
    active: str | None = None

    def __attrs_post_init__(self) -> None:
        for key_id in self.secrets:
            check_key_id(key_id)
        if any(len(secret) != KEY_BYTES for secret in (self.hmac_key, *self.secrets.values())):
            raise ConfigurationError(f"every key must have {KEY_BYTES} bytes")
        if self.active is not None:
            self._check_has(self.active)

    def add(self, key_id: str, secret: bytes) -> "KeyRing":
        """Return a ring with one more key. The active key stays the same."""
        if self.secrets.get(key_id, secret) != secret:
            raise ConfigurationError(
                f"there already is a different key with the id {key_id}, and replacing it would"
                " make its values unreadable: choose another id"
            )
        return evolve(self, secrets={**self.secrets, key_id: secret})

    def use(self, key_id: str) -> "KeyRing":
        """Return a ring that encrypts new values with this key."""
        return evolve(self, active=key_id)

    def remove(self, key_id: str) -> "KeyRing":
        """Return a ring without this key, which must not be the active one."""
        self._check_has(key_id)
        if key_id == self.active:
            raise ConfigurationError(f"the key {key_id} is in use: switch to another key first")
        return evolve(self, secrets={k: v for k, v in self.secrets.items() if k != key_id})

    def _check_has(self, key_id: str) -> None:
        if key_id not in self.secrets:
            known = ", ".join(self.secrets) or "none"
            raise ConfigurationError(f"there is no key {key_id!r:.80} (the keys are: {known})")


class Keys:
    """Holds the current key ring in memory. Assign ``ring`` to rotate. Any thread may read it."""

    def __init__(self, ring: KeyRing) -> None:
        self.ring = ring
        self.problem = ""
        """The reason why the ring may be out of date. Empty if all is well."""

    def refresh(self) -> None:
        """Bring ``ring`` up to date with its source. Never raises."""
