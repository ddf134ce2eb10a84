"""Keeps a node that would store plain values out of a cluster that encrypts.

A node that has encrypted remembers that in its data directory. A new node, and a process that
shares a node, compare their keys with the hello of a node that is already running. Running members
never stop each other, which could cost the cluster its majority. Instead, a member learns from the
hellos of its peers that they encrypt. It then uses their key, or stores no values if it lacks it.
"""

from contextlib import suppress
from pathlib import Path
from typing import Final

from flowactor.codec.sealing import KEY_LACKING, Sealer
from flowactor.errors import ConfigurationError
from flowactor.machine.level import SEALED_VALUES
from flowactor.observability.connection_events import KeysProblem
from flowactor.observability.events import Observer
from flowactor.placement import Topology
from flowactor.security.keys import KeyRing, fingerprint
from flowactor.storage.directory import ENCRYPTED_FILE
from flowactor.transport import Hello, facts_of

_FACT: Final = "keys"
_KEY_FACT: Final = "key"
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
        if self._path is None or key_facts(self._sealer.ring) or not self._path.exists():
            return
        raise ConfigurationError(
            f"the values in {self._path.parent} are encrypted, but {_remedy(self._sealer.ring)}."
            f" To stop encrypting new values on purpose, delete {self._path}"
        )

    def update(self) -> None:
        """Create the marker if the node has a key in use, or needs one."""
        needs_key = key_facts(self._sealer.ring) or self._sealer.lacks_key
        if self._path is not None and needs_key and not self._path.exists():
            with suppress(OSError):  # a node runs even on a full disk, and the next call retries
                self._path.touch()

    def remove(self) -> None:
        """Delete the marker for good, because the cluster's level has never allowed encryption."""
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()
        self._path = None


class PeerKeys:
    """Tells a node's sealer which keys the other members had in use at their last hello."""

    def __init__(self, sealer: Sealer, marker: EncryptionMarker, observer: Observer) -> None:
        self._sealer: Final = sealer
        self._marker: Final = marker
        self._observer: Final = observer
        self._keys: Final[dict[int, str]] = {}
        self._can_encrypt = True

    def on_greeted(self, theirs: Hello) -> None:
        """Must be called before any message is sent to this peer."""
        facts, ring = facts_of(theirs), self._sealer.ring
        self._keys.pop(theirs.node, None)
        if _FACT in facts:
            is_copy = ring is not None and facts[_FACT] == _family(ring)
            self._keys[theirs.node] = facts.get(_KEY_FACT, "") if is_copy else ""
        self._update()

    def on_topology(self, topology: Topology) -> None:
        """Forget the nodes that have left. Below the level of sealing, no node can encrypt."""
        self._can_encrypt = topology.feature_level >= SEALED_VALUES
        for node in topology.nodes.values():
            if node.state.is_gone:
                self._keys.pop(node.id, None)
        self._update()

    def _update(self) -> None:
        lacked = self._sealer.lacks_key
        self._sealer.peer_keys = tuple(self._keys.values()) if self._can_encrypt else ()
        if self._sealer.lacks_key and not lacked:
            self._marker.update()
            peer = min(self._keys)
            self._observer(KeysProblem(f"node {peer} encrypts, so this node {KEY_LACKING}"))


def key_facts(ring: KeyRing | None) -> dict[str, str]:
    """What a node adds to its hello if it has a key in use: that key's id, and the fingerprint of
    its key file.
    """
    return {_FACT: _family(ring), _KEY_FACT: ring.active} if ring and ring.active else {}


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
