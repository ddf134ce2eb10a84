"""The digest by which a repeated start is recognized.

A client may send the same start twice. By default, the second start returns the existing run if its
input is the same, and is refused otherwise. Each run stores a digest of its input for that
comparison.

Computing the digest means parsing the input, and a large one would block the engine of every node.
So whoever proposes a large input computes the digest in advance, away from the engine.
"""

from hashlib import blake2b
from typing import Final

from flowactor.codec.payloads.context_envelope import without_context
from flowactor.codec.payloads.forms import first_form
from flowactor.levels import CONTEXTS, DIGESTS_IN_ADVANCE, EXACT_VALUES
from flowactor.limits import LARGE_BYTES_MIN

_DIGEST_BYTES: Final = 16


def input_digest(arguments: bytes, level: int, given: bytes = b"") -> bytes:
    """Return the digest of an input. ``given`` is the result of ``digest_in_advance``, if there is
    one.

    The context and the order of a dict's keys must not make two inputs differ. So the context is
    removed, and the rest is normalized with ``first_form``.
    """
    if len(given) == _DIGEST_BYTES and level >= DIGESTS_IN_ADVANCE:
        return given
    if level >= CONTEXTS:
        arguments = without_context(arguments)
    compared = first_form(arguments) if level >= EXACT_VALUES else arguments
    return blake2b(compared, digest_size=_DIGEST_BYTES).digest()


def needs_digest(arguments: bytes, level: int) -> bool:
    """True if an operation with this input should carry its digest."""
    return len(arguments) >= LARGE_BYTES_MIN and level >= DIGESTS_IN_ADVANCE


def digest_in_advance(arguments: bytes, level: int) -> bytes:
    """The digest for an operation or a message to carry. Empty if it needs none."""
    return input_digest(arguments, level) if needs_digest(arguments, level) else b""
