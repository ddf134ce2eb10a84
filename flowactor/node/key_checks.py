"""Keeps a node that would store plain values out of a cluster that encrypts.

A node that has encrypted remembers that in its data directory. A new node, and a process that
shares a node, compare their keys with the hello of a node that is already running. Running members
never stop each other, because they differ while encryption is being turned on or off.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from flowactor.codec.sealing import Sealer
from flowactor.errors import ConfigurationError
from flowactor.security.keys import KeyRing, fingerprint
from flowactor.storage.directory import ENCRYPTED_FILE
from flowactor.transport import Hello, facts_of

_FACT: Final = "keys"
_OPTION: Final = "--keys (keys= in Python)"


class EncryptionMarker:
    """The file that marks the data directory of a node that encrypts. ``data`` is None for a
    simulated disk, which has no marker.
    """

    def __init__(self, data: Path | None, sealer: Sealer) -> None:
        self._path = None if data is None else data / ENCRYPTED_FILE
        self._sealer: Final = sealer

    def check(self) -> None:
        """Raise ``ConfigurationError`` if this node used to encrypt, but would not do so now."""
        if self._path is None or self._sealer.encrypts or not self._path.exists():
            return
        raise ConfigurationError(
            f"the values in {self._path.parent} are encrypted, but {_remedy(self._sealer.ring)}."
            f" To stop encrypting new values on purpose, delete {self._path}"
        )

    def update(self) -> None:
        """Create the marker if the node encrypts."""
        if self._path is not None and self._sealer.encrypts and not self._path.exists():
            with suppress(OSError):  # a node runs even on a full disk, and the next call retries
                self._path.touch()

    def remove(self) -> None:
        """Delete the marker for good, because the cluster's level has never allowed encryption."""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()
        self._path = None


def key_facts(ring: KeyRing | None) -> dict[str, str]:
    """What a node adds to its hello: if it encrypts, the fingerprint of its key file."""
    return {_FACT: _family(ring)} if ring and ring.active else {}


def check_new_node(ring: KeyRing | None, member: Hello) -> None:
    """Raise ``ConfigurationError`` if a member encrypts, and a new node has other keys or none."""
    _check_keys(ring, member, f"node {member.node} of this cluster")


def check_sharing_process(ring: KeyRing | None, holder: Hello, data: Path) -> None:
    """Raise ``ConfigurationError`` unless a process encrypts like the one that runs its node."""
    who = f"the process that runs the shared node of {data}"
    _check_keys(ring, holder, who)
    if key_facts(ring) and _FACT not in facts_of(holder):
        raise ConfigurationError(
            f"this process has a key in use, but {who} has none, so values would be stored"
            " unencrypted: stop all processes that share the node, and start them with the same"
            " key file"
        )


def _check_keys(ring: KeyRing | None, other: Hello, who: str) -> None:
    family = facts_of(other).get(_FACT)
    if family is None:
        return
    if ring is None or ring.active is None:
        raise ConfigurationError(f"{who} encrypts its values, but {_remedy(ring)}")
    if family != _family(ring):
        raise ConfigurationError(
            f"{who} encrypts its values with a key file that was created separately from this"
            f" one: pass a copy of that file with {_OPTION}"
        )


def _family(ring: KeyRing) -> str:
    return fingerprint(ring.hmac_key).hex()


def _remedy(ring: KeyRing | None) -> str:
    if ring is None:
        return f"no keys were given: pass the key file with {_OPTION}"
    return "no key in the given key file is in use: run `flowactor keys use`"
