"""The types that say whether a ``bytes`` field of a record holds a user's value.

Every such field has one of these types, and a test fails if one has plain ``bytes``. They are all
``bytes`` at run time and in the encoding. ``machine.values.record_values`` reads the annotations to
find the values that a node must encrypt.
"""

import enum
from typing import Annotated


class BytesKind(enum.Enum):
    """The kind of data in a field. The aliases below explain each kind."""

    PAYLOAD = enum.auto()
    START_INPUT = enum.auto()
    INPUT_DIGEST = enum.auto()
    STATE_ROWS = enum.auto()
    NOT_PAYLOAD = enum.auto()


Payload = Annotated[bytes, BytesKind.PAYLOAD]
"""A user's encoded value, or something that reveals one. Empty bytes stand for no value."""

StartInput = Annotated[bytes, BytesKind.START_INPUT]
"""The arguments of a run. The state machine compares them to recognize a repeated start."""

InputDigest = Annotated[bytes, BytesKind.INPUT_DIGEST]
"""The digest of a large ``StartInput``, which was computed in advance from its plain form."""

StateRows = Annotated[tuple[tuple[bytes, bytes], ...], BytesKind.STATE_ROWS]
"""Keys and values from the state of a keyed actor. The key determines what the value is."""

NotPayload = Annotated[bytes, BytesKind.NOT_PAYLOAD]
"""The engine's own bytes: a key, a digest, or records that are already in their stored form."""
