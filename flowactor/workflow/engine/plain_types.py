"""Tells whether arguments can be checked without calling users' classes."""

import re
import types
import typing
from typing import Any, Final
from weakref import WeakKeyDictionary

from flowactor.workflow.engine.signatures import Signature

_PLAIN: Final = frozenset({int, float, bool, str, bytes, type(None)})
_CONTAINERS: Final = frozenset({list, tuple, dict, typing.Union, types.UnionType})
_COLLECTIONS_AND_TAGS: Final = re.compile(rb"[\x80-\xdf]")
"""The first byte of a CBOR item that may contain objects."""
_KNOWN: Final[WeakKeyDictionary[Signature, bool]] = WeakKeyDictionary()


def has_plain_types(signature: Signature) -> bool:
    """Return True if all parameters have types of Python itself, so that no class of a user takes
    part in decoding them.
    """
    known = _KNOWN.get(signature)
    if known is None:
        known = _KNOWN[signature] = all(map(_is_plain, signature.hints.values()))
    return known


def has_plain_result(signature: Signature, result: bytes | str) -> bool:
    """Return True if no class of a user takes part in decoding this payload or JSON text as the
    function's result.
    """
    hint = signature.returns
    if hint is Any:
        return isinstance(result, bytes) and not _COLLECTIONS_AND_TAGS.match(result)
    return _is_plain(hint)


def _is_plain(hint: Any) -> bool:
    if typing.get_origin(hint) in _CONTAINERS:
        return all(item is ... or _is_plain(item) for item in typing.get_args(hint))
    return isinstance(hint, type) and hint in _PLAIN
