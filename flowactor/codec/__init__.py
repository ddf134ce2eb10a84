"""Canonical encoding of records and user values.

``records`` encodes the engine's own records: positional, tagged, compact. ``payloads`` encodes user
values: by field name, strict, readable from other languages. They are separate because they change
for different reasons: flowactor versions the layout of a record, and the user's class determines
the layout of a payload.

**Rejected alternatives.**

- *Pickle.* Its bytes can execute code and differ between equal values, and only Python can read
  them.
- *One codec for both.* Field names would make every log entry more expensive, and positions would
  stop users from reordering fields.
- *cattrs for records.* It would dominate the cost of a log entry. Each record class gets two
  generated functions instead.
- *cbor2's own tags for sets, dates and decimals.* Not all decoders support them.
- *Plain ``cbor2.loads``.* It ignores trailing bytes, so one record would have many encodings.
- *JSON.* It has no bytes, and many parsers limit the size of integers.
- *A schema language.* It needs a build step and a second set of classes, for a format that only one
  code base writes.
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
