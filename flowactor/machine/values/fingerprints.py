"""Fingerprints tell whether two requests carried the same JSON. Since level 7.

The payloads of two such requests can differ, because converting JSON fills in defaults such as the
current time. So whoever converts the JSON also computes its fingerprint. The node that proposes the
request brings it into its stored form, and the state machine only compares these.
"""

import json
from collections.abc import Sequence
from hashlib import blake2b
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.record_layouts import record
from flowactor.machine.replies import Rejected
from flowactor.machine.rows.run_records import StoredTable
from flowactor.security.keys import KeyRing

_DIGEST_BYTES: Final = 16

KEY_REUSED: Final = Rejected(
    "AlreadyExists",
    "this idempotency key was already used for a request with a different body: send the same body"
    " again, or use a new key",
)


@record(1550)
@frozen
class StartFingerprint:
    """The fingerprint of the request that started a run."""

    fingerprint: NotPayload


START_FINGERPRINTS: Final = StoredTable[StartFingerprint]("start_fingerprints")


def fingerprint_of(text: str, positions: Sequence[str] | None = None) -> bytes:
    """The fingerprint of valid JSON arguments. Whitespace and the order of keys do not affect it.

    Args:
        text: an object with the arguments by name, unless ``positions`` is given.
        positions: the names of the parameters, if the text has the form of the command line.
    """
    # Floats keep their exact digits. As bytes, they cannot be mistaken for JSON strings.
    given = json.loads(text, object_pairs_hook=_sorted, parse_float=str.encode)
    if positions is not None:
        values = given if isinstance(given, list) else [given]
        given = _sorted(list(zip(positions, values, strict=False)))
    return blake2b(ascii(given).encode(), digest_size=_DIGEST_BYTES).digest()


def _sorted(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    return dict(sorted(dict(pairs).items()))


def stored_form(fingerprint: bytes, ring: KeyRing | None) -> bytes:
    """Return the fingerprint as it enters the log.

    If the cluster encrypts, the digest is keyed. Otherwise anybody who reads the log could use it
    to confirm a guess of the arguments. The first byte is ``k`` for keyed, or ``p`` for plain.
    """
    kind, key = (b"p", b"") if ring is None else (b"k", ring.hmac_key)
    return kind + blake2b(fingerprint, digest_size=_DIGEST_BYTES, key=key).digest()


def contradict(earlier: bytes, later: bytes) -> bool:
    """True if two stored fingerprints prove that their requests differ. They prove nothing if one
    is missing, or if the cluster got its keys between the two requests.
    """
    return earlier != later and earlier[:1] == later[:1]
