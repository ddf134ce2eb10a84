"""Encodes the keys of a ``Map`` as bytes that sort in the same order as the keys.

Rows are stored in byte order, so a map can be iterated in key order without loading all of it. The
first byte gives the type. Integers have a fixed width and are offset by ``_ZERO``, so that negative
numbers sort first. Stored actors depend on this format.
"""

from typing import Any, Final, get_origin
from uuid import UUID

from flowactor.codec.old_wording import worded
from flowactor.errors import InvalidInput
from flowactor.limits import NAME_BYTES_MAX

_END: Final = b"\x00"
_ESCAPED: Final = b"\x00\x01"
"""A zero byte within a string. Two zero bytes end the string, so a shorter string sorts first."""
_INTEGER_BYTES: Final = 9
_ZERO: Final = 1 << (8 * _INTEGER_BYTES - 1)
_KINDS: Final = {str: b"s", bytes: b"b", int: b"i", UUID: b"u", tuple: b"t"}
"""The first byte of a key, by its type."""


def pack_key(key: object) -> bytes:
    """Encode a key.

    Raises:
        InvalidInput: it has another type than keys may have, or is too long.
    """
    packed = _pack(key)
    if len(packed) > NAME_BYTES_MAX:
        raise InvalidInput(
            f"a key of a Map has {len(packed)} bytes{worded(', but at most')}"
            f" {NAME_BYTES_MAX} are allowed"
        )
    return packed


def _pack(key: object) -> bytes:
    match key:
        case str():
            return b"s" + key.encode(errors="surrogatepass").replace(_END, _ESCAPED) + _END * 2
        case bytes():
            return b"b" + key.replace(_END, _ESCAPED) + _END * 2
        case int() if -_ZERO <= key < _ZERO:
            return b"i" + (key + _ZERO).to_bytes(_INTEGER_BYTES)
        case UUID():
            return b"u" + key.bytes
        case tuple():
            return b"t" + b"".join(map(_pack, key)) + _END
        case _:
            raise InvalidInput(
                "a key of a Map must be a str, an int of 64 bits, bytes, a UUID or a tuple of"
                f" these, not {key!r:.80}"
            )


def key_mismatch(packed: bytes, hint: Any) -> str:
    """The reason why a key does not fit the declared type; empty if it does. Unions and the items
    of tuples are not checked.
    """
    declared = get_origin(hint) or hint
    if declared in _KINDS and not packed.startswith(_KINDS[declared]):
        return f"the key is {type(unpack_key(packed)).__name__}, not {declared.__name__}"
    return ""


def unpack_key(packed: bytes) -> Any:
    """The inverse of ``pack_key``."""
    return _unpack(packed)[0]


def _unpack(packed: bytes) -> tuple[Any, bytes]:
    """The first key, and the bytes after it."""
    kind, rest = packed[:1], packed[1:]
    if kind == b"i":
        return int.from_bytes(rest[:_INTEGER_BYTES]) - _ZERO, rest[_INTEGER_BYTES:]
    if kind == b"u":
        return UUID(bytes=rest[:16]), rest[16:]
    if kind == b"t":
        items = []
        while not rest.startswith(_END):
            item, rest = _unpack(rest)
            items.append(item)
        return tuple(items), rest[1:]
    escaped, _, rest = rest.partition(_END * 2)
    data = escaped.replace(_ESCAPED, _END)
    return (data.decode(errors="surrogatepass") if kind == b"s" else data), rest
