"""The public way to encode a value as a history does, for storing it outside the cluster."""

from typing import Any, TypeVar, overload

from flowactor.codec.payloads import api as payloads
from flowactor.codec.payloads.context_envelope import without_context
from flowactor.errors import InvalidInput

T = TypeVar("T")


def encode_value(value: object, type: object = Any) -> bytes:  # noqa: A002  # as in fa.variable
    """Encode a value as flowactor records it. Later versions of flowactor can decode the result.

    Raises:
        InvalidInput: the value does not match ``type``, cannot be stored, or exceeds 4 MiB.
    """
    return payloads.encode_bare(value, type, "value")


@overload
def decode_value(data: bytes, type: type[T]) -> T: ...
@overload
def decode_value(data: bytes, type: object = Any) -> Any: ...
def decode_value(data: object, type: object = Any) -> Any:  # noqa: A002
    """Decode the result of ``encode_value``, or the ``arguments`` of a ``Call`` as a tuple. Use it
    only for data that you trust.

    Raises:
        InvalidInput: the data is not an encoded value, or does not match ``type``.
    """
    if not isinstance(data, bytes):
        raise InvalidInput(f"decode_value needs bytes, not {data!r:.80}")
    return payloads.decode_payload(without_context(data), type, "value")
