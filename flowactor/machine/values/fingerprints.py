"""Fingerprints tell whether two requests carried the same JSON. Since level 7.

The payloads of two such requests can differ, because converting JSON fills in defaults such as the
current time. So whoever converts the JSON also computes its fingerprint. The node that proposes the
request brings it into its stored form, and the state machine only compares these.

**Updates.** Since level 13, the stored fingerprint of an update with a chosen id joins up to three
*parts*, each of which is a letter for its kind and a digest. One is for the JSON, if there was any.
The node adds one for the decoded values (``same_input.values_fingerprint``), and the state machine
one for the encoded arguments, which are all that it knows of an update from another run. Each part
can differ for harmless reasons, so one equal part is enough to recognize a repeated update.
"""

import json
from collections.abc import Sequence
from hashlib import blake2b
from typing import Any, Final

from flowactor._support.lazy_classes import frozen
from flowactor.codec.payloads.bytes_kinds import NotPayload
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.forms import first_form
from flowactor.codec.record_layouts import record
from flowactor.codec.sealing import is_sealed
from flowactor.limits import LARGE_BYTES_MIN
from flowactor.machine.replies import Rejected
from flowactor.machine.rows.run_records import StoredTable
from flowactor.security.keys import KeyRing

_DIGEST_BYTES: Final = 16
_PART_BYTES: Final = 1 + _DIGEST_BYTES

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


def values_part(fingerprint: bytes, ring: KeyRing | None) -> bytes:
    """Like ``stored_form``, for the fingerprint of decoded values. Its letter is in upper case."""
    stored = stored_form(fingerprint, ring)
    return stored[:1].upper() + stored[1:]


def arguments_part(arguments: bytes) -> bytes:
    """The part for the arguments of an update, in the form in which they are stored.

    Encrypted arguments are compared by their HMAC, and have no part if they lack one. Other large
    arguments are not parsed, because that would block every node.
    """
    if is_sealed(arguments):
        kind, compared = b"e", first_form(arguments)
        if is_sealed(compared):
            return b""
    else:
        kind, compared = b"a", without_context(arguments)
        if len(compared) < LARGE_BYTES_MIN:
            compared = first_form(compared)
    return kind + blake2b(compared, digest_size=_DIGEST_BYTES).digest()


def is_of_json(fingerprint: bytes) -> bool:
    """True if the request of this stored fingerprint has carried JSON."""
    return fingerprint.startswith((b"p", b"k"))


def agree(earlier: bytes, later: bytes) -> bool:
    """True if two stored fingerprints prove that their requests are the same."""
    return not _parts(earlier).isdisjoint(_parts(later))


def contradict(earlier: bytes, later: bytes) -> bool:
    """True if two stored fingerprints prove that their requests differ. They prove nothing if one
    is missing, or if the cluster got its keys between the two requests.
    """
    kinds = {part[0] for part in _parts(earlier)}
    return any(part[0] in kinds for part in _parts(later)) and not agree(earlier, later)


def _parts(stored: bytes) -> set[bytes]:
    return {stored[at : at + _PART_BYTES] for at in range(0, len(stored), _PART_BYTES)}
