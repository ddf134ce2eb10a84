"""Prepares payloads that were written with two versions of a Pydantic model for comparison.

A stored model includes the names of the fields that were set explicitly. If the class gains a field
and the code passes it, that list differs from the recorded one, even if the value is the default.
This module removes such names from the list, so that only the values are compared.
"""

from collections.abc import Mapping
from typing import Any

import cbor2

from flowactor.codec.cbor import load_one
from flowactor.codec.changes.envelope import HEAD, split_description, without_description
from flowactor.codec.payloads.forms import (
    ARRAYS,
    DEPTH_MAX,
    MODEL_PARTS,
    NO_FIRST_FORM,
    annotated,
    is_annotated,
)


def with_new_fields_unset(data: bytes, other: bytes) -> bytes:
    """The payload ``data``, in which a field does not count as set if the model at the same path
    in ``other`` lacks it. All values stay as they are.

    Raises:
        Exception: a payload is malformed; see ``load_one``.
    """
    (data, tail) = split_description(data)
    other = without_description(other)
    plain, other_plain = (load_one(x, depth_max=DEPTH_MAX, immutable=True) for x in (data, other))
    value = cbor2.dumps(_unset(plain, other_plain), canonical=True)
    return HEAD + value + tail if tail else value


def _unset(plain: Any, other: Any) -> Any:
    """Walk through two wire forms in parallel, and return the adjusted copy of ``plain``."""
    if _is_model(plain) and _is_model(other):
        name, first, (fields, given, *rest) = _unset(plain.value, other.value)
        _, _, (other_fields, *_) = other.value
        new = fields.keys() - other_fields.keys()
        return annotated(name, first, (fields, tuple(x for x in given if x not in new), *rest))
    if isinstance(plain, cbor2.CBORTag) and isinstance(other, cbor2.CBORTag):
        return cbor2.CBORTag(plain.tag, _unset(plain.value, other.value))
    if isinstance(plain, ARRAYS) and isinstance(other, ARRAYS) and len(plain) == len(other):
        return tuple(map(_unset, plain, other))
    if isinstance(plain, Mapping) and isinstance(other, Mapping):
        return {key: _unset(item, other.get(key)) for key, item in plain.items()}
    return plain


def _is_model(plain: Any) -> bool:
    """True for ``27([class name, NO_FIRST_FORM, parts])``, the CBOR tag that holds a model."""
    if not is_annotated(plain):
        return False
    _, first, parts = plain.value
    has_parts = isinstance(parts, ARRAYS) and len(parts) == MODEL_PARTS
    return first is NO_FIRST_FORM and has_parts and isinstance(parts[0], Mapping)
