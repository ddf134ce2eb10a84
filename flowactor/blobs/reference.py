"""``Blob``: the reference to a large value."""

from dataclasses import dataclass, field
from typing import Generic, TypeVar

from flowactor.codec.blob_ids import BLOB_ID, BLOB_KEY, HIDDEN_KEY
from flowactor.codec.payloads.declared_classes import declare

T_co = TypeVar("T_co", covariant=True)


# Pydantic accepts a dataclass as a field. Histories contain the names of this module and class.
@dataclass(frozen=True)
class Blob(Generic[T_co]):
    """A reference to a large value, which ``Blobs.put`` returns and ``Blobs.get`` follows.

    It is an ordinary small value. Pass it to workflows, steps and actors, also inside your own
    classes. The type argument is the type of the content, as in ``Blob[bytes]``.

    Attributes:
        id: the random name of the object in the store.
        size: the size of the content in bytes.
        key: the random key that encrypts this one object. It is left out of ``repr``, and hidden
            in the dashboard and on the command line.
    """

    id: str
    size: int
    key: str = field(repr=False)

    def __post_init__(self) -> None:
        if self.key == HIDDEN_KEY:
            raise ValueError(
                "this reference to a blob has no key, because the dashboard and the command line"
                " hide it: get the reference from a Python client or the HTTP API"
            )
        if not (BLOB_ID.fullmatch(self.id) and BLOB_KEY.fullmatch(self.key) and self.size >= 0):
            raise ValueError(
                "this is not a valid reference to a blob: pass on what Blobs.put has returned"
            )


declare(Blob)
