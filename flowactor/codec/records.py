"""Encodes and decodes the engine's own records, as compact, canonical CBOR arrays.

A class marked ``@record(tag)`` is encoded as ``[tag, field, field, ...]`` in the order of its
definition, so equal records have equal bytes on every node (rule *canonical_bytes*). A record may
contain plain values (``None``, bool, int, float, str, bytes, enums, and tuples of those), other
records, unions of records, and tuples of records. Mappings and sets are not allowed: a tuple of
pairs in a defined order expresses the same and has one encoding.

A tag is never reused. New fields are appended and have a default. A decoder accepts fewer fields
than it knows and rejects more, so it never drops part of a newer peer's record. A field that was
added after the first release is declared with ``since``. It is omitted from the array while it has
its default, so that a record an older version can express keeps its bytes. Other values may be
written only once the group has reached that level.

There are two implementations. ``ENCODERS`` and ``DECODERS`` are fast, generated functions, which
raise one of ``MISFITS`` for anything unexpected. The slower reference implementation in
``record_layouts`` then repeats the work, and explains the error.
"""

from collections.abc import Sequence
from typing import Any, Final

import cbor2

from flowactor.codec import record_layouts
from flowactor.codec.cbor import ARRAY, head, load_one
from flowactor.codec.record_code import DECODERS, ENCODERS, MISFITS
from flowactor.errors import InvalidInput, MalformedDataError

_DEPTH_MAX: Final = 64
"""Records nest only a few levels. Anything deeper is an attack on the decoder's stack."""


def to_plain(value: Any) -> tuple[Any, ...]:
    """Convert a record to a nested tuple.

    Raises:
        AssertionError: the class of ``value`` is not a registered record (a bug in flowactor).
        InvalidInput: a field has a value of the wrong type. Such a record could not be decoded, and
            an undecodable log entry would stop every node that applies it.
    """
    return record_layouts.to_plain(value)


def from_plain(plain: Sequence[Any]) -> Any:
    """Convert a nested tuple to a record. The result is valid, whatever a hostile peer sends.

    Raises:
        MalformedDataError: it is not an array, the tag is unknown, the number of fields is wrong,
            or a field has the wrong type.
    """
    try:
        if type(plain) is tuple and type(plain[0]) is int:
            return DECODERS[plain[0]](plain)
    except MISFITS:
        pass
    return record_layouts.from_plain(plain)


def encode(value: Any) -> bytes:
    """Encode a record canonically.

    Raises:
        InvalidInput: a string in it, such as an id from a caller, is not valid Unicode; or as in
            ``to_plain``.
    """
    pieces: list[bytes] = []
    try:
        ENCODERS[type(value)](value, pieces.append)
        return b"".join(pieces)
    except MISFITS:
        pass  # the reference finds the reason
    try:
        return cbor2.dumps(to_plain(value))
    except UnicodeEncodeError as error:
        raise _invalid_unicode(error) from error


def _invalid_unicode(error: UnicodeEncodeError) -> InvalidInput:
    return InvalidInput(
        f"{error.object!r:.80} is not valid Unicode: it has a lone surrogate at position"
        f" {error.start}. Decode the original bytes with their correct encoding"
    )


def decode(data: bytes) -> Any:
    """Decode a record.

    Raises:
        MalformedDataError: the bytes are not exactly one well-formed record.
    """
    return from_plain(decode_plain(data))


def encode_plain(value: Any) -> bytes:
    """Encode plain values canonically. Mappings are sorted by key. Raises as ``encode``."""
    try:
        return cbor2.dumps(value, canonical=True)
    except UnicodeEncodeError as error:
        raise _invalid_unicode(error) from error


def decode_plain(data: bytes) -> Any:
    """Decode a plain value. Arrays become tuples, so the value is hashable and immutable.

    Raises:
        MalformedDataError: it is not CBOR, is nested too deeply, or has trailing bytes.
    """
    try:
        return load_one(data, depth_max=_DEPTH_MAX, immutable=True)
    except Exception as error:
        # cbor2 raises its own errors, and ValueError, EOFError or RecursionError on hostile input.
        raise MalformedDataError(f"undecodable bytes: {error}") from error


def join(items: Sequence[bytes]) -> bytes:
    """Join encoded items to one CBOR array without decoding them."""
    return head(ARRAY, len(items)) + b"".join(items)


def as_string(data: bytes) -> bytes:
    """The same as ``encode_plain(data)``."""
    return head(0x40, len(data)) + data  # 0x40 is CBOR's major type for byte strings
