"""Canonical encoding of records and user values.

``records`` encodes the engine's own records: positional, tagged, compact. ``payloads`` encodes user
values: by field name, strict, readable from other languages. They are separate because they change
for different reasons: flowactor versions the layout of a record, and the user's class determines
the layout of a payload.
"""

from typing import TYPE_CHECKING

from flowactor._support.lazy_names import import_on_first_use

if TYPE_CHECKING:
    from flowactor.codec.payloads.api import (
        decode_arguments,
        decode_payload,
        encode_arguments,
        encode_payload,
        payload_from_json,
        payload_to_json,
    )
else:
    import_on_first_use()

__all__ = [
    "decode_arguments",
    "decode_payload",
    "encode_arguments",
    "encode_payload",
    "payload_from_json",
    "payload_to_json",
]
