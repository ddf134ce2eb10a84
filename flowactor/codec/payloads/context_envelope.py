"""Stores a caller's context together with the arguments of a call.

Arguments with a context are the CBOR item ``27(["fa.context", arguments, [context, size]])``. The
context is a map of strings. ``size`` is its length as two bytes, so that the envelope can be taken
apart without parsing the arguments. Arguments without a context have no envelope.

The envelope has the shape of an annotation (``payloads.forms``), so older clients that read a
history see only the arguments.

Arguments that are sent as JSON become a sequence of two JSON texts (RFC 7464): the context, and
then the arguments. The node converts that sequence to an envelope.
"""

import json
from collections.abc import Mapping
from types import MappingProxyType
from typing import Any, Final

import cbor2

from flowactor.codec.cbor import load_one
from flowactor.codec.payloads.context import blob_advice
from flowactor.errors import InvalidInput
from flowactor.limits import MERGED_CONTEXT_BYTES_MAX, PAYLOAD_BYTES_MAX

Context = Mapping[str, str]
"""A context is never changed in place."""

NO_CONTEXT: Final[Context] = MappingProxyType({})

_HEAD: Final = b"\xd8\x1b\x83" + cbor2.dumps("fa.context")  # tag 27, an array of three, the name
_PAIR: Final = b"\x82"  # begins an array of two
_TWO_BYTES: Final = b"\x42"  # begins a byte string of length two
_TAIL_BYTES: Final = 3  # ``_TWO_BYTES`` and the size
_JSON_PER_BYTE: Final = 6
"""JSON may escape each byte of a string."""
_SEPARATOR: Final = "\x1e"
_MALFORMED: Final = "the context is malformed: it must map names to strings"


def has_context(arguments: object) -> bool:
    """True if these are encoded arguments, or JSON arguments, with a context."""
    if type(arguments) is bytes:
        return arguments.startswith(_HEAD)
    return type(arguments) is str and arguments.startswith(_SEPARATOR)


def without_context(data: bytes) -> bytes:
    """Return only the arguments. Any other bytes are returned unchanged."""
    if not data.startswith(_HEAD):
        return data
    start = _context_start(data)
    # The byte before the context is ``_PAIR``.
    return data if start is None else data[len(_HEAD) : start - 1]


def context_of(data: bytes) -> Context:
    """Return the context of encoded arguments.

    Raises:
        InvalidInput: the context is malformed or too large.
    """
    if not data.startswith(_HEAD):
        return NO_CONTEXT
    start = _context_start(data)
    if start is None:
        raise InvalidInput(_MALFORMED)
    _check_size(len(data) - _TAIL_BYTES - start)
    try:
        plain = load_one(data[start:-_TAIL_BYTES], depth_max=2)
    except Exception:  # noqa: BLE001  # cbor2 raises errors of many types on malformed input
        raise InvalidInput(_MALFORMED) from None
    return _checked(plain)


def with_context(data: bytes, context: Context) -> bytes:
    """Add a context to encoded arguments. Values that the arguments already carry take precedence.

    Raises:
        InvalidInput: the result is too large.
    """
    if not context:
        return data
    encoded = encode_context({**context, **context_of(data)})
    _check_size(len(encoded))
    size = len(encoded).to_bytes(2)
    whole = b"".join((_HEAD, without_context(data), _PAIR, encoded, _TWO_BYTES, size))
    if len(whole) > PAYLOAD_BYTES_MAX:
        raise InvalidInput(
            f"the arguments and their context have {len(whole)} bytes, which is more than the"
            f" {PAYLOAD_BYTES_MAX} allowed{blob_advice()}"
        )
    return whole


def encode_context(context: Context) -> bytes:
    """Return the stored form of a context.

    Raises:
        InvalidInput: a string has no UTF-8 form.
    """
    try:
        return cbor2.dumps(dict(context), canonical=True)
    except (ValueError, cbor2.CBORError) as error:
        raise InvalidInput(f"the context cannot be stored: {error}") from None


def json_with_context(text: str, context: Context) -> str:
    """Add a context to JSON arguments.

    Raises:
        InvalidInput: the text imitates a context. It may come from someone whom the caller does not
            allow to choose the context.
    """
    if has_context(text):
        raise InvalidInput("the arguments are not JSON: they begin with a control character")
    if not context:
        return text
    return f"{_SEPARATOR}{json.dumps(dict(context))}\n{_SEPARATOR}{text}"


def split_json(text: str) -> tuple[str, Context]:
    """The inverse of ``json_with_context``.

    Raises:
        InvalidInput: the context is malformed.
    """
    if not has_context(text):
        return text, NO_CONTEXT
    first, _, arguments = text[1:].partition(_SEPARATOR)
    if len(first) > _JSON_PER_BYTE * MERGED_CONTEXT_BYTES_MAX:
        # This always raises, before the oversized text is parsed.
        _check_size(len(first))
    try:
        return arguments, _checked(json.loads(first))
    except (ValueError, RecursionError):
        raise InvalidInput(_MALFORMED) from None


def _context_start(data: bytes) -> int | None:
    """Return the offset of the context in an envelope, or None if the envelope is malformed."""
    context_size = int.from_bytes(data[-2:])
    start = len(data) - _TAIL_BYTES - context_size
    has_pair = start - 1 > len(_HEAD) and data[start - 1 : start] == _PAIR
    return start if has_pair and data[-_TAIL_BYTES:-2] == _TWO_BYTES else None


def _check_size(size: int) -> None:
    if size > MERGED_CONTEXT_BYTES_MAX:
        raise InvalidInput(
            f"the context has grown to {size} bytes, which is more than the"
            f" {MERGED_CONTEXT_BYTES_MAX} allowed: remove values with fa.context(name=None)"
        )


def _checked(plain: Any) -> Context:
    if type(plain) is not dict or not all(type(each) is str for each in (*plain, *plain.values())):
        raise InvalidInput(_MALFORMED)
    return plain
