"""Canonical encoding of records and user values.

``records`` encodes the engine's own records: positional, tagged, compact. ``payloads`` encodes user
values: by field name, strict, readable from other languages. They are separate because they change
for different reasons: flowactor versions the layout of a record, and the user's class determines
the layout of a payload.

**From a value to the disk.** Suppose that a step returns ``Price(amount=Decimal("9.50"))``.

1. ``payloads.encoder`` follows the step's type hint, and converts the value to
   its wire form, ``{"amount": "9.50"}``.
2. The wire form is serialized as CBOR. Those bytes are the payload. For ordinary values,
   ``shortcuts`` does the first two steps at once with generated code.
3. ``changes`` attaches a description of the types, which says that ``amount`` was a ``Decimal``.
   It lets a later deploy read the value correctly even if ``Price`` has changed.
4. If the node compresses or encrypts values, ``sealing`` wraps the payload in an envelope.
5. The payload becomes a ``bytes`` field of a record, such as an event in the run's history.

``json`` converts between payloads and the JSON of the HTTP API and the command line.

Many functions depend on a level
(``machine.level``). A run encodes values at the level at which it started, so that its replays
produce the same bytes after an upgrade.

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
